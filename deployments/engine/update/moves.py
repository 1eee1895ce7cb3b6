"""The volumes of a move: which have to be copied, and which copy stays in the end.

The data of an ensemble node is where its instances ran last. It has to be where its next instances stand by. That holds
in both directions, so a move that goes back brings along what was written at its target.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final
from uuid import UUID

from capabilities.rules.refusal import Refusal
from deployments import models
from deployments.engine.subjects import Machine, Move
from deployments.models import Deployment, Transfer
from deployments.rules.events import EventKind
from deployments.rules.states import ALLOCATION_TERMINAL, GOING_BACK, Desired, TransferState, UpdateState
from deployments.services.timeline import record
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.transfer.moving import demand_movable, volumes_on
from deployments.storage.transfer.services import (
    COPY_SINCE,
    backups_follow,
    source_delete,
    transfer_cancel,
    transfer_finish,
    transfer_open,
)
from deployments.storage.volume.places import shown
from deployments.storage.volume.removal import volume_delete
from node.machine.rules.quantities import format_byte_size
from node.models import Node, Peer, Volume
from node.peers.services.remote_nodes import map_peer_signing_keys

# The state of several transfers is the first of these that one of them has.
WORST_FIRST: Final = (
    TransferState.FAILED,
    TransferState.CANCELLED,
    TransferState.COPYING,
    TransferState.CAUGHT_UP,
    TransferState.FINISHING,
    TransferState.DONE,
)


@dataclass(frozen=True, slots=True)
class Way:
    """An ensemble node that moves: where it began, where it ran last, and where its next instances stand by."""

    origin: Node
    holder: Node
    destination: Node


def _ways(deployment: Deployment, update: models.Update) -> dict[str, Way]:
    origins = Node.known.in_bulk(map(UUID, update.origins.values()))
    holders = {name: origins[UUID(key)] for name, key in update.origins.items()}
    ways = {name: Way(one, one, one) for name, one in holders.items()}
    later = deployment.instances.filter(round__gt=update.round, ensemble_node__in=list(ways), spare=False)
    for row in later.select_related("node").defer("spec").order_by("round", "pk"):
        way = ways[row.ensemble_node]
        standing_by = row.desired in (Desired.HOLD, Desired.STANDBY) and row.status not in ALLOCATION_TERMINAL
        if row.replaces_id or row.execution_id or row.desired == Desired.RUN:
            ways[row.ensemble_node] = Way(way.origin, row.node, row.node)
        # Those that stand by at the target of a move that goes back are about to be retired.
        elif standing_by and (row.node == way.origin) == (update.state in GOING_BACK):
            ways[row.ensemble_node] = Way(way.origin, way.holder, row.node)
    return ways


def is_lost(deployment: Deployment, node: Node) -> bool:
    """Say whether a node, or its site, counts as lost for a deployment."""
    return bool(node.lost_at) or deployment.parts.filter(site=node.site).exclude(lost_at=None).exists()


def tied(ensemble: Ensemble, names: Iterable[str], peer_id: str) -> Ensemble:
    """Return the ensemble with this `peer` for these of its nodes."""
    nodes = {name: replace(ensemble.nodes[name], peer=peer_id) for name in names}
    return replace(ensemble, nodes={**ensemble.nodes, **nodes})


def routed(ensemble: Ensemble, update: models.Update) -> Ensemble:
    """Return the ensemble for the bids of a move: tied to its target, or else kept from where it cannot go."""
    if update.state in GOING_BACK:
        return ensemble
    if update.target:
        free = (node.name for node in ensemble.nodes.values() if not node.peer)
        return tied(ensemble, update.origins.keys() & free, update.target)
    if all(ensemble.nodes[name].peer for name in update.origins):
        return ensemble
    left = Node.known.filter(pk__in=update.origins.values()).values_list("peer_id", flat=True)
    older = (
        key
        for peer in Peer.objects.all()
        if not peer.has_min_release(COPY_SINCE)
        for key in map_peer_signing_keys(peer)
    )
    return replace(ensemble, exclude_peers=(*ensemble.exclude_peers, *left, *older))


def _copies(deployment: Deployment, ways: Mapping[str, Way]) -> Iterator[tuple[Volume, Node]]:
    """Yield each volume that has to be copied, with its destination."""
    apart = {name: way for name, way in ways.items() if way.holder != way.destination}
    found = volumes_on(deployment, {name: way.holder for name, way in apart.items()})
    yield from dict.fromkeys(
        (one, apart[name].destination) for name, listed in found.items() for one in listed
    )


def _transfers(update: models.Update) -> dict[tuple[int | None, UUID], Transfer]:
    return {
        (one.source_id, one.target_id): one for one in update.transfers.select_related("target", "source")
    }


def move_of(deployment: Deployment, update: models.Update) -> Move:
    """Return how far the volumes of a move are."""
    ways, transfers = _ways(deployment, update), _transfers(update)
    wanted = [transfers.get((volume.pk, node.pk)) for volume, node in _copies(deployment, ways)]
    begun = sorted(
        (one for one in wanted if one), key=lambda one: WORST_FIRST.index(TransferState(one.state))
    )
    copying = TransferState(begun[0].state) if begun else TransferState.DONE
    trouble = next(
        (
            f"{one.name}: {one.reason or 'cancelled'}"
            for one in begun
            if one.reason or one.state == TransferState.CANCELLED
        ),
        "",
    )
    if update.refusal or copying is TransferState.CANCELLED:
        copying, trouble = TransferState.FAILED, update.refusal or trouble
    return Move(
        origins={
            name: Machine(id=way.origin.pk, name=way.origin.name, site=way.origin.site)
            for name, way in ways.items()
        },
        by_notice=update.by_notice,
        ran_elsewhere=any(way.holder != way.origin for way in ways.values()),
        volumes=bool(wanted),
        copying=None if None in wanted and copying is not TransferState.FAILED else copying,
        copied_at=max((one.changed_at for one in transfers.values()), default=None),
        trouble=trouble,
    )


def copy_volumes(deployment: Deployment, update: models.Update) -> None:
    """Open the transfers that are needed, and end those that no longer are."""
    ways, transfers = _ways(deployment, update), _transfers(update)
    wanted = list(_copies(deployment, ways))
    for key in transfers.keys() - {(volume.pk, node.pk) for volume, node in wanted}:
        if transfers[key].state != TransferState.DONE:
            transfer_cancel(transfers[key])
    back = update.state in GOING_BACK
    if not back and not check(deployment, update):
        return
    with _refusing(update):
        for volume, node in wanted:
            if (volume.pk, node.pk) not in transfers:
                transfer_open(volume, node, update=update, replace=back)
                text = f"copying the volume {shown(volume)} ({format_byte_size(volume.used_bytes)}) to {node.name}"
                record(deployment, EventKind.UPDATE, text)


def check(deployment: Deployment, update: models.Update) -> bool:
    """Say whether a move can take all its data along. If not, store why."""
    with _refusing(update):
        demand_movable(deployment, {name: way.origin for name, way in _ways(deployment, update).items()})
    return not update.refusal


@contextmanager
def _refusing(update: models.Update) -> Iterator[None]:
    """Keep a refusal as a fact of the move, for the engine's next step."""
    try:
        yield
    except Refusal as refusal:
        update.refusal = refusal.detail + (f"; {refusal.hint}" if refusal.hint else "")
        update.save(update_fields=["refusal"])


def copy_rest(update: models.Update) -> None:
    """Ask for the last pass of each transfer."""
    for transfer in update.transfers.all():
        transfer_finish(transfer)


def go_back(update: models.Update) -> None:
    """End the transfers that have not finished. What the target has refused is no obstacle on the way back."""
    update.refusal = ""
    for transfer in update.transfers.exclude(state=TransferState.DONE):
        transfer_cancel(transfer)


def clear_up(deployment: Deployment, update: models.Update) -> None:
    """Delete the copies that an ended move has made superfluous. One that may have the only data stays."""
    holders = {way.holder.pk for way in _ways(deployment, update).values()}
    transfers = list(update.transfers.select_related("source__node", "copy__node", "target").order_by("pk"))
    if update.state == UpdateState.DONE:
        # A target that was lost after its start has passed the data on to the next one.
        holders |= {one.source.node_id for one in transfers if one.source and one.state == TransferState.DONE}
    for transfer in transfers:
        source, copy = transfer.source, transfer.copy
        arrived = transfer.target_id in holders
        if transfer.state != TransferState.DONE or not arrived:
            transfer_cancel(transfer)
        if transfer.state != TransferState.DONE or transfer.replace or source is None or copy is None:
            continue
        try:
            if not arrived and (source.missing_at or is_lost(deployment, source.node)):
                text = f"the volume {shown(source)} on {source.node.name} is out of reach"
                record(deployment, EventKind.NOTICE, f"{text}, so its copy stays on {transfer.target.name}")
            elif not arrived:
                volume_delete(copy)
            elif update.state == UpdateState.DONE:
                backups_follow(source, copy)
                source_delete(transfer)
                sizes = f"{format_byte_size(transfer.sent_bytes)} sent, {format_byte_size(transfer.final_bytes)} in the pause"
                record(
                    deployment,
                    EventKind.UPDATE,
                    f"the volume {shown(copy)} is on {transfer.target.name}: {sizes}",
                )
            else:
                record(
                    deployment,
                    EventKind.NOTICE,
                    f"an older copy of the volume {shown(source)} stays on {source.node.name}",
                )
        except Refusal as refusal:
            record(
                deployment,
                EventKind.NOTICE,
                f"another copy of the volume {shown(source)} stays: {refusal.detail}",
            )
