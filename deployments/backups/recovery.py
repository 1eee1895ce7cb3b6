"""Recovers the volumes of a lost machine from backups, and tells their owner what prevents that.

The caller holds the lock of the deployment's row; only `discard_orphaned_recoveries` takes it by itself.

The lost volumes remain the valid ones until all restores are done. A single step then locks the lost node, renames the
rows of its volumes, and lets the new instances run. When the lost node returns, it renames the folders before anything
opens a volume.
"""

from collections.abc import Collection, Iterator, Sequence
from datetime import datetime

from django.db import transaction
from django.db.models import QuerySet
from django.utils.text import capfirst

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText, Statement
from capabilities.statement_columns import build_reason_columns
from deployments.backups.recovery_selectors import (
    explain_blocked_recovery,
    find_newest_backup,
    is_node_gone,
    list_mounting_instances,
    list_recovery_restores,
)
from deployments.backups.selectors import find_excluding_service
from deployments.backups.services import set_backup_exclusion, start_volume_restore
from deployments.backups.statements import (
    RecoveryBlocked,
    VolumeRecreated,
    VolumeRestored,
    VolumeRestoring,
    VolumesOnOtherSite,
)
from deployments.ensemble.model import Ensemble
from deployments.ensemble.problems import Problem, join_field_path
from deployments.models import Allocation, Deployment, Transfer, VolumeBackup
from deployments.models.allocation import build_desired_reason_columns
from deployments.rules.events import TEXT_MAX, EventKind
from deployments.rules.host_paths import is_engine_socket
from deployments.rules.recovery_stages import (
    Recovery,
    RecoveryStage,
    build_lost_volume_name,
)
from deployments.rules.states import TERMINAL, Desired, TransferState
from deployments.services.timeline import build_deployment_path, is_on_timeline, record_timeline_event
from deployments.statements.groups import format_group_names
from deployments.statements.replacement import VolumesRestoredElsewhere
from deployments.transfers.services import abort_transfer, announce_transfer, reassign_backups
from deployments.transfers.statements import RestoreCancelled, RestoreNoLongerNeeded
from deployments.volumes.homes import VolumeHomes, locate_volume_homes
from deployments.volumes.removal import DISK_CLEANUP_TASK
from deployments.volumes.site_selectors import resolve_volume_name
from node.backups.models import Snapshot
from node.backups.selectors import find_backup_repository
from node.models import Node, Volume
from node.notices.rules import Kind
from node.notices.services import notify_person
from node.volumes.services import rename_volume_row, request_volume_deletion
from node.wake import enqueue_on_commit, format_node_queue


def start_recovery_restores(deployment: Deployment, recovery: Recovery, now: datetime) -> None:
    """Begin to restore the newest backup of each volume. A refusal is stored as a restore that has failed."""
    target, volumes = Node.objects.get(pk=recovery.target.id), _load_volumes(recovery)
    begun = _retain_own_restores(deployment, recovery)
    claim = {"deployment_key": deployment.pk, "ensemble_node": recovery.node}
    for volume in volumes:
        if volume.pk in begun or (backup := find_newest_backup(volume)) is None:
            continue
        try:
            restore = start_volume_restore(backup, target=target, name=volume.name)
        except Refusal as refusal:
            refused = Transfer.objects.create(
                owner=deployment.owner,
                source=volume,
                snapshot=backup.restic_id,
                target=target,
                name=volume.name,
                state=TransferState.FAILED,
                **build_reason_columns(PlainText(refusal.detail)),
                **claim,
            )
            announce_transfer(refused)
            return
        Transfer.objects.filter(pk=restore.pk).update(source=volume, **claim)
        event = VolumeRestoring(volume.name, target.name, backup.created_at, started_at=now)
        record_timeline_event(deployment, EventKind.RECOVERY, event)


def adopt_restored_volumes(deployment: Deployment, recovery: Recovery, now: datetime) -> None:
    """Let the restored volumes take the place of the lost ones, which get other names, and tell the owner."""
    volumes, restores = _load_volumes(recovery), _retain_own_restores(deployment, recovery)
    taken = set(Volume.objects.filter(owner=deployment.owner).values_list("name", flat=True))
    _retire_stopped(volumes)
    events: list[Statement] = []
    for volume in volumes:
        name, saved_at = build_lost_volume_name(volume.name, now, taken), None
        taken.add(name)
        if (restore := restores.get(volume.pk)) and restore.copy:
            used = {"mounted_at": now, "last_allocation": volume.last_allocation}
            Volume.objects.filter(pk=restore.copy.pk).update(**used)
            reassign_backups(volume, restore.copy)
            backups = Snapshot.objects.filter(restic_id__startswith=restore.snapshot)
            saved_at = backups.values_list("created_at", flat=True).first()
            event: Statement = VolumeRestored(
                volume=volume.name,
                machine=recovery.target.name,
                lost_machine=recovery.origin,
                kept_as=name,
                backup_at=saved_at,
                restored_at=now,
                lacks_dump=backups.exclude(incomplete="").exists(),
            )
        else:
            set_backup_exclusion(volume, left_out=True)
            event = VolumeRecreated(volume.name, recovery.target.name, recovery.origin, kept_as=name)
        rename_volume_row(volume, name)
        backup_at = saved_at and saved_at.isoformat()
        record_timeline_event(deployment, EventKind.RECOVERY, event, kept_as=name, backup_at=backup_at)
        events.append(event)
    list_recovery_restores(deployment.pk, recovery.node).update(deployment_key="")
    sentences = " ".join(f"{capfirst(event.describe())}." for event in events)
    # Data is missing from now on, so the owner is told even if they are watching.
    notify_person(
        deployment.owner,
        Kind.MUST_MOVE,
        key=f"recovered:{deployment.pk}:{recovery.node}:{now.timestamp()}",
        title=f"{deployment.name} goes on from its backup",
        text=f"{recovery.origin} is lost, with what was written after the backup. {sentences}"[:TEXT_MAX],
        path=build_deployment_path(deployment.pk),
    )


def _retire_stopped(volumes: Sequence[Volume]) -> None:
    """Let ended deployments that mount these volumes follow them. Their next start would find empty ones there."""
    ended = Allocation.objects.filter(current=True, deployment__status__in=TERMINAL).exclude(
        desired=Desired.RETIRE
    )
    for row in list_mounting_instances(ended, volumes):
        together = Allocation.objects.filter(
            deployment=row.deployment_id, ensemble_node=row.ensemble_node, node=row.node_id
        )
        together.update(desired=Desired.RETIRE, **build_desired_reason_columns(VolumesRestoredElsewhere()))


def abandon_recovery(deployment: Deployment, recovery: Recovery) -> None:
    """End a recovery, and delete what it has restored."""
    restores = list_recovery_restores(deployment.pk, recovery.node)
    if recovery.stage is RecoveryStage.FAILED:
        # Without the pause that follows a failure, a restore that somebody has cancelled would begin again at once.
        restores.filter(state=TransferState.CANCELLED).update(
            state=TransferState.FAILED, **build_reason_columns(RestoreCancelled())
        )
    _discard(restores)


def discard_orphaned_recoveries() -> None:
    """End the recoveries for which no instance stands by any more, as after a stop or the loss of their target."""
    claimed = Transfer.objects.exclude(deployment_key="").order_by()
    for key, node, target in list(
        claimed.values_list("deployment_key", "ensemble_node", "target").distinct()
    ):
        waiting = Allocation.objects.filter(
            deployment=key,
            ensemble_node=node,
            node=target,
            desired__in=(Desired.HOLD, Desired.STANDBY),
            status=Allocation.Status.PENDING,
        )
        if waiting.exists():
            continue
        with transaction.atomic():
            Deployment.objects.select_for_update(no_key=True).filter(pk=key).exists()
            if not waiting.exists():
                _discard(list_recovery_restores(key, node).filter(target=target))


def _load_volumes(recovery: Recovery) -> list[Volume]:
    return list(Volume.objects.filter(pk__in=recovery.volumes).order_by("name"))


def _retain_own_restores(deployment: Deployment, recovery: Recovery) -> dict[int | None, Transfer]:
    """Return the restores of a recovery by the ids of their volumes. Discard those for another target or version."""
    restores = list_recovery_restores(deployment.pk, recovery.node)
    own = restores.filter(target=recovery.target.id, source__in=recovery.volumes)
    _discard(restores.exclude(pk__in=own.values("pk")))
    return {restore.source_id: restore for restore in own.select_related("copy")}


def _discard(restores: QuerySet[Transfer]) -> None:
    for restore in list(restores):
        Transfer.objects.filter(pk=restore.pk).update(deployment_key="")
        if abort_transfer(restore, TransferState.CANCELLED, RestoreNoLongerNeeded()):
            continue
        # A whole copy must not stay: it would pass for the volume. Only one that somebody has mounted is theirs.
        unused = Volume.objects.filter(pk=restore.copy_id or 0, copy_key=restore.key.hex, mounted_at=None)
        if (copy := unused.first()) and request_volume_deletion(copy):
            enqueue_on_commit(DISK_CLEANUP_TASK, queue=format_node_queue(copy.node_id))


def _load_restorable_homes(
    deployment: Deployment, ensemble: Ensemble, nodes: Collection[str]
) -> list[VolumeHomes]:
    """Return the places of those of the ensemble nodes that have `failure_recovery: restore`."""
    if not (names := [name for name in nodes if ensemble.nodes[name].restores]):
        return []
    places = locate_volume_homes(
        deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors
    )
    return [places[name].filter_existing() for name in names]


def list_recovery_warnings(deployment: Deployment, ensemble: Ensemble) -> list[Problem]:
    """Return why ensemble nodes would not come back with their data, or only with old data."""
    return [
        Problem(
            join_field_path(join_field_path("nodes", homes.spec.name), "failure_recovery"), 0, 0, text, hint
        )
        for homes in _load_restorable_homes(deployment, ensemble, ensemble.nodes)
        for text, hint in (*_iter_backup_warnings(homes), *_iter_host_path_warnings(ensemble, homes))
    ]


def _iter_backup_warnings(homes: VolumeHomes) -> Iterator[tuple[str, str]]:
    group = format_group_names([homes.spec.name])
    waits, home = f"{group} would wait for its lost machine", homes.home
    if (backups := find_backup_repository()) is None:
        hint = f"an administrator sets them up: {DMS} site backups set ADDRESS"
        yield f"{waits}: this site has no backups set up", hint
        return
    if not backups.schedule:
        text = f"the volumes of {group} have no backup schedule, so their newest backup may be very old"
        yield text, f"an administrator sets one: {DMS} site backups set --schedule CRON"
    if home and home.site:
        yield f"{waits}: {VolumesOnOtherSite()}", f"{DMS} deployments move takes it to one"
    for volume in homes.list_copies_on(home.peer_id) if home and not home.site else ():
        save = f"{DMS} volumes backup {volume.name} makes one"
        if find_excluding_service(volume):
            continue
        if VolumeBackup.objects.filter(volume=volume, left_out=True).exists():
            yield f"the volume {volume.name} has no backup schedule, because its owner leaves it out", save
        if find_newest_backup(volume) is None:
            yield f"{waits}: the volume {volume.name} has no backup yet", save


def _iter_host_path_warnings(ensemble: Ensemble, homes: VolumeHomes) -> Iterator[tuple[str, str]]:
    for name in homes.spec.allocations:
        for mount in ensemble.allocations[name].volumes:
            if not (mount.read_only or resolve_volume_name(mount) or is_engine_socket(mount.src)):
                text = f"{name} writes to {mount.src}, which is a path of its machine and has no backup"
                yield text, "use a volume, unless all machines share that path"


def notify_blocked_recovery(
    deployment: Deployment, ensemble: Ensemble, nodes: Collection[str], now: datetime
) -> None:
    """Say why those of these unplaced ensemble nodes wait for a lost machine. Each cause is one line for each loss."""
    for homes in _load_restorable_homes(deployment, ensemble, nodes):
        if (home := homes.home) is None:
            continue
        node, since = homes.spec.name, home.lost_at or home.left_at
        reason: Statement | None = None
        if home.site:
            lost = deployment.parts.filter(site=home.site).values_list("lost_at", flat=True)
            since, reason = since or lost.first(), VolumesOnOtherSite()
        elif is_node_gone(home, now):
            reason = explain_blocked_recovery(
                deployment.pk, node, home, homes.list_copies_on(home.peer_id), now
            )
        if reason is None or since is None:
            continue
        event = RecoveryBlocked(node, home.name, reason)
        if is_on_timeline(deployment, event, since=since):
            continue
        record_timeline_event(deployment, EventKind.RECOVERY, event)
        # The cause may quote the repository, and a notice leaves the site.
        notify_person(
            deployment.owner,
            Kind.FAILED,
            key=f"stranded:{deployment.pk}:{node}:{since.timestamp()}",
            title=f"{deployment.name} waits for its lost machine",
            text=f"{home.name} is lost, and no backup can take the place of its volumes now. Its page says why.",
            path=build_deployment_path(deployment.pk),
        )
