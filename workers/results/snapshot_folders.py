"""The folders with the snapshots of running jobs' results: where they are, the space they may take, and their removal.

    <the owner's files>/snapshots/<hash of the instance's id and attempt>/

They are inside the owner's volume `.files`, so they count toward the same limits as uploads.
"""

import hashlib
from pathlib import Path
from typing import Final

from django.conf import settings
from django.db.models import QuerySet

from deployments.formats.bundle import FILES_VOLUME
from deployments.models import Allocation
from deployments.results.versions import measure_newest_version
from deployments.rules.limits import DiskUse, find_emptiest_pool
from deployments.volumes.disk_limits import DiskLimit
from node.models import Node, Volume
from workers.uploads.removal import remove_folder
from workers.uploads.store import BundleStore, list_store_folders
from workers.volumes.limits import measure_disk_pools, measure_real_disk
from workers.volumes.services import VOLUME_METER

SNAPSHOTS: Final = "snapshots"


def get_snapshot_folder(allocation: Allocation) -> Path:
    """Return the folder for the snapshots of an allocation's current attempt."""
    files = BundleStore.for_owner(settings.DMS_HOME.root, allocation.storage_owner_key)
    return files.root / SNAPSHOTS / _derive_folder_name(allocation.pk, allocation.attempt)


def _derive_folder_name(allocation_id: str, attempt: int) -> str:
    return hashlib.sha256(f"{allocation_id}:{attempt}".encode()).hexdigest()[:32]


def measure_snapshot_space(allocation: Allocation) -> DiskLimit:
    """Return how much a snapshot may add without taking space that the node's running work needs."""
    running = Allocation.objects.filter(node=allocation.node, status=Allocation.Status.RUNNING)
    uses = {other: _estimate_disk_use(other) for other in (allocation, *running.exclude(pk=allocation.pk))}
    pool = find_emptiest_pool(
        uses[allocation], measure_disk_pools(allocation.node, uses, measure_real_disk())
    )
    return DiskLimit(max(0, pool.left_bytes), f"no space is left for a snapshot in {pool.name}", pool.name)


def _estimate_disk_use(allocation: Allocation) -> DiskUse:
    """Return the disk of an allocation from its last sample. All that it has written may be results."""
    sample = allocation.samples.filter(attempt=allocation.attempt).order_by("-at").first()
    used_bytes, spec = (sample and sample.disk_used_bytes) or 0, allocation.parsed_spec
    uses_free_disk = spec.resources.uses_free_disk
    results_bytes = used_bytes if uses_free_disk and spec.results else 0
    return DiskUse(
        allocation.pk,
        allocation.resources.disk_bytes,
        used_bytes,
        uses_free_disk,
        results_bytes,
        measure_newest_version(allocation),
    )


def schedule_volume_measurement(node: Node, snapshot_folder: Path) -> None:
    """Let the next check of the disks see that a snapshot has grown or shrunk."""
    _select_volume(node, snapshot_folder).update(measured_at=None)


def _select_volume(node: Node, snapshot_folder: Path) -> QuerySet[Volume]:
    return Volume.objects.filter(node=node, folder=snapshot_folder.parents[2].name, name=FILES_VOLUME)


def reclaim_snapshot_space(allocation: Allocation) -> bool:
    """Delete a job's snapshot, because the job itself needs the space. Return whether it had one."""
    folder = get_snapshot_folder(allocation)
    if not (store := BundleStore(folder)).size:
        return False
    store.clean((), older_s=0)
    for volume in _select_volume(allocation.node, folder):
        VOLUME_METER.measure(volume)
    return True


def remove_ended_snapshots(node: Node) -> None:
    """Delete the snapshots of attempts that no longer run on this node."""
    stores = list_store_folders(settings.DMS_HOME.root)
    if not (folders := [folder for store in stores for folder in store.glob(f"{SNAPSHOTS}/*")]):
        return
    running = Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING)
    in_use = {_derive_folder_name(*attempt) for attempt in running.values_list("pk", "attempt")}
    for folder in folders:
        if folder.name not in in_use:
            remove_folder(folder)
            schedule_volume_measurement(node, folder)
