"""Volumes and the caches of jobs as rows: mounted, measured, charged, deleted.

A cache holds no part of the ledger or of a quota. It counts as the disk of the jobs that use it, and otherwise gives
way to all else.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import datetime
from uuid import UUID

from django.db import transaction
from django.db.models import Q, QuerySet, Sum

from capabilities.models import Identity
from node.machines.signals import capacity_freed
from node.models import Node, Volume
from node.pages.live import publish_live_update
from node.volumes.person_keys import derive_keeper_folder, extract_owner_folder
from node.volumes.rules import JOB_CACHE_VOLUME, distribute_volume_charges

# Prefix of the name of a volume that will be deleted. No other volume can have such a name.
DELETED_PREFIX = ".deleted-"
# The same for a copy that will replace a volume.
COPY_PREFIX = ".copy-"


def record_volume_mount(
    node: Node, *, owner: Identity, folder: str, name: str, now: datetime, allocation_id: str = ""
) -> Volume:
    """Return the row of a volume that a job is about to mount. Create it for a new volume."""
    row, _ = Volume.objects.get_or_create(node=node, folder=folder, name=name, defaults={"owner": owner})
    Volume.objects.filter(pk=row.pk).update(owner=owner, last_allocation=allocation_id, mounted_at=now)
    return row


def record_volume_size(
    key: int, used_bytes: int, started_at: datetime, *, written: Mapping[str, int | None] | None = None
) -> Volume | None:
    """Store the measured size of a volume and charge the allocations that write to it for its growth. Return None
    when the volume is gone.

    Of two measurements at the same time, the one that `started_at` last counts.
    """
    with transaction.atomic():
        row = Volume.objects.select_for_update().filter(pk=key).first()
        if row is None or row.delete_wanted or (row.measured_at is not None and row.measured_at > started_at):
            return row
        before = row.settled_bytes
        if row.measured_at is not None:
            row.charges = distribute_volume_charges(used_bytes - row.used_bytes, row.charges, written)
        row.used_bytes, row.measured_at = used_bytes, started_at
        row.update_settled_bytes()
        row.save(update_fields=["used_bytes", "settled_bytes", "charges", "measured_at"])
        if row.settled_bytes != before:
            publish_live_update(f"node.{row.node_id}")
        if row.settled_bytes < before:
            capacity_freed.send(sender=None, node_id=row.node_id)
    return row


def start_volume_charge(key: int, allocation_id: str) -> None:
    """Charge an allocation from now on with what it adds to a volume."""
    with transaction.atomic():
        row = Volume.objects.select_for_update().filter(pk=key).first()
        if row is None or allocation_id in row.charges:
            return
        row.charges[allocation_id] = 0
        row.save(update_fields=["charges"])


def settle_volume_charges(allocation_ids: Iterable[str], node_ids: Iterable[UUID]) -> None:
    """End the charges of these allocations. What they left in volumes then counts by itself."""
    ids = set(allocation_ids)
    busy = Volume.objects.filter(node__in=list(node_ids)).exclude(charges={}).order_by("pk")
    # Only their own volumes are locked. The end of any other allocation would wait for the rest.
    charged = [key for key, charges in busy.values_list("pk", "charges") if ids & charges.keys()]
    for row in busy.filter(pk__in=charged).select_for_update():
        if ids & row.charges.keys():
            row.charges = {name: charge for name, charge in row.charges.items() if name not in ids}
            row.update_settled_bytes()
            row.save(update_fields=["charges", "settled_bytes"])


def sum_charges_by_allocation(node: Node) -> dict[str, int]:
    """Return how many bytes each allocation of the node has added to its volumes since it began, without caches."""
    totals: dict[str, int] = {}
    written = Volume.objects.filter(node=node).exclude(charges={}).exclude(name=JOB_CACHE_VOLUME)
    for charges in written.values_list("charges", flat=True):
        for name, charge in charges.items():
            totals[name] = totals.get(name, 0) + max(0, charge)
    return totals


def sum_settled_volume_bytes(node: Node, owner: Identity | None = None) -> int:
    """Return the bytes in the node's volumes, or in those of `owner`, with which no running allocation is charged."""
    rows = Volume.objects.filter(node=node)
    if owner is not None:
        rows = rows.filter(owner=owner)
    return rows.aggregate(held=Sum("settled_bytes"))["held"] or 0


def sum_volume_bytes_by_owner(owners: Iterable[Identity]) -> dict[int, int]:
    """Return these bytes by owner, for all nodes of the site except those that have left it."""
    rows = Volume.objects.filter(owner__in=list(owners), settled_bytes__gt=0, node__left_at=None).order_by()
    return dict(rows.values_list("owner").annotate(sum=Sum("settled_bytes")))


def list_volumes_to_measure(node: Node, *, busy_before: datetime, idle_before: datetime) -> list[Volume]:
    """Return the volumes to measure: often those that are being written to, the others now and then."""
    old = Q(measured_at__lt=busy_before) & ~Q(charges={}, incoming_at=None) | Q(measured_at__lt=idle_before)
    return list(
        Volume.objects.filter(old | Q(measured_at=None), node=node, delete_wanted=False, missing_at=None)
    )


def sync_volume_rows(node: Node, on_disk: Collection[tuple[str, str]], scanned_at: datetime) -> None:
    """Create rows for folders (the owner's, the volume's name) that have none, and mark rows whose folder is gone.

    `on_disk` is what the machine had at `scanned_at`.
    """
    rows = {(row.folder, row.name): row for row in Volume.objects.filter(node=node, delete_wanted=False)}
    unrenamed = {(row.folder, row.renamed_from) for row in rows.values() if row.renamed_from}
    if new := set(on_disk) - rows.keys() - unrenamed:
        people = {derive_keeper_folder(owner.did): owner for owner in Identity.objects.all()}
        new_rows = [
            Volume(node=node, folder=folder, name=name, owner=people.get(extract_owner_folder(folder)))
            for folder, name in new
        ]
        Volume.objects.bulk_create(new_rows, ignore_conflicts=True)
    for place, row in rows.items():
        if place in on_disk:
            mark_volume_present(row)
        elif row.incoming_at or row.renamed_from:
            continue
        elif row.is_job_cache:
            request_volume_deletion(row)  # unless a job is about to create its folder
        elif row.name.startswith(".") or row.owner_id is None:
            delete_volume_row(row)  # no ensemble can name it
        elif not row.charges and row.created_at < scanned_at:
            mark_volume_missing(row, scanned_at)


def mark_volume_missing(row: Volume, now: datetime) -> None:
    """Note that the files of a volume are gone. The row stays, so that nothing starts on an empty one unawares."""
    if row.missing_at is None:
        Volume.objects.filter(pk=row.pk).update(missing_at=now, used_bytes=0, settled_bytes=0, charges={})
        _announce_capacity_change(row)


def mark_volume_present(row: Volume) -> None:
    """Note that the files of a missing volume are back."""
    if row.missing_at is not None:
        Volume.objects.filter(pk=row.pk).update(missing_at=None, measured_at=None)
        _announce_capacity_change(row)


def delete_volume_row(row: Volume) -> None:
    """Delete the row of a volume whose folder is gone, and wake deployments that wait for its space."""
    Volume.objects.filter(pk=row.pk).delete()
    _announce_capacity_change(row)


def _announce_capacity_change(row: Volume) -> None:
    publish_live_update(f"node.{row.node_id}")
    capacity_freed.send(sender=None, node_id=row.node_id)


def rename_volume_row(row: Volume, name: str) -> None:
    """Make a volume on a lost node a named one that nothing mounts.

    `rename_pending_volume_folders` renames its folder.
    """
    Volume.objects.filter(pk=row.pk).update(
        name=name,
        renamed_from=row.renamed_from or row.name,
        deployment_name="",
        allocation_name="",
        destination="",
        deployment_key="",
        last_allocation="",
        charges={},
        settled_bytes=row.used_bytes,
    )
    publish_live_update(f"node.{row.node_id}", f"identity.{row.owner_id}")


def rename_pending_volume_folders(
    node: Node, rename: Callable[[str, str, str, str], None], owner: Identity | None = None
) -> None:
    """Rename each volume that will be deleted, or whose row was renamed, so that a new one can have its name.

    `rename` does the same with the folder. Its arguments are the owner's folder, the old name, the new name, and the
    volume that this one replaces, if it is a whole copy. The files of that volume are then those that are set aside.
    """
    deleted = Q(delete_wanted=True) & ~Q(name__startswith=DELETED_PREFIX)
    pending = Volume.objects.filter(deleted | ~Q(renamed_from=""), node=node)
    if owner is not None:
        pending = pending.filter(owner=owner)
    for key in pending.order_by("pk").values_list("pk", flat=True):
        with transaction.atomic():
            for row in pending.select_for_update().filter(pk=key):
                if row.renamed_from:
                    rename(row.folder, row.renamed_from, row.name, "")
                    Volume.objects.filter(pk=key).update(renamed_from="", measured_at=None)
                if not row.delete_wanted:
                    continue
                replaced = Volume.objects.filter(
                    node=node, folder=row.folder, name=row.becomes, copy_key=row.copy_key, delete_wanted=False
                )
                new_name = f"{DELETED_PREFIX}{key}"
                rename(
                    row.folder, row.name, new_name, row.becomes if replaced.update(measured_at=None) else ""
                )
                Volume.objects.filter(pk=key).update(name=new_name)


def request_volume_deletion(row: Volume) -> bool:
    """Mark a volume for deletion. Return False when a job writes to it, or when it is marked already."""
    marked = Volume.objects.filter(pk=row.pk, delete_wanted=False, charges={}).update(delete_wanted=True)
    if marked:
        publish_live_update(f"node.{row.node_id}")
    return bool(marked)


def list_caches() -> QuerySet[Volume]:
    """Return the caches on this site's machines, the least recently used first."""
    return Volume.objects.filter(name=JOB_CACHE_VOLUME, delete_wanted=False).order_by("mounted_at", "pk")


@transaction.atomic
def record_cache_use(node: Node, *, owner: Identity, folder: str, allocation_id: str, now: datetime) -> bool:
    """Protect a cache from deletion, and create its row if needed. Return False if its deletion has been requested."""
    row, _ = Volume.objects.select_for_update().get_or_create(
        node=node, folder=folder, name=JOB_CACHE_VOLUME, defaults={"owner": owner, "measured_at": now}
    )
    if row.delete_wanted:
        return False
    Volume.objects.filter(pk=row.pk).update(charges={allocation_id: 0} | row.charges, mounted_at=now)
    return True


@transaction.atomic
def end_cache_use(node: Node, *, folder: str, allocation_id: str, now: datetime) -> None:
    """Note that an allocation no longer uses a cache. After the last one, the cache is measured again."""
    for row in list_caches().filter(node=node, folder=folder).select_for_update():
        if row.charges.pop(allocation_id, None) is not None:
            measured_at = row.measured_at if row.charges else None
            Volume.objects.filter(pk=row.pk).update(
                charges=row.charges, mounted_at=now, measured_at=measured_at
            )
