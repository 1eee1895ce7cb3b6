"""Reads whether backups can take the place of the volumes on a lost machine, and which nodes can take them."""

from collections.abc import Sequence
from datetime import datetime

from django.db.models import Q, QuerySet

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.statements import Statement
from deployments.backups.selectors import find_excluding_service, is_outdated_fallback
from deployments.backups.statements import (
    SiteWithoutBackups,
    VolumeRestoredForOther,
    VolumeRestoreFailed,
    VolumesUsedByDeployment,
    VolumesUsedByService,
    VolumeWithoutBackup,
)
from deployments.models import Allocation, Transfer
from deployments.rules.failures import Cause
from deployments.rules.recovery_stages import (
    compute_recovery_retry_at,
    is_node_lease_expired,
)
from deployments.rules.states import ALLOCATION_TERMINAL, TransferState
from deployments.transfers.incoming import require_space_for_copy
from deployments.versions.selectors import load_version_allocations
from node.backups.models import Snapshot
from node.backups.selectors import find_backup_repository
from node.models import Node, Volume
from node.selectors import find_onboarded_resources


def is_node_gone(node: Node, now: datetime) -> bool:
    """Say whether a node of this site is lost for longer than its lease, or has been given up."""
    if node.site:
        return False
    return is_node_lease_expired(node.lost_at, now) or (
        node.left_at is not None and find_onboarded_resources(node) is None
    )


def find_newest_backup(volume: Volume) -> Snapshot | None:
    """Return the newest backup of this very volume. A deleted one of its name held other data."""
    newest = Snapshot.objects.filter(volume=volume).order_by("-created_at", "-pk").first()
    # A database that finds old files would start from them, and ignore its newer dump.
    return None if newest and is_outdated_fallback(volume, newest) else newest


def list_recovery_restores(deployment_key: str, node: str) -> QuerySet[Transfer]:
    """Return the restores of an ensemble node's recovery that has not ended."""
    return Transfer.objects.filter(deployment_key=deployment_key, ensemble_node=node).exclude(
        deployment_key=""
    )


def list_mounting_instances(rows: QuerySet[Allocation], volumes: Sequence[Volume]) -> list[Allocation]:
    """Return those of the instances that mount one of these volumes, which are one owner's on one node."""
    if not volumes:
        return []
    names = {volume.name for volume in volumes}
    on_node = rows.filter(node=volumes[0].node_id, owner=volumes[0].owner_id or 0).order_by("pk")
    return [row for row in on_node if any(mount.folder in names for mount in row.parsed_spec.volumes)]


def explain_blocked_recovery(
    deployment_key: str, node: str, origin: Node, volumes: Sequence[Volume], now: datetime
) -> Statement | None:
    """Return why an ensemble node cannot leave the lost machine with its volumes now; None if it can."""
    return (
        _explain_in_use(deployment_key, node, volumes)
        or _explain_missing_backup(volumes)
        or _explain_recent_failure(origin, volumes, now)
    )


def _explain_in_use(deployment_key: str, node: str, volumes: Sequence[Volume]) -> Statement | None:
    """Return what else needs the volumes. Their data would go on in two places."""
    unended = Allocation.objects.filter(~Q(status__in=ALLOCATION_TERMINAL) | Q(reason=Cause.UNCONFIRMED))
    for row in list_mounting_instances(unended, volumes):
        if (
            row.status not in ALLOCATION_TERMINAL
            or not load_version_allocations(row.version_id)[row.name].fenced
        ):
            if row.deployment_id == deployment_key:
                return VolumesUsedByService(row.name)
            # Those with whom this deployment is shared read the event, and may not see the owner's others.
            return VolumesUsedByDeployment(row.deployment_id[:8])
    others = Transfer.objects.filter(source__in=volumes).exclude(deployment_key="")
    if other := others.exclude(deployment_key=deployment_key, ensemble_node=node).first():
        return VolumeRestoredForOther(other.name)
    return None


def _explain_missing_backup(volumes: Sequence[Volume]) -> Statement | None:
    for volume in volumes:
        if find_newest_backup(volume) is None and not find_excluding_service(volume):
            return VolumeWithoutBackup(volume.name) if find_backup_repository() else SiteWithoutBackups()
    return None


def _explain_recent_failure(origin: Node, volumes: Sequence[Volume], now: datetime) -> Statement | None:
    since = origin.lost_at or origin.left_at or now
    rows = Transfer.objects.filter(source__in=volumes, state=TransferState.FAILED, changed_at__gt=since)
    failures = list(rows.exclude(ensemble_node="").order_by("-changed_at"))
    if failures and now < (again := compute_recovery_retry_at(failures[0].changed_at, len(failures))):
        return explain_restore_failure(failures[0], retry_at=again)
    return None


def explain_restore_failure(transfer: Transfer, retry_at: datetime | None = None) -> VolumeRestoreFailed:
    """Return why a restore has not brought its volume back."""
    return VolumeRestoreFailed(
        transfer.name,
        transfer.reason_statement,
        is_deleted=transfer.state == TransferState.DONE,
        retry_at=retry_at,
    )


def list_unfit_restore_nodes(deployment_key: str, node: str, volumes: Sequence[Volume]) -> dict[str, Reason]:
    """Return why nodes of this site cannot take the backups of these volumes, by their peer ids."""
    if not volumes or (owner := volumes[0].owner) is None:
        return {}
    path, restores = f"nodes.{node}.failure_recovery", list_recovery_restores(deployment_key, node)
    size_bytes = sum(backup.disk_bytes for backup in map(find_newest_backup, volumes) if backup)
    reasons = {}
    for machine in Node.objects.exclude(pk=volumes[0].node_id).exclude(pk__in=restores.values("target")):
        try:
            require_space_for_copy(machine, owner, size_bytes)
        except Refusal as refusal:
            reasons[machine.peer_id] = Reason("volume", f"its backups do not fit: {refusal.detail}", path)
    namesakes = Volume.objects.filter(
        owner=owner, name__in=[volume.name for volume in volumes], delete_wanted=False, missing_at=None
    )
    for other in (
        namesakes.exclude(node=volumes[0].node_id).exclude(copied_by__in=restores).select_related("node")
    ):
        text = f"{other.node.name} has another volume called {other.name}, which a backup must not overwrite"
        hint = f"if you do not need it: {DMS} volumes delete {other.name} --id {other.pk}"
        reasons[other.node.peer_id] = Reason("volume", text, path, hint=hint)
    return reasons
