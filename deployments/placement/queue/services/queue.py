"""The queue of a node: which deployments wait, in which order and for what, and how they enter and leave it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet, Subquery
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.snapshot import invalidate_cached_reads, read_once
from capabilities.rules.supplies import Supply
from capabilities.services import authorize
from deployments.models import AcceptedSite, BidRequest, Deployment
from deployments.placement.bids.rules.request import Requested
from deployments.placement.bids.services import bidding
from deployments.placement.bids.services.rounds import refused_lately, sites_to_ask
from deployments.placement.consent.rules import Machines
from deployments.placement.queue.rules.fairness import ARRIVAL
from deployments.placement.queue.services.fairness import DEMAND, key_of, order_of
from deployments.placement.queue.services.turns import BEHIND, SHORTAGES, Turns
from deployments.rules import states
from deployments.rules.demand import Demand
from deployments.rules.events import EventKind, News
from deployments.rules.reasons import Line, line, may_pass, queued_for
from deployments.selectors import in_queue
from deployments.services.timeline import announce, record
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.volume.places import request_of
from node.machine.rules.hardware import UsageDocument
from node.machine.rules.ledger import annotate_queue_gaps
from node.machine.services.ledger import NOBODY_AHEAD, QueueAhead
from node.models import Node, Peer
from node.pages.live import publish_live_update
from node.pages.rules.formats import format_time_span

DEMANDS_ASKING = 4
PLACES = Supply(
    "places in the queue",
    "queue_max",
    "queue_full",
    "try again when it is shorter, or deploy without --queue",
)


def waiting(node: Node) -> QuerySet[Deployment]:
    """Return the deployments in the node's queue, in the order of arrival."""
    return Deployment.objects.filter(in_queue(), orchestrator=node).order_by("created_at", "pk")


@read_once
def anybody_waits() -> bool:
    """Return whether a deployment is in the queue of any node of this site."""
    return Deployment.objects.filter(in_queue()).exists()


def ahead_of(
    node: Node, demand: Demand, *, owner: Identity | None, deployment: Deployment | None = None
) -> QueueAhead:
    """Return the queued deployments that come before one with this demand, and what is kept for them.

    These are all in the queue, or those before `deployment` if it queues too. `owner`: who reads about them, None for
    another site.
    """
    if not anybody_waits():
        return NOBODY_AHEAD
    queues = deployment is not None and deployment.queue_wanted
    keys: Sequence[str] = order_of(node.pk, deployment if queues else None).keys
    if deployment is not None and deployment.pk in keys:
        place = keys.index(deployment.pk)
        keys = keys[:place] if queues else [*keys[:place], *keys[place + 1 :]]
    turns = Turns.of(node, keys, None)
    if turns is None:
        return NOBODY_AHEAD
    team_id = deployment.team_id if deployment is not None else None
    found = {key: turns.ahead(key, demand, owner, team_id) for key in turns.of_node}
    here = found.pop(node.pk, NOBODY_AHEAD)
    others = {key: ahead for key, ahead in found.items() if ahead != NOBODY_AHEAD}
    return replace(here, others=others) if others else here


def executors_awaited(
    ensemble: Ensemble, missing: Collection[str], reasons: Collection[Line], now: datetime
) -> bool:
    """Return whether each missing ensemble node has a node of this site that lacks only executors that may be back."""

    def has_node(name: str) -> bool:
        own = [reason for reason in reasons if reason["subject"] == name]
        unfit = {reason["peer"] for reason in own if reason["check"] != "executor"}
        nodes = Node.objects.filter(name__in={reason["peer"] for reason in own} - unfit)
        executors = {ensemble.allocations[member].executor for member in ensemble.nodes[name].allocations}
        return any(_may_be_back(node, executors, now) for node in nodes)

    return bool(missing) and all(map(has_node, missing))


def _may_be_back(node: Node, executors: Iterable[str], now: datetime) -> bool:
    """Return whether the unavailable ones of `executors` may soon be back.

    That is so if they were available a moment ago, as when an engine restarts, or if the node has not looked for
    executors yet, as at its first start.
    """
    if not node.executors:
        return True
    for name in executors:
        state = node.executors.get(name) or {}
        if state.get("available"):
            continue
        lost_at = state.get("lost_at")
        if not lost_at or now - datetime.fromisoformat(lost_at) > timedelta(
            seconds=NUMBERS.executor_outage_s
        ):
            return False
    return True


def can_wait(
    deployment: Deployment, ensemble: Ensemble, missing: Collection[str], reasons: Collection[Line]
) -> bool:
    """Return whether waiting can help: the deployment would fit if this node, or those that refused, were empty.

    It can also help if a site refused to keep its bid, because it is asked again later. A deployment that is already in
    the queue also waits for an executor that has become unavailable.
    """
    if may_pass(missing, reasons) or refused_lately(deployment):
        return True
    requested = request_of(deployment, ensemble)
    if _volumes_away(requested, missing, reasons):
        return True
    found = bidding.offers(deployment.orchestrator, requested, None, owner=deployment.owner, empty=True)
    checks = {reason["check"] for reasons in found.values() for reason in reasons}
    return not (checks - {"executor"} if deployment.queued_at is not None else checks)


def _volumes_away(requested: Requested, missing: Collection[str], reasons: Collection[Line]) -> bool:
    """Return whether an ensemble node waits for its volumes: their node does not answer, or somebody has to decide."""
    held = {node.name: node.peer for node in requested.nodes if node.volume_reason and node.name in missing}
    names = dict(Node.known.filter(peer_id__in=held.values()).values_list("peer_id", "name"))
    answered = {(reason["subject"], reason["peer"]) for reason in reasons}
    return any((name, names.get(peer)) not in answered for name, peer in held.items())


def asks_others(deployment: Deployment, requested: Requested) -> bool:
    """Return whether other nodes or sites could run the deployment."""
    return Node.objects.count() > 1 or bool(sites_to_ask(requested)[0])


def _pausing() -> QuerySet[BidRequest]:
    """Return the bid requests that a pause follows, the newest first.

    The pause ends when the owner accepts a site, because the bids of that site did not count in the round.
    """
    accepted = AcceptedSite.objects.filter(
        identity=OuterRef("deployment__owner"), created_at__gt=OuterRef("created_at")
    )
    ended = Q(Exists(accepted), deployment__machines=Machines.ACCEPTED)
    return BidRequest.objects.exclude(ended).order_by("-created_at")


def pause_ended(deployment: Deployment) -> bool:
    """Return whether the owner of a deployment has ended its pause by accepting a site."""
    return deployment.machines == Machines.ACCEPTED and not _pausing().filter(deployment=deployment).exists()


def ask_again_s(waited: timedelta) -> float:
    """Return the pause before the next bid request of a queued deployment, which grows with the time it has waited."""
    tenth = waited.total_seconds() / 10
    return min(max(NUMBERS.queue_ask_again_s, tenth), NUMBERS.queue_ask_again_max_s)


def ask_again(now: datetime) -> list[str]:
    """Return the queued deployments whose next bid request is due, in the order of their turns."""
    due = {key for key, queued_at, asked in _queued() if ask_due(now, queued_at, asked)}
    if not due or not (Node.objects.count() > 1 or Peer.objects.exists()):
        return []
    nodes = Deployment.objects.filter(pk__in=due).order_by().values_list("orchestrator_id", flat=True)
    return [key for node_id in sorted(set(nodes)) for key in order_of(node_id).keys if key in due]


def first_to_ask(node_id: UUID) -> list[str]:
    """Return, for each of the first few demands in a node's queue, the first deployment without an open round.

    The first of all may not fit where there is room, and those behind it with the same demand would pass it.
    """
    keys = order_of(node_id).keys[: NUMBERS.queue_scan_max]
    asking = BidRequest.objects.filter(deployment__in=keys, decided=False).values("deployment")
    demands = dict(Deployment.objects.filter(pk__in=keys).exclude(pk__in=asking).values_list("pk", DEMAND))
    first: dict[str, str] = {}
    for key in keys:
        if key in demands:
            first.setdefault(demands[key], key)
    return list(first.values())[:DEMANDS_ASKING]


def _queued() -> QuerySet[Deployment, tuple[str, datetime | None, datetime | None]]:
    newest = _pausing().filter(deployment=OuterRef("pk")).values("created_at")[:1]
    rows = Deployment.objects.filter(
        status=states.PREPARING, desired=states.Desired.RUN, queued_at__isnull=False
    )
    found = rows.annotate(asked_at=Subquery(newest)).order_by("created_at", "pk")
    return found.values_list("pk", "queued_at", "asked_at")[: NUMBERS.queue_scan_max]


def ask_due(now: datetime, queued_at: datetime | None, asked: datetime | None) -> bool:
    """Return whether the pause after the bid request at `asked` is over for a deployment queued since `queued_at`."""
    if queued_at is None or asked is None:
        return True
    return (now - asked).total_seconds() >= ask_again_s(now - queued_at)


def refuse_full(node: Node, owner: Identity) -> None:
    """Raise Refusal if the owner has their whole part of the node's queue."""
    rows = waiting(node)
    PLACES.require_capacity(own=rows.filter(owner=owner).count(), used=rows.count())


def enter(deployment: Deployment, reasons: list[Line], *, most_s: float | None = None) -> None:
    """Put a deployment into the queue, or update its reason there; its deadline is paused while it waits.

    `most_s` limits the time in the queue for a deployment that did not ask to wait.
    """
    reason = queued_for(reasons)
    first = deployment.queued_at is None
    if not first and reason == deployment.reason:
        return
    queued_at = deployment.queued_at or timezone.now()
    if most_s is not None and deployment.queue_until is None:
        deployment.queue_until = queued_at + timedelta(seconds=most_s)
    Deployment.objects.filter(pk=deployment.pk).update(
        queued_at=queued_at, reason=reason, reasons=reasons, queue_until=deployment.queue_until
    )
    invalidate_cached_reads()
    deployment.queued_at, deployment.reason, deployment.reasons = queued_at, reason, reasons
    if first:
        record(deployment, EventKind.QUEUE, reason, status="queued")
    announce(deployment)


def right_lost(deployment: Deployment) -> str:
    """Return why the person whose deployment waits in the queue may no longer deploy; empty if they may."""
    if deployment.queued_at is None or not deployment.queue_wanted or deployment.owner.user_id is None:
        return ""
    decision = authorize(deployment.owner, "/dms/node/deployment/new")
    return "" if decision.allowed else f"{deployment.owner} lost the right to deploy while it waited"


def leave(deployment: Deployment) -> None:
    """Take a deployment out of the queue; its deadline continues."""
    if deployment.queued_at is None:
        return
    waited = timezone.now() - deployment.queued_at
    deployment.deadline_at += waited
    deployment.queued_at = None
    deployment.reason, deployment.reasons = "", []
    if not deployment.queue_wanted:
        deployment.queue_until = None
    Deployment.objects.filter(pk=deployment.pk).update(
        queued_at=None,
        reason="",
        reasons=[],
        deadline_at=deployment.deadline_at,
        queue_until=deployment.queue_until,
    )
    record(
        deployment,
        EventKind.QUEUE,
        f"left the queue after {format_time_span(waited.total_seconds())}",
        news=News.TURN,
    )
    behind = waiting(deployment.orchestrator).values_list("pk", flat=True)[: NUMBERS.queue_told_max]
    publish_live_update(*(f"deployment.{pk}" for pk in behind))  # they have another place now


@dataclass(frozen=True, slots=True)
class Next:
    """The queued deployments to advance: those that fit on `node` or another node of the site now, and others.

    `fitting`: it is their turn. `doubtful`: they no longer fit even on an empty node, or a node with room for them has
    refused them for another reason.
    """

    fitting: tuple[str, ...] = ()
    doubtful: tuple[str, ...] = ()


def next_ones(node: Node, usage: UsageDocument | None) -> Next:
    """Return the deployments in the queue of `node` whose turn it is.

    The number of queries does not depend on the length of the queue.
    """
    turns = Turns.of(node, order_of(node.pk).keys, usage)
    if turns is None:
        return Next()
    _tell(node, turns)
    free = {key: turn.starts_at is not None for key, turn in turns.found.items() if not turn.lacks}
    return Next(
        tuple(key for key, planned in free.items() if planned),
        (*turns.lost, *(key for key, planned in free.items() if not planned)),
    )


def _tell(node: Node, turns: Turns) -> None:
    """Update the reasons of the deployments that keep waiting, because the free resources change."""
    for row in list(turns.rows.values())[: NUMBERS.queue_told_max]:
        turn = turns.found.get(row.pk)
        if turn is None or not turn.lacks:
            continue
        gaps = annotate_queue_gaps(
            turn.lacks, turn.missing, turns.whom(turn.behind, row.owner, row.team_id), BEHIND
        )
        lines = [line(reason, subject=reason.path, peer=turns.nodes[row.pk].name) for reason in gaps]
        text = queued_for(lines)
        # Other reasons of a node still count.
        lines += [reason for reason in row.reasons if not reason["check"].startswith(SHORTAGES)]
        if row.reason != text:
            waiting(node).filter(pk=row.pk).update(reason=text, reasons=lines)
            publish_live_update(f"deployment.{row.pk}")


@dataclass(frozen=True, slots=True)
class Position:
    """The place of a deployment in the queue, the length of the queue, and why it has this place."""

    number: int
    of: int
    why: str = ARRIVAL


def standing(rows: Iterable[Deployment]) -> dict[str, Position]:
    """Return the place of each queued deployment of `rows`, with a fixed number of queries for each node."""
    queued = {row.pk: row for row in rows if row.queued_at is not None and row.status == states.PREPARING}
    found: dict[str, Position] = {}
    for node_id in {row.orchestrator_id for row in queued.values()}:
        order = order_of(node_id)
        for place, key in enumerate(order.keys, 1):
            if row := queued.get(key):
                why = order.whys.get(key_of(row.team_id, row.owner_id), ARRIVAL)
                found[key] = Position(place, len(order.keys), why)
    return {key: found[key] for key in queued if key in found}


def places(rows: Iterable[Deployment]) -> dict[str, tuple[int, int]]:
    """Return the place in the queue and its length for each queued deployment of `rows`."""
    return {key: (place.number, place.of) for key, place in standing(rows).items()}
