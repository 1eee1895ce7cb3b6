"""The volumes of a move: which have to be copied, and which copy is kept afterwards.

Data is copied from where an ensemble node last ran to where its next instances stand by. This also applies to a
rollback, which therefore brings back what was written at the target.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final
from uuid import UUID

from capabilities.rules.refusal import Refusal
from deployments import models
from deployments.engine.subjects import MachineFacts, MoveFacts
from deployments.ensemble.model import Ensemble
from deployments.models import Deployment, Transfer
from deployments.rules.events import EventKind
from deployments.rules.states import ALLOCATION_TERMINAL, ROLLBACK_STATES, Desired, TransferState, UpdateState
from deployments.services.timeline import record_timeline_event
from deployments.statements.moves import (
    CopyingVolume,
    OlderVolumeCopyStays,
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
