"""Loads and changes the active update of a deployment, and decides which volumes a move copies and keeps.

The caller holds the deployment's row lock.

Data is copied from where an ensemble node last ran to where its next instances stand by. This also applies to a
rollback, which therefore brings back what was written at the target.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final
from uuid import UUID

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from deployments import models
from deployments.addresses.publishing import sync_publications
from deployments.bids.services.bidding import compute_demand
from deployments.bids.services.rounds import mark_round_decided
from deployments.engine import plan
from deployments.engine.subjects import MachineFacts, MoveFacts, UpdateFacts
from deployments.ensemble.model import Ensemble
from deployments.models import Deployment, Transfer, Version
from deployments.rules.events import EventKind, News
from deployments.rules.states import (
    ALLOCATION_TERMINAL,
    ROLLBACK_STATES,
    UPDATE_ENDED,
    Desired,
    TransferState,
    UpdateState,
)
from deployments.services.timeline import record_timeline_event
from deployments.statements.placement import AskingOtherMachines
from deployments.statements.updates import (
    CopyingVolume,
    MoveStateChanged,
    MovingOnNotice,
    OlderVolumeCopyStays,
    UpdateStateChanged,
    VolumeCopyKept,
    VolumeCopyNotDeleted,
    VolumeMoved,
)
from deployments.transfers.moves import list_volumes_to_move, require_movable_volumes
from deployments.transfers.services import (
    cancel_transfer,
    delete_transfer_source,
    reassign_backups,
    start_final_transfer_pass,
    start_transfer,
)
from deployments.versions.selectors import (
    load_scaled_allocations,
    load_scaled_ensemble,
    load_version_ensemble,
)
from deployments.versions.services import activate_version
from deployments.volumes.homes import format_volume_label
from deployments.volumes.removal import delete_volume
from node.models import Node, Volume

# The combined state of several transfers is the earliest of their states in this list.
WORST_FIRST: Final = (
    TransferState.FAILED,
    TransferState.CANCELLED,
    TransferState.COPYING,
    TransferState.CAUGHT_UP,
    TransferState.FINISHING,
    TransferState.DONE,
)


def load_update_facts(deployment: Deployment) -> UpdateFacts | None:
    """Return the facts of the active update, or None."""
    if deployment.update_id is None:
        return None
    row = _load_active_update(deployment)
    state = UpdateState(row.state)
    return UpdateFacts(
        number=row.version.number,
        previous=row.previous.number,
        other=load_scaled_allocations(
            deployment, row.version_id if state in ROLLBACK_STATES else row.previous_id
        ),
        state=state,
        round=row.round,
        canary=row.canary,
        anywhere=row.anywhere,
        patience_s=row.patience_s,
        changed_at=row.changed_at,
        reason=row.reason_statement,
        move=load_move_facts(deployment, row) if row.origins else None,
    )


def find_last_move_time(deployment: Deployment) -> datetime | None:
    """Return when the last move has ended."""
    return deployment.updates.exclude(origins={}).values_list("changed_at", flat=True).last()


def start_update(deployment: Deployment, update: models.Update, now: datetime) -> None:
    """Save an update, and make it the deployment's active update."""
    update.deployment, update.created_at, update.changed_at = deployment, now, now
    update.save()
    deployment.update = update
    deployment.save(update_fields=["update"])
    _end_rounds(deployment, now)


def start_notice_move(deployment: Deployment, action: plan.StartMove, now: datetime) -> None:
    """Start a move off a machine whose owners have announced that they will reclaim it."""
    # The move is retried while no other machine has capacity. Delete the failed tries; the timeline keeps them.
    deployment.updates.filter(by_notice=True, state=UpdateState.UNDONE).delete()
    move = models.Update(
        version_id=deployment.version_id,
        previous_id=deployment.version_id,
        round=deployment.attempt,
        patience_s=NUMBERS.deployment_deadline_s,
        origins={name: str(machine.id) for name, machine in action.origins.items()},
        by_notice=True,
    )
    start_update(deployment, move, now)
    check_volumes_movable(deployment, move)
    origins = tuple(sorted({machine.name for machine in action.origins.values()}))
    event = MovingOnNotice(tuple(action.origins), origins, action.reason)
    record_timeline_event(deployment, EventKind.UPDATE, event, news=News.EVICTED)


def apply_copy_action(deployment: Deployment, action: plan.CopyVolumes | plan.FinishVolumeCopy) -> None:
    """Start or finish copying a move's volumes."""
    if isinstance(action, plan.FinishVolumeCopy):
        finish_volume_transfers(_load_active_update(deployment))
    else:
        start_volume_transfers(deployment, _load_active_update(deployment))


def _load_active_update(deployment: Deployment) -> models.Update:
    large_columns = [
        f"{side}__{name}"
        for side in ("version", "previous")
        for name in ("source", "ensemble", "compose_file")
    ]
    return _select_active_update(deployment).select_related("version", "previous").defer(*large_columns).get()


def _select_active_update(deployment: Deployment) -> QuerySet[models.Update]:
    assert deployment.update_id is not None
    return deployment.updates.filter(pk=deployment.update_id)


def widen_placement(deployment: Deployment, reason: Statement, now: datetime) -> None:
    """Let the update request bids from other machines."""
    _select_active_update(deployment).update(anywhere=True, changed_at=now)
    record_timeline_event(deployment, EventKind.UPDATE, AskingOtherMachines(reason))


def set_update_state(
    deployment: Deployment, action: plan.UpdateAction, now: datetime, actor: str = ""
) -> None:
    """Change the active update's state. A rollback restores the previous version; a final state ends the update."""
    row, state = _load_active_update(deployment), action.state
    new_reason = None if action.reason == row.reason_statement else action.reason
    row.state, row.changed_at = state, now
    row.set_reason(action.reason)
    if action.lines or action.failed:
        row.reasons = list(action.lines)
        row.failed_id = action.failed.key if action.failed else None
    if state in ROLLBACK_STATES:
        row.anywhere = False
        set_desired_version(deployment, row.previous, now)
        # This also clears `row.refusal`, so it must precede the save.
        cancel_open_transfers(row)
    row.save()
    if row.origins and state in UPDATE_ENDED:
        delete_surplus_volumes(deployment, row)
    if state in UPDATE_ENDED:
        deployment.update = None
        Deployment.objects.filter(pk=deployment.pk).update(update=None)
        if state is not UpdateState.SUPERSEDED:
            sync_publications(deployment)
    only_moves = row.version_id == row.previous_id
    event: Statement
    if only_moves:
        origins = (
            Node.objects.filter(pk__in=row.origins.values()).order_by("name").values_list("name", flat=True)
        )
        event = MoveStateChanged(state, tuple(origins), new_reason)
    else:
        event = UpdateStateChanged(state, row.version.number, row.previous.number, new_reason)
    failed = not only_moves and state in (UpdateState.UNDOING, UpdateState.HALTED)
    record_timeline_event(
        deployment,
        EventKind.UPDATE,
        event,
        actor=actor,
        news=News.UPDATE if failed else None,
        state=state,
        version=row.version.number,
    )


def set_desired_version(deployment: Deployment, version: Version, now: datetime) -> None:
    """Set the desired version at the orchestrator, and refresh the fields that derive from it."""
    activate_version(deployment, version)
    ensemble = load_version_ensemble(version.pk)
    deployment.metadata, deployment.only_tasks = dict(ensemble.metadata), ensemble.only_tasks
    deployment.on_demand = ensemble.on_demand
    deployment.save(update_fields=["metadata", "only_tasks", "on_demand"])
    set_replica_counts(deployment, deployment.copies, now)


def set_replica_counts(deployment: Deployment, counts: Mapping[str, int] | None, now: datetime) -> None:
    """Set the desired replica counts of autoscaled services. Services that are not listed get their minimum."""
    deployment.copies = counts
    deployment.demand = compute_demand(load_scaled_ensemble(deployment)).document()
    deployment.save(update_fields=["copies", "demand"])
    _end_rounds(deployment, now)


def _end_rounds(deployment: Deployment, now: datetime) -> None:
    for request in deployment.bid_requests.filter(decided=False):
        mark_round_decided(request, now)  # its bids are for an outdated version or placement


@dataclass(frozen=True, slots=True)
class MoveRoute:
    """The machines of a moving ensemble node."""

    origin: Node  # where it ran before the move
    holder: Node  # where it ran last, and so has its newest data
    destination: Node  # where its next instances stand by


def _load_routes(deployment: Deployment, update: models.Update) -> dict[str, MoveRoute]:
    origins = Node.known.in_bulk(map(UUID, update.origins.values()))
    holders = {name: origins[UUID(key)] for name, key in update.origins.items()}
    routes = {name: MoveRoute(holder, holder, holder) for name, holder in holders.items()}
    rolling_back = update.state in ROLLBACK_STATES
    later = deployment.instances.filter(round__gt=update.round, ensemble_node__in=list(routes), spare=False)
    for row in later.select_related("node").defer("spec").order_by("round", "pk"):
        route = routes[row.ensemble_node]
        standing_by = row.desired in (Desired.HOLD, Desired.STANDBY) and row.status not in ALLOCATION_TERMINAL
        # A rollback leads to the origin. Instances that still stand by at the target are about to be retired.
        at_origin = row.node == route.origin
        at_destination = at_origin if rolling_back else not at_origin
        if row.replaces_id or row.execution_id or row.desired == Desired.RUN:
            routes[row.ensemble_node] = MoveRoute(route.origin, row.node, row.node)
        elif standing_by and at_destination:
            routes[row.ensemble_node] = MoveRoute(route.origin, route.holder, row.node)
    return routes


def is_node_lost(deployment: Deployment, node: Node) -> bool:
    """Return whether a node, or its site, counts as lost for a deployment."""
    return bool(node.lost_at) or deployment.parts.filter(site=node.site).exclude(lost_at=None).exists()


def pin_nodes_to_peer(ensemble: Ensemble, names: Iterable[str], peer_id: str) -> Ensemble:
    """Return the ensemble with the named nodes pinned to a peer."""
    nodes = {name: replace(ensemble.nodes[name], peer=peer_id) for name in names}
    return replace(ensemble, nodes={**ensemble.nodes, **nodes})


def constrain_for_move(ensemble: Ensemble, update: models.Update) -> Ensemble:
    """Pin the ensemble to the move's target. Without one, exclude the origins."""
    if update.state in ROLLBACK_STATES:
        return ensemble
    if update.target:
        unpinned = (node.name for node in ensemble.nodes.values() if not node.peer)
        return pin_nodes_to_peer(ensemble, update.origins.keys() & unpinned, update.target)
    if all(ensemble.nodes[name].peer for name in update.origins):
        return ensemble
    origin_peers = Node.known.filter(pk__in=update.origins.values()).values_list("peer_id", flat=True)
    return replace(ensemble, exclude_peers=(*ensemble.exclude_peers, *origin_peers))


def _iter_volumes_to_copy(
    deployment: Deployment, routes: Mapping[str, MoveRoute]
) -> Iterator[tuple[Volume, Node]]:
    """Yield each volume that has to be copied, with its destination."""
    holders = {name: route.holder for name, route in routes.items() if route.holder != route.destination}
    volumes_by_node = list_volumes_to_move(deployment, holders)
    yield from dict.fromkeys(
        (volume, routes[name].destination) for name, volumes in volumes_by_node.items() for volume in volumes
    )


def _load_transfers(update: models.Update) -> dict[tuple[int | None, UUID], Transfer]:
    return {
        (transfer.source_id, transfer.target_id): transfer
        for transfer in update.transfers.select_related("target", "source")
    }


def load_move_facts(deployment: Deployment, update: models.Update) -> MoveFacts:
    """Return the facts of a move, including the combined state of its volume transfers."""
    routes, transfers = _load_routes(deployment, update), _load_transfers(update)
    wanted = [
        transfers.get((volume.pk, node.pk)) for volume, node in _iter_volumes_to_copy(deployment, routes)
    ]
    started = sorted(
        (transfer for transfer in wanted if transfer),
        key=lambda transfer: WORST_FIRST.index(TransferState(transfer.state)),
    )
    copying: TransferState | None = TransferState(started[0].state) if started else TransferState.DONE
    problem = ""
    for transfer in started:
        if transfer.reason or transfer.state == TransferState.CANCELLED:
            problem = f"{transfer.name}: {transfer.reason or 'cancelled'}"
            break
    if update.refusal or copying is TransferState.CANCELLED:
        copying = TransferState.FAILED
    elif None in wanted and copying is not TransferState.FAILED:
        copying = None  # a transfer has yet to be started
    return MoveFacts(
        origins={
            name: MachineFacts(id=route.origin.pk, name=route.origin.name, site=route.origin.site)
            for name, route in routes.items()
        },
        by_notice=update.by_notice,
        from_copy=update.from_copy,
        ran_elsewhere=any(route.holder != route.origin for route in routes.values()),
        volumes=bool(wanted),
        copying=copying,
        copied_at=max((transfer.changed_at for transfer in transfers.values()), default=None),
        trouble=update.refusal or problem,
    )


def start_volume_transfers(deployment: Deployment, update: models.Update) -> None:
    """Start the missing transfers, and cancel those that are no longer needed."""
    routes, transfers = _load_routes(deployment, update), _load_transfers(update)
    wanted = list(_iter_volumes_to_copy(deployment, routes))
    for key in transfers.keys() - {(volume.pk, node.pk) for volume, node in wanted}:
        if transfers[key].state != TransferState.DONE:
            cancel_transfer(transfers[key])
    rolling_back = update.state in ROLLBACK_STATES
    if not rolling_back and not check_volumes_movable(deployment, update):
        return
    with _store_refusal(update):
        for volume, node in wanted:
            if (volume.pk, node.pk) not in transfers:
                start_transfer(volume, node, update=update, replace=rolling_back)
                event = CopyingVolume(format_volume_label(volume), volume.used_bytes, node.name)
                record_timeline_event(deployment, EventKind.UPDATE, event)


def check_volumes_movable(deployment: Deployment, update: models.Update) -> bool:
    """Return whether all volumes can be moved. If not, store the reason in `update.refusal`."""
    with _store_refusal(update):
        require_movable_volumes(
            deployment, {name: route.origin for name, route in _load_routes(deployment, update).items()}
        )
    return not update.refusal


@contextmanager
def _store_refusal(update: models.Update) -> Iterator[None]:
    """Catch a Refusal and store it on the update, where the engine's next step finds it."""
    try:
        yield
    except Refusal as refusal:
        update.refusal = refusal.detail + (f"; {refusal.hint}" if refusal.hint else "")
        update.save(update_fields=["refusal"])


def finish_volume_transfers(update: models.Update) -> None:
    """Request the final pass of each transfer."""
    for transfer in update.transfers.all():
        start_final_transfer_pass(transfer)


def cancel_open_transfers(update: models.Update) -> None:
    """Cancel unfinished transfers, and clear the refusal so that it cannot block the rollback. The caller saves."""
    update.refusal = ""
    for transfer in update.transfers.exclude(state=TransferState.DONE):
        cancel_transfer(transfer)


def delete_surplus_volumes(deployment: Deployment, update: models.Update) -> None:
    """Delete the volume copies that an ended move no longer needs, but none that may hold the only data."""
    holders = {route.holder.pk for route in _load_routes(deployment, update).values()}
    transfers = list(update.transfers.select_related("source__node", "copy__node", "target").order_by("pk"))
    if update.state == UpdateState.DONE:
        # A target that was lost after its start has passed the data on to the next one.
        holders |= {
            transfer.source.node_id
            for transfer in transfers
            if transfer.source and transfer.state == TransferState.DONE
        }
    for transfer in transfers:
        source, copy = transfer.source, transfer.copy
        arrived = transfer.target_id in holders
        if transfer.state != TransferState.DONE or not arrived:
            cancel_transfer(transfer)
        if transfer.state != TransferState.DONE or transfer.replace or source is None or copy is None:
            continue
        try:
            if not arrived and (source.missing_at or is_node_lost(deployment, source.node)):
                kept = VolumeCopyKept(format_volume_label(source), source.node.name, transfer.target.name)
                record_timeline_event(deployment, EventKind.NOTICE, kept)
            elif not arrived:
                delete_volume(copy)
            elif update.state == UpdateState.DONE:
                reassign_backups(source, copy)
                delete_transfer_source(transfer)
                moved = VolumeMoved(
                    format_volume_label(copy), transfer.target.name, transfer.sent_bytes, transfer.final_bytes
                )
                record_timeline_event(deployment, EventKind.UPDATE, moved)
            else:
                record_timeline_event(
                    deployment,
                    EventKind.NOTICE,
                    OlderVolumeCopyStays(format_volume_label(source), source.node.name),
                )
        except Refusal as refusal:
            record_timeline_event(
                deployment,
                EventKind.NOTICE,
                VolumeCopyNotDeleted(format_volume_label(source), refusal.detail),
            )
