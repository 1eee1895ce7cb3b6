"""Half-made copies. Such a copy is a volume with `incoming_at`: it counts as disk, and nothing can mount it.

It is made in its final place, so one change of its row makes it a volume.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from capabilities.models import Identity
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.volume.removal import volume_delete
from deployments.volume.room import rooms_on
from deployments.volume.selectors import mounted_by
from node.machine.rules.quantities import show_bytes
from node.models import Node, Volume
from node.pages.live import changed
from node.volume.people import name_parts


def demand_place(
    node: Node, owner: Identity, there: Volume | None, *, size_bytes: int, replace: bool
) -> None:
    """Raise Refusal unless a copy of this size can come to the node. `there` has its name on that node now."""
    if there is not None and not there.incoming_at:
        name = name_parts(there.name)[0]
        if there.disputed or not (replace or there.missing_at):
            raise Refusal(
                "volume_exists",
                f"{node.name} has a volume called {name} already",
                status=409,
                hint=f"--replace overwrites it, and {DMS} volume delete {name} --node {node.name} deletes it",
            )
        begun = Allocation.objects.filter(pk__in=mounted_by([there])[there.pk]).exclude(execution_id="")
        if there.charges or begun.exists():
            text = f"the volume {name} on {node.name} is mounted, so a copy cannot replace it"
            raise Refusal("volume_mounted", text, status=409, hint="first stop what mounts it")
    needed = size_bytes - (there.used_bytes if there else 0)
    for left, why in () if node.site else rooms_on(node, owner):
        if needed > left:
            raise Refusal("no_room", f"the copy needs {show_bytes(needed)}, and {why}", status=409)


def incoming_begin(row: Volume, key: str, now: datetime) -> None:
    """Make a new or an existing volume the half-made copy of the transfer with this key."""
    row.incoming_at, row.copy_key, row.missing_at, row.mounted_at = now, key, None, None
    row.last_allocation = row.deployment_key = ""
    row.save()
    changed(f"node.{row.node_id}", f"identity.{row.owner_id}")


def incoming_keep(row: Volume, now: datetime) -> None:
    """Make a whole copy a volume."""
    # A list of its site that was asked for before `created_at` does not have it, and must not make it missing.
    row.incoming_at, row.measured_at, row.created_at = None, None, now
    row.save()
    changed(f"node.{row.node_id}", f"identity.{row.owner_id}")


def incoming_forget(now: datetime) -> int:
    """Delete the half-made copies on this site's nodes for which nobody has come for long. Return their number."""
    old = now - timedelta(seconds=NUMBERS.transfer_patience_s)
    rows = Volume.objects.filter(node__site="", incoming_at__lt=old, delete_wanted=False)
    left = list(rows.exclude(exec_sessions__seen_at__gt=old).select_related("node"))
    for row in left:
        volume_delete(row)
    return len(left)
