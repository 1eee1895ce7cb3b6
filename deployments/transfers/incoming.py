"""Half-made copies. Such a copy is a volume with `incoming_at`: it counts as disk, and nothing can mount it.

It is made under its final name, so one change of its row makes it a volume. One that replaces a volume is made beside
that one, which stays whole until then; `rename_pending_volume_folders` exchanges their folders before anything opens
one.
"""

from datetime import datetime, timedelta
from typing import Final

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments.models import Allocation
from deployments.rules.states import TRANSFER_OPEN
from deployments.volumes.disk_limits import list_free_disk_by_limit
from deployments.volumes.messages import ReceiveRequest
from deployments.volumes.removal import DISK_CLEANUP_TASK, delete_volume
from deployments.volumes.selectors import map_mounting_allocations
from node.machines.rules.quantities import format_byte_size
from node.machines.rules.resources import Resources
from node.machines.services.ledger import list_draining_reasons
from node.models import Node, Volume
from node.pages.live import publish_live_update
from node.profile.rules.preferences import WorkRequestFacts, compare
from node.selectors import find_onboarded_resources
from node.volumes.person_keys import (
    append_person_key,
    derive_keeper_folder,
    derive_person_key,
    split_person_key,
)
from node.volumes.services import COPY_PREFIX
from node.wake import enqueue_on_commit, format_node_queue

# The limit holds for one owner at a time, who may be another site.
COPIES_MAX: Final = 64


def require_free_volume_name(existing: Volume | None, *, replace: bool) -> None:
    """Raise Refusal unless a copy can have the name of the volume `existing`."""
    if existing is None or existing.pk is None or existing.incoming_at:
        return
    name, node = split_person_key(existing.name)[0], existing.node.name
    if existing.disputed or not (replace or existing.missing_at):
        hint = f"--replace overwrites it, and {DMS} volumes delete {name} --node {node} deletes it"
        raise Refusal("volume_exists", f"{node} has a volume called {name} already", status=409, hint=hint)
    running = Allocation.objects.filter(
        pk__in=map_mounting_allocations([existing])[existing.pk], status=Allocation.Status.RUNNING
    )
    if existing.charges or running.exists():
        text = f"the volume {name} on {node} is mounted, so a copy cannot replace it"
        raise Refusal("volume_mounted", text, status=409, hint="first stop what mounts it")


def require_space_for_copy(node: Node, owner: Identity, size_bytes: int) -> None:
    """Raise Refusal unless a node of this site has room for a copy of this size."""
    for left, reason in list_free_disk_by_limit(node, owner):
        if size_bytes > left:
            raise Refusal(
                "no_room", f"the copy needs {format_byte_size(size_bytes)}, and {reason}", status=409
            )


def lock_or_build_volume(node: Node, owner: Identity, folder: str, name: str) -> Volume:
    """Return the locked row of a name, or an unsaved one. Raise Refusal while a deleted volume still has the name."""
    place = {"node": node, "folder": folder, "name": name}
    row = Volume.objects.select_for_update().filter(**place).first() or Volume(**place)
    if row.delete_wanted:
        text = f"the former volume {split_person_key(name)[0]} on {node.name} is still being deleted"
        raise Refusal("volume_going", text, status=409)
    row.owner = owner
    return row


def lock_or_build_remote_volume(node: Node, owner: Identity, name: str) -> Volume:
    """Return the same for a volume on another site, with the name that it has there."""
    key = derive_person_key(owner.did, node.site)
    row = lock_or_build_volume(node, owner, key, name)
    row.stored_as = row.stored_as or append_person_key(row.name, key)
    return row


def open_incoming_copy(node: Node, owner: Identity, request: ReceiveRequest, now: datetime) -> Volume:
    """Return the row of a copy on a node of this site. Raise Refusal if the node does not take it.

    A copy that is whole stays so, however late its request comes.
    """
    with transaction.atomic():
        Node.objects.select_for_update(no_key=True).filter(pk=node.pk).exists()
        final = lock_or_build_volume(node, owner, derive_keeper_folder(owner.did), request.name)
        if final.copy_key == request.key and not final.incoming_at:
            return final
        row = get_staging_volume(final, request)
        if row.copy_key != request.key:
            if not (request.replace and final.pk):  # a move that fails returns also to a node that is drained
                require_node_accepts_copy(node, owner, now)
            require_free_volume_name(final, replace=request.replace)
            require_space_for_copy(node, owner, request.size_bytes - row.used_bytes)
        mark_copy_incoming(row, request, now)
    return row


def get_staging_volume(final: Volume, request: ReceiveRequest) -> Volume:
    """Return the row, which may be unsaved, in which the copy for the name of `final` is made."""
    if not request.replace:
        return final
    assert final.owner is not None
    row = lock_or_build_volume(final.node, final.owner, final.folder, f"{COPY_PREFIX}{request.key}")
    row.becomes = final.name
    return row


def require_node_accepts_copy(node: Node, owner: Identity, now: datetime) -> None:
    """Raise Refusal unless the node would take work of this owner, too."""
    owners = {name: value for name, value in node.preferences.items() if name == "owners"}
    nothing = Resources()
    facts = WorkRequestFacts(
        owner=owner.did,
        executors=frozenset(),
        needed=nothing,
        held=nothing,
        onboarded=nothing,
        offered=None,
        now=now,
    )
    texts = [reason.message for reason in (*list_draining_reasons(node), *compare(owners, facts))]
    if find_onboarded_resources(node) is None:
        texts.append("it offers nothing")
    if texts:
        raise Refusal("not_taken", f"{node.name} takes no copy: {'; '.join(texts)}", status=409)
    if (
        Volume.objects.filter(owner=owner, delete_wanted=False).exclude(incoming_at=None).count()
        >= COPIES_MAX
    ):
        raise Refusal("too_many_copies", f"{owner} has {COPIES_MAX} unfinished copies here", status=429)


def mark_copy_incoming(row: Volume, request: ReceiveRequest, now: datetime) -> None:
    """Store a row as the half-made copy that is asked for."""
    row.incoming_at = now
    _store(row, request)


def mark_copy_complete(final: Volume, request: ReceiveRequest, now: datetime) -> None:
    """Store a row as the volume that a copy has become."""
    # A list of its site that was asked for before `created_at` does not have it, and must not make it missing.
    final.incoming_at, final.measured_at, final.created_at = None, None, now
    _store(final, request)


def _store(row: Volume, request: ReceiveRequest) -> None:
    row.copy_key, row.missing_at, row.mounted_at, row.last_allocation = request.key, None, None, ""
    if not row.becomes:
        row.deployment_name, row.allocation_name = request.deployment_name, request.allocation_name
        row.destination, row.deployment_key = request.destination, request.deployment_key
    row.save()
    publish_live_update(f"node.{row.node_id}", f"identity.{row.owner_id}")


def finalize_incoming_copy(node: Node, owner: Identity, request: ReceiveRequest, now: datetime) -> Volume:
    """Make a whole copy on a node of this site a volume, and return that. Raise Refusal while its name is in use."""
    with transaction.atomic():
        final = lock_or_build_volume(node, owner, derive_keeper_folder(owner.did), request.name)
        if final.copy_key == request.key and not final.incoming_at:
            return final
        row = get_staging_volume(final, request)
        if row.copy_key != request.key:
            raise not_found("copy", request.name)
        if row.becomes:
            require_free_volume_name(final, replace=True)
            Volume.objects.filter(pk=row.pk).update(delete_wanted=True)
        mark_copy_complete(final, request, now)
        enqueue_on_commit(DISK_CLEANUP_TASK, queue=format_node_queue(node.pk))
    return final


def prune_incoming_copies(now: datetime) -> int:
    """Delete the half-made copies on this site's nodes for which nobody has come for long. Return their number."""
    old = now - timedelta(seconds=NUMBERS.transfer_patience_s)
    rows = Volume.objects.filter(node__site="", incoming_at__lt=old, delete_wanted=False)
    rows = rows.exclude(exec_sessions__seen_at__gt=old).exclude(copied_by__state__in=TRANSFER_OPEN)
    left = list(rows.select_related("node"))
    for row in left:
        delete_volume(row)
    return len(left)
