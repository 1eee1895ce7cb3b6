"""Prepares a restored site for its new machine: its volumes come back, and its workloads start again."""

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Final, TypedDict

from django.db.models import QuerySet
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.reports import record_allocation_end
from deployments.models import Allocation
from deployments.remote.services.part_messages import release_abandoned_part_claims
from deployments.rules.failures import Cause
from dmsweb.home import Home
from node.backups.models import BackupRepository, Snapshot
from node.backups.rules import ListedSnapshot
from node.backups.selectors import parse_backup_schedule, require_backup_repository
from node.backups.services import seal_repository_location, sync_snapshot_rows
from node.models import Volume
from node.selectors import host_node
from node.wake import suppress_wakeups
from workers.backups.restic import Restic
from workers.backups.restore import restore_snapshot_to_folder
from workers.exec.terminals import require_local_execution
from workers.executors.base import ExecutionState, ExecutorError
from workers.volumes.folders import get_volume_folder

LOST: Final = "the site was restored from a backup"


class VolumeRestoreOutcome(TypedDict):
    """The fate of one volume. `state` is restored, kept (the home had it), left_out or failed."""

    name: str
    owner: str
    state: str
    detail: str


def adopt_backup_repository(
    restic: Restic, snapshots: Sequence[ListedSnapshot], chosen: ListedSnapshot
) -> None:
    """Store the repository as it was reached now, and learn the snapshots that are younger than the site's rows."""
    row, now = require_backup_repository(), timezone.now()
    recurrence = parse_backup_schedule(row)
    # The operator may want to try another backup first, so the next one waits for its time.
    BackupRepository.objects.update(
        address=restic.location.address,
        sealed=seal_repository_location(restic.location),
        backup_at=recurrence.compute_next_due(now) if recurrence else None,
    )
    sync_snapshot_rows(snapshots, listed_at=now)


def mark_host_workloads_ended() -> None:
    """End what ran on the host node as a restart of its engine would. It then starts again, and no failure counts.

    The site must not adopt a container that is still there, which writes to a folder that is no longer its volume.
    Only rows change here, because this may be a rehearsal on the machine of the original.
    """
    release_abandoned_part_claims()
    _record_restart(_select_running_on_host())


def mark_vanished_jobs_ended() -> None:
    """Do the same for the jobs with results whose containers are not on this machine. They would fail otherwise."""
    running = _select_running_on_host()
    jobs = running.filter(deployment__site="", spec__results__isnull=False).select_related("node__identity")
    _record_restart(running.filter(pk__in=[job.pk for job in jobs if _has_vanished(job)]))


def _has_vanished(job: Allocation) -> bool:
    if not job.abilities.runs_on_engine:
        return False  # the state of a sandbox is in the home, and not in the folder of the restore
    try:
        executor, execution_id = require_local_execution(job)
        return executor.inspect(execution_id).state is ExecutionState.GONE
    except ExecutorError:
        return False


def _select_running_on_host() -> QuerySet[Allocation]:
    return Allocation.objects.filter(node=host_node(), status=Allocation.Status.RUNNING)


def _record_restart(running: QuerySet[Allocation]) -> None:
    with suppress_wakeups():
        for key in list(running.values_list("pk", flat=True)):
            for allocation in running.filter(pk=key):
                record_allocation_end(allocation, ExecutionEnd(Cause.ENGINE_RESTARTED, LOST))


def choose_volume_snapshots(
    snapshots: Sequence[ListedSnapshot], chosen: ListedSnapshot
) -> dict[int | None, Snapshot]:
    """Return the newest snapshot of each volume, by the volume's key, up to the next backup of the site."""
    rows = Snapshot.objects.filter(volume__in=_select_host_volumes()).order_by("created_at")
    later = [
        snapshot.at
        for snapshot in snapshots
        if snapshot.is_site(chosen.tags.site) and snapshot.at > chosen.at
    ]
    return {row.volume_id: row for row in (rows.filter(created_at__lt=min(later)) if later else rows)}


def restore_host_volumes(
    restic: Restic, home: Home, snapshots: Mapping[int | None, Snapshot], progress: Callable[[str], None]
) -> list[VolumeRestoreOutcome]:
    """Restore the volumes that the home lacks. One that fails does not hold up the others."""
    outcomes = []
    for volume in _select_host_volumes().select_related("owner"):
        folder, snapshot = get_volume_folder(home.root, volume.folder, volume.name), snapshots.get(volume.pk)
        if os.path.lexists(folder):
            state, detail = "kept", "the home has its files, and they stay"
        elif snapshot is None:
            state, detail = "left_out", "it is not restored, and its deployments wait for it"
        else:
            progress(f"restoring the volume {volume.name}")
            state, detail = "restored", f"as of {snapshot.created_at:%Y-%m-%d %H:%M} UTC"
            if snapshot.incomplete:
                detail += f", incomplete: {snapshot.incomplete}"
            try:
                folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                restore_snapshot_to_folder(restic, snapshot, folder)
            except Refusal as refusal:
                state, detail = "failed", refusal.detail
        outcomes.append(
            VolumeRestoreOutcome(name=volume.name, owner=str(volume.owner or ""), state=state, detail=detail)
        )
    return outcomes


def _select_host_volumes() -> QuerySet[Volume]:
    """Return the volumes of the host node. Names with a dot hold uploads and caches."""
    rows = Volume.objects.filter(node=host_node(), delete_wanted=False, incoming_at=None)
    return rows.exclude(name__startswith=".")
