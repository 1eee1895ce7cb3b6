"""Reads for the engine which new instances have to wait for restores, and how far those are."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from deployments.lifecycle.version.selectors import ensemble_now
from deployments.models import Deployment, Transfer
from deployments.rules.states import TRANSFER_OPEN, TransferState
from deployments.storage.recovery.rules import Recovery, Stage, Target
from deployments.storage.recovery.selectors import (
    is_gone,
    newest_backup,
    restore_fault,
    restores_for,
    why_stranded,
)
from deployments.storage.volume.places import VolumeHomes, places_of
from node.models import Node, Volume


def recoveries_of(
    deployment: Deployment, targets: Mapping[str, Target], now: datetime
) -> dict[str, Recovery]:
    """Return the recovery of each of these ensemble nodes whose volumes are not on its target."""
    ensemble = ensemble_now(deployment)
    places = places_of(deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors)
    recoveries = (
        _recovery(deployment, places[node], target, now) for node, target in sorted(targets.items())
    )
    return {recovery.node: recovery for recovery in recoveries if recovery}


def _recovery(deployment: Deployment, place: VolumeHomes, target: Target, now: datetime) -> Recovery | None:
    node = place.spec.name
    restores = list(restores_for(deployment.pk, node).select_related("copy"))
    place = place.existing(but=[restore.copy_id for restore in restores])
    if (home := place.home) is None or home.pk == target.id:
        return None
    origin = _locked(home)
    gone, volumes = is_gone(origin, now), place.on(home.peer_id)
    restores = [
        restore for restore in restores if restore.target_id == target.id and restore.source in volumes
    ]
    has_copy = any(copy.node_id == target.id for listed in place.copies.values() for copy in listed)
    # An update stays on its machine, although other work may have mounted a volume of that name elsewhere since.
    if not restores and ((has_copy and target.familiar) if gone else (has_copy or target.familiar)):
        return None
    broken = next((restore_fault(restore) for restore in restores if _is_broken(restore)), "")
    fault = (broken or why_stranded(deployment.pk, node, origin, volumes, now)) if gone else ""
    return Recovery(
        node=node,
        origin=origin.name,
        target=target,
        volumes=tuple(volume.pk for volume in volumes),
        stage=Stage.FAILED if fault else _stage(volumes, restores) if gone else Stage.NEEDLESS,
        fault=fault,
    )


def _locked(node: Node) -> Node:
    """Return a node that is away with its lock, which keeps it from coming back while its volumes lose their names."""
    away = not node.site and (node.lost_at or node.left_at)
    return Node.objects.select_for_update(no_key=True).get(pk=node.pk) if away else node


def _is_broken(restore: Transfer) -> bool:
    if restore.state == TransferState.DONE:
        return restore.copy is None or restore.copy.delete_wanted or restore.copy.missing_at is not None
    return restore.state not in TRANSFER_OPEN


def _stage(volumes: Sequence[Volume], restores: Sequence[Transfer]) -> Stage:
    begun = {restore.source_id for restore in restores}
    if any(volume.pk not in begun and newest_backup(volume) for volume in volumes):
        return Stage.WANTED
    whole = all(restore.state == TransferState.DONE for restore in restores)
    return Stage.RESTORED if whole else Stage.RESTORING
