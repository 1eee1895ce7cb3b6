"""Reads for the engine which new instances have to wait for restores, and how far those are."""

from collections.abc import Mapping, Sequence
from datetime import datetime

from deployments.backups.recovery_selectors import (
    explain_blocked_recovery,
    explain_restore_failure,
    find_newest_backup,
    is_node_gone,
    list_recovery_restores,
)
from deployments.models import Deployment, Transfer
from deployments.rules.recovery_stages import Recovery, RecoveryStage, RecoveryTarget
from deployments.rules.states import TRANSFER_OPEN, TransferState
from deployments.versions.selectors import load_scaled_ensemble
from deployments.volumes.homes import VolumeHomes, locate_volume_homes
from node.models import Node, Volume


def load_recoveries(
    deployment: Deployment, targets: Mapping[str, RecoveryTarget], now: datetime
) -> dict[str, Recovery]:
    """Return the recovery of each of these ensemble nodes whose volumes are not on its target."""
    ensemble = load_scaled_ensemble(deployment)
    places = locate_volume_homes(
        deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors
    )
    recoveries = (
        _find_recovery(deployment, places[node], target, now) for node, target in sorted(targets.items())
    )
    return {recovery.node: recovery for recovery in recoveries if recovery}


def _find_recovery(
    deployment: Deployment, homes: VolumeHomes, target: RecoveryTarget, now: datetime
) -> Recovery | None:
    node = homes.spec.name
    restores = list(list_recovery_restores(deployment.pk, node).select_related("copy"))
    homes = homes.filter_existing(excluded_ids=[restore.copy_id for restore in restores])
    if (home := homes.home) is None or home.pk == target.id:
        return None
    origin = _lock_if_away(home)
    gone, volumes = is_node_gone(origin, now), homes.list_copies_on(home.peer_id)
    restores = [
        restore for restore in restores if restore.target_id == target.id and restore.source in volumes
    ]
    has_copy = any(copy.node_id == target.id for copies in homes.copies.values() for copy in copies)
    # An update stays on its machine, although other work may have mounted a volume of that name elsewhere since.
    if not restores and ((has_copy and target.familiar) if gone else (has_copy or target.familiar)):
        return None
    broken = next((explain_restore_failure(restore) for restore in restores if _is_broken(restore)), None)
    error = (broken or explain_blocked_recovery(deployment.pk, node, origin, volumes, now)) if gone else None
    return Recovery(
        node=node,
        origin=origin.name,
        target=target,
        volumes=tuple(volume.pk for volume in volumes),
        stage=RecoveryStage.FAILED
        if error
        else _derive_stage(volumes, restores)
        if gone
        else RecoveryStage.NEEDLESS,
        fault=str(error or ""),
    )


def _lock_if_away(node: Node) -> Node:
    """Return a node that is away with its lock, which keeps it from coming back while its volumes lose their names."""
    away = not node.site and (node.lost_at or node.left_at)
    return Node.objects.select_for_update(no_key=True).get(pk=node.pk) if away else node


def _is_broken(restore: Transfer) -> bool:
    if restore.state == TransferState.DONE:
        return restore.copy is None or restore.copy.delete_wanted or restore.copy.missing_at is not None
    return restore.state not in TRANSFER_OPEN


def _derive_stage(volumes: Sequence[Volume], restores: Sequence[Transfer]) -> RecoveryStage:
    begun = {restore.source_id for restore in restores}
    if any(volume.pk not in begun and find_newest_backup(volume) for volume in volumes):
        return RecoveryStage.WANTED
    whole = all(restore.state == TransferState.DONE for restore in restores)
    return RecoveryStage.RESTORED if whole else RecoveryStage.RESTORING
