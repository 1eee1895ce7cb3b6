"""Carries out the two actions that find a place: a bidding round, and the commit of its winners."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import replace
from datetime import datetime

from django.db import transaction
from django.db.models import QuerySet

from capabilities.rules.refusal import Refusal
from deployments import gate
from deployments.billing.cost.rules.tariff import storage_words
from deployments.billing.cost.services.budgets import USED_UP
from deployments.engine import instances
from deployments.engine.facts import Bidding, Facts, Open, Uncommitted, Unplaced, Waiting, Won
from deployments.engine.plan import AskForBids, Commit, Plan
from deployments.engine.rules import earlier_releases
from deployments.engine.rules.placing import choose_nodes_to_ask, time_is_up
from deployments.engine.subjects import Instance, Machine
from deployments.engine.update import moves
from deployments.lifecycle.allocation.services.kept import TOO_LARGE
from deployments.lifecycle.version.selectors import ensemble_now
from deployments.models import Bid, BidRequest, Deployment
from deployments.placement.bids.rules.request import CHECKPOINT, OutdatedThere, Requested, needed
from deployments.placement.bids.services import bidding, rounds
from deployments.placement.bids.services.predecessors import Change, beside_own, replaced_by
from deployments.placement.queue.services import queue
from deployments.placement.services.choice import offer_of, priced_of, round_decide
from deployments.placement.services.commit import commit_placement
from deployments.remote.lending.own_work import GuestGpus, find_guest_gpus_in_way
from deployments.remote.lending.services import reclaim_gpus
from deployments.remote.services.parts import parts_open
from deployments.rules.events import EventKind
from deployments.rules.failures import PLACE_LOST
from deployments.rules.machines import concluded
from deployments.rules.reasons import Line, line
from deployments.rules.versions import Wanted, narrowed
from deployments.services.sleep import sleep_end
from deployments.services.timeline import record
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.recovery.told import stranded_tell
from deployments.storage.volume.places import request_of
from node.machine.rules.hardware import UsageDocument
from node.machine.rules.resources import Resources, sum_resource_amounts
from node.machine.rules.succession import compute_resource_excess
from node.machine.services.ledger import NOBODY_AHEAD, QueueAhead
from node.models import Node, Peer
from node.peers.selectors.names import get_site_name
from node.peers.services.remote_nodes import map_peer_signing_keys
from node.wake import NETWORK_QUEUE, enqueue_on_commit, format_node_queue

PREPARE_NETWORK = "workers.tasks.execute.prepare"


def machine_of(node: Node) -> Machine:
    """Return a node that bids as the engine sees it."""
    return Machine(id=node.pk, name=node.name, site=node.site)


def won_by(providers: Mapping[str, Node]) -> Won:
    """Return the end of a round in which each ensemble node got its node."""
    return Won({name: machine_of(one) for name, one in providers.items()})


def pinned(ensemble: Ensemble, names: Sequence[str], homes: Mapping[str, Machine]) -> Ensemble:
    """Return the ensemble for the bids for these allocations, whose ensemble nodes may have their machines."""
    nodes = Node.known.in_bulk([one.id for one in homes.values()])
    return narrowed(ensemble, names, {name: nodes[one.id].peer_id for name, one in homes.items()})


def change_in(facts: Facts) -> Change:
    """Return which instances give way to new ones. What an update holds back stays."""
    going = (
        one.key
        for one in facts.primaries.live
        if one.retired or (facts.outdated(one) and one.name not in facts.held_back)
    )
    return Change(frozenset(going), back=facts.update is not None and facts.update.back)


def only_goes_on(facts: Facts) -> bool:
    """Say whether a commit finds machines for what has been admitted, as after a loss or the notice of their owners."""
    if facts.launching:
        return False
    update = facts.update
    if update is None or (update.move and update.move.by_notice):
        return True
    if any(_has_lost_machine(instance) for instance in facts.current.values()):
        return True
    # The quota counted the abandoned version. What a smaller one has freed may be in use by now.
    return (
        update.back
        and compute_resource_excess(_sum_resources(facts.version), _sum_resources(update.other))
        == Resources()
    )


def _has_lost_machine(instance: Instance) -> bool:
    lost = instance.cause in PLACE_LOST or instance.interruption is not None
    return instance.retired and (lost or instance.machine.reclaimed)


def _sum_resources(version: Mapping[str, Wanted]) -> Resources:
    return sum_resource_amounts([needed(wanted.spec.resources) for wanted in version.values()])


def begins_at(facts: Facts, sites: Set[str]) -> bool:
    """Say whether somebody has asked for work that would be new to one of these sites.

    A launch may have waited in the queue. What has lost its machine, or goes back, only goes on.
    """
    update = facts.update
    asked = update is not None and not update.back and not (update.move and update.move.by_notice)
    return facts.launching or (asked and not sites <= {one.site for one in facts.current.values()})


def request_in(facts: Facts, deployment: Deployment, ensemble: Ensemble, nodes: Sequence[str]) -> Requested:
    """Return the bid request for these ensemble nodes, in which what gives way counts as free."""
    requested = request_of(deployment, ensemble, nodes)
    if any(
        instance.node in nodes and _may_leave_checkpoint(facts, instance)
        for instance in facts.current.values()
    ):
        requested = requested.require_feature(CHECKPOINT)
    if not facts.live:
        return requested
    change, there = change_in(facts), dict[str, OutdatedThere]()
    for one in facts.live:
        if one.site and one.key in change.outdated and not facts.whole(one):
            named = there.setdefault(one.site, {"Instances": [], "Back": change.back})
            named["Instances"].append(f"{one.name}~{one.round}")
    here = beside_own(requested, deployment.owner_id, deployment.pk, replaced_by(deployment), change.outdated)
    return replace(here, outdated=there)


def _may_leave_checkpoint(facts: Facts, instance: Instance) -> bool:
    if instance.has_checkpoint or instance.checkpoint_due:
        return True
    # A move finds its target before the eviction. A provider before 0.5 reports none.
    wanted = facts.version.get(instance.name)
    reports_eviction = not instance.site or facts.parts[instance.site].offline_limit_s is not None
    return bool(
        instance.notice and instance.live and reports_eviction and wanted and wanted.resumes_from_results
    )


class Bidder:
    """Asks for the bids of one deployment and commits them, within one transaction."""

    def __init__(
        self, deployment: Deployment, usage: UsageDocument | None = None, *, has_room: bool = False
    ) -> None:
        self._deployment, self._usage, self._has_room = deployment, usage, has_room
        self._winners: Mapping[str, Bid] = {}
        self._reclaim: GuestGpus | None = None  # a preview finds these, too, but must not act on them

    def carry_out(self, plan: Plan, now: datetime) -> Bidding:
        """Return what comes of a plan's bids, if it has any. The rest is applied: deadline and volumes depend on it."""
        if isinstance(plan.placing, AskForBids):
            outcome = self._ask(plan.expected, plan.placing, now)
            if self._reclaim is not None:
                reclaim_gpus(self._reclaim.node, self._reclaim.gpu_keys, now)
                self._reclaim = None
            return outcome
        return self._commit(plan.expected, plan.placing, now) if isinstance(plan.placing, Commit) else None

    def _ask(self, facts: Facts, action: AskForBids, now: datetime) -> Bidding:
        """Begin a round, or go on with the open one, and return how it stands."""
        deployment = self._deployment
        ensemble = ensemble_now(deployment)
        if facts.redundant and (
            facts.move.by_notice if facts.move else not (facts.launching or facts.update)
        ):
            # With standbys, `peer` is only where an ensemble node begins.
            free = {one.node: "" for one in facts.version.values() if one.standbys}
            ensemble = narrowed(ensemble, action.names, free)
        ensemble = pinned(ensemble, action.names, action.machines)
        if facts.move is not None:
            ensemble = moves.routed(ensemble, deployment.updates.get(pk=deployment.update_id or 0))
        answers: list[Bid] = []
        if facts.bidding == Open():
            request = deployment.bid_requests.get(round=deployment.attempt)
        else:
            ahead = self._ahead(ensemble) if facts.launching else NOBODY_AHEAD
            if facts.queued and (known := self._without_round(facts, ensemble, ahead, now)):
                return known
            request, answers = self._open(facts, action, ensemble, ahead, now)
        # If no worker collects the bids of other sites for long, this site's own decide, but only if they suffice.
        if request.closed_at is None and not rounds.round_left_alone(request, now):
            return Waiting()
        decided = round_decide(request, ensemble, now, answers)
        if request.closed_at is None and not decided.placement.complete:
            if rounds.round_old(request, now):
                rounds.round_end(request, now)
            return Waiting()
        if not request.decided:
            rounds.round_end(request, now)
        if not decided.placement.complete:
            lines = decided.reasons + rounds.reasons_of(request)
            late = tuple(map(get_site_name, rounds.late_in(request)))
            return replace(self.unplaced(facts, ensemble, decided.placement.missing, lines, now), late=late)
        self._winners = decided.winners
        return won_by(decided.providers)

    def _commit(self, facts: Facts, action: Commit, now: datetime) -> Uncommitted | None:
        """Commit the winning bids of this site, and ask the other sites to commit theirs."""
        deployment = self._deployment
        ensemble = narrowed(ensemble_now(deployment), action.names, {})
        winners = {name: self._winners[name] for name in action.machines}
        remote = {name: bid for name, bid in winners.items() if bid.node.site}
        offered = priced_of(remote.values())
        try:
            with transaction.atomic():
                # Its owner may have changed their mind, or spent their budget, since the bids came.
                gate.admit(
                    gate.Work.of(deployment),
                    now,
                    predecessors=replaced_by(deployment),
                    offers=[offer_of(bid) for bid in offered],
                    charged=bool(remote) and begins_at(facts, {bid.node.site for bid in remote.values()}),
                    counted=only_goes_on(facts),
                )
                if facts.waking:
                    # Those on other sites follow by the usual rule, in the order of their dependencies.
                    keys = [instance.key for instance in facts.waking if not instance.site]
                    instances.resume(deployment, deployment.instances.filter(pk__in=keys), now)
                    sleep_end([deployment])
                    self._forget(deployment.bid_requests.filter(round=deployment.attempt))
                    return None
                if paused := [facts.returning[name].key for name in action.names if name in facts.returning]:
                    instances.resume_paused(deployment, deployment.instances.filter(pk__in=paused), now)
                    return None
                providers = {name: bid.node for name, bid in winners.items()}
                change, spare = change_in(facts), bool(action.standby)
                rows = commit_placement(
                    deployment,
                    ensemble,
                    providers,
                    self._usage,
                    change=change,
                    spare=spare,
                    terms={bid.ensemble_node: bid.terms for bid in offered},
                )
                parts_open(deployment, remote, rows, now)
                if facts.asleep:
                    sleep_end([deployment])
                for text in {storage_words(bid.terms.rates, bid.node.name) for bid in offered} - {""}:
                    record(deployment, EventKind.NOTICE, text)
        except Refusal as refusal:
            lines = tuple(line(one, peer=deployment.orchestrator.name) for one in refusal.reasons)
            return Uncommitted(
                refusal.detail, lines, final=refusal.code in ("quota_exceeded", USED_UP, TOO_LARGE)
            )
        # Other sites have to commit first, and this node can use that time.
        here = (row for row in rows if remote and row.node_id == deployment.orchestrator_id)
        for executor in {
            row.executor for row in here if not (row.workload.network_mode or row.workload.in_networks)
        }:
            enqueue_on_commit(
                PREPARE_NETWORK, deployment.pk, executor, queue=format_node_queue(deployment.orchestrator_id)
            )
        return None

    def _ahead(self, ensemble: Ensemble) -> QueueAhead:
        deployment = self._deployment
        demand = bidding.demand_of(ensemble)
        return queue.ahead_of(deployment.orchestrator, demand, owner=deployment.owner, deployment=deployment)

    def _without_round(self, facts: Facts, ensemble: Ensemble, ahead: QueueAhead, now: datetime) -> Bidding:
        """Return how a queued deployment stands if a round would tell nothing new; None if it needs one."""
        deployment = self._deployment
        requested = request_of(deployment, ensemble)
        obstacles = bidding.offers(
            deployment.orchestrator, requested, self._usage, owner=deployment.owner, ahead=ahead
        )
        if not any(obstacles.values()):
            return None
        if not queue.asks_others(deployment, requested):
            lines = [one for many in obstacles.values() for one in many]
            return self.unplaced(facts, ensemble, tuple(obstacles), lines, now)
        # It asks again after each pause, and once before it gives up.
        due = time_is_up(facts, now) or queue.ask_due(now, deployment.queued_at, facts.asked_at)
        return None if self._has_room or due or queue.pause_ended(deployment) else Waiting()

    def _open(
        self, facts: Facts, action: AskForBids, ensemble: Ensemble, ahead: QueueAhead, now: datetime
    ) -> tuple[BidRequest, list[Bid]]:
        deployment, nodes = self._deployment, list(facts.nodes_of(action.names))
        if facts.queued or facts.waits_for_machine:
            # Keep only the newest round of a waiting deployment: there may be hundreds.
            self._forget(deployment.bid_requests.all())
        if action.standby:
            return self._open_for_standby(facts, action.standby, ensemble, now)
        if not facts.launching:
            # Ensemble nodes that are pinned to a site that is away must not delay the others.
            peers = Peer.objects.filter(did__in=rounds.refusers(deployment))
            away = {key for peer in peers for key in map_peer_signing_keys(peer)}
            nodes = [name for name in nodes if ensemble.nodes[name].peer not in away] or nodes
            nodes = choose_nodes_to_ask(facts, nodes)
        return self._send(request_in(facts, deployment, ensemble, nodes), now, ahead)

    def _open_for_standby(
        self, facts: Facts, node: str, ensemble: Ensemble, now: datetime
    ) -> tuple[BidRequest, list[Bid]]:
        deployment = self._deployment
        # It may ask for months.
        self._forget(deployment.bid_requests.exclude(standby=""))
        taken = {
            one.machine.id for one in facts.instances if one.node == node and (one.live or not one.retired)
        }
        peers = Node.known.filter(pk__in=taken).values_list("peer_id", flat=True)
        return self._send(Requested.of(ensemble, [node]).for_standby(peers), now, NOBODY_AHEAD, node)

    def _forget(self, requests: QuerySet[BidRequest]) -> None:
        """Delete the rounds that have placed nothing. The bids of the others give the price of what runs."""
        requests.filter(decided=True).exclude(round__in=self._deployment.instances.values("round")).delete()

    def _send(
        self, requested: Requested, now: datetime, ahead: QueueAhead, standby: str = ""
    ) -> tuple[BidRequest, list[Bid]]:
        deployment = self._deployment
        deployment.attempt += 1
        Deployment.objects.filter(pk=deployment.pk).update(attempt=deployment.attempt)
        request, answers = rounds.round_open(deployment, requested, self._usage, now, ahead, standby=standby)
        if request.closed_at is None:
            enqueue_on_commit(rounds.COLLECT, request.pk, queue=NETWORK_QUEUE)
        return request, answers

    def unplaced(
        self, facts: Facts, ensemble: Ensemble, nodes: tuple[str, ...], lines: list[Line], now: datetime
    ) -> Unplaced:
        """Return how it stands when these ensemble nodes have no bid, for the reasons `lines`."""
        deployment = self._deployment
        self._reclaim = find_guest_gpus_in_way(deployment, ensemble, nodes)
        eviction_s = self._reclaim.eviction_s if self._reclaim else 0.0
        if not facts.launching:
            stranded_tell(deployment, ensemble, nodes, now)
            return Unplaced(nodes, tuple(lines), eviction_s=eviction_s)
        outage = queue.executors_awaited(ensemble, nodes, lines, now)
        would_wait = facts.queue_wanted or facts.queued or earlier_releases.lends_no_room(facts)
        may_wait = would_wait and queue.can_wait(deployment, ensemble, nodes, lines)
        if time_is_up(facts, now) or not (outage or may_wait or eviction_s):
            lines = concluded(ensemble, nodes, lines)
        elsewhere = self._elsewhere(facts, nodes)
        return Unplaced(nodes, tuple(lines), may_wait, outage, elsewhere=elsewhere, eviction_s=eviction_s)

    def _elsewhere(self, facts: Facts, nodes: tuple[str, ...]) -> tuple[str, ...]:
        """Return those of these ensemble nodes that wake, may leave, and would get a bid from another node here."""
        homes = {one.node: one.machine.id for one in facts.waking if one.fenced and one.node in nodes}
        if not homes:
            return ()
        deployment, ensemble = self._deployment, ensemble_now(self._deployment)
        requested, demand = request_of(deployment, ensemble, list(homes)), bidding.demand_of(ensemble)
        found = set[str]()
        for node in (one for one in rounds.own_nodes() if not (one.lost_at or one.left_at)):
            ahead = queue.ahead_of(node, demand, owner=deployment.owner, deployment=deployment)
            obstacles = bidding.offers(node, requested, None, owner=deployment.owner, ahead=ahead)
            found |= {name for name, lines in obstacles.items() if not lines and homes[name] != node.pk}
        return tuple(sorted(found))
