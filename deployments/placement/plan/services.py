"""The bids for an ensemble that is not submitted: its placement now, and every reason against it. Stores nothing.

`engine.preview` says what the engine would do with them.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, cast

from django.db import connections
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Team
from capabilities.rules.refusal import Reason, Refusal
from deployments.billing.cost.rules.tariff import storage_words
from deployments.billing.cost.services.budgets import demand_budget
from deployments.billing.cost.services.cover import Providers, demand_contracts
from deployments.given import Given, bound_runtime, read_given
from deployments.lifecycle.rights.rules import feels_rights
from deployments.lifecycle.rights.services import rights_on, tight_warnings
from deployments.models import Deployment
from deployments.placement.bids.rules.request import Requested
from deployments.placement.bids.rules.signed import Answer, Terms, answer_read
from deployments.placement.bids.services import bidding
from deployments.placement.bids.services.alternatives import alternatives
from deployments.placement.bids.services.bid_terms import Bidder, hosts_of
from deployments.placement.bids.services.bidding import offers
from deployments.placement.bids.services.predecessors import outdated_at, predecessors_at
from deployments.placement.bids.services.rounds import (
    OWN_MACHINES,
    REQUEST,
    own_nodes,
    silent_lines,
    sites_to_ask,
)
from deployments.placement.consent.rules import AllowedSites, Machines, Stranger, own_only_line
from deployments.placement.consent.selectors import allowed_sites_for, cannot_leave, strangers_in
from deployments.placement.graph.rules import LinkMeasure
from deployments.placement.matching import Offer, Why, explain
from deployments.placement.plan.answers import PlannedNeed, PlannedPlace, PlanTotals
from deployments.placement.queue.services import queue
from deployments.placement.quota.services import quota_reasons
from deployments.placement.services.choice import (
    Priced,
    cheapest_first,
    comparison,
    explain_conflict,
    light_limits,
    matched,
    offer_of,
    price_offered,
    problem_of,
    weights_for,
    with_names,
)
from deployments.placement.services.edges import links_between
from deployments.remote.rules.offline import resolve_offline_limit_s
from deployments.rules.machines import apart_warnings, can_connect, concluded
from deployments.rules.names import name_of
from deployments.rules.reasons import Line, complete, line
from deployments.services.succession import namesakes
from deployments.spec.ensemble.copies import with_copies
from deployments.spec.ensemble.model import Ensemble, NodeSpec
from deployments.spec.ensemble.problems import Problem
from deployments.spec.formats import answers
from deployments.storage.dataset.selectors import Travel, with_datasets
from deployments.storage.recovery.told import recovery_warnings
from deployments.storage.volume.places import request_of
from deployments.storage.volume.services import volumes_adopted
from node.capability.rules.comparator import NodeComparison
from node.capability.rules.money import HourlyTotal, Money
from node.machine.rules.hardware import UsageDocument
from node.machine.rules.resources import sum_resource_amounts
from node.machine.services.capacity import CapacityChecker
from node.machine.services.ledger import NOBODY_AHEAD, QueueAhead, ledger
from node.models import Node, Peer
from node.pages.rules.formats import format_count, format_time_span
from node.peers.selectors.names import SiteNames
from node.peers.services.remote_nodes import choose_remote_node_name, map_peer_signing_keys
from node.peers.services.sending import build_peer_destination, invoke_peer

# The ensemble id in bid requests for plans. No ensemble has it, so nothing can be committed with the answers.
NOBODY = "plan0000"
# Returns the answer of a site to a bid request, or raises Refusal.
Send = Callable[[Peer, Mapping[str, object]], Any]


def bids_from(peer: Peer, request: Mapping[str, object]) -> Any:
    """Send a bid request to a site, and return its answer."""
    return invoke_peer(
        build_peer_destination(peer), REQUEST, dict(request), timeout_s=NUMBERS.bid_window_s, rounds=2
    ).payload


def previews(
    requested: Requested,
    usage: UsageDocument | None,
    *,
    owner: Identity,
    ahead: QueueAhead,
    own_site: bool = False,
    own_only: str = "",
    send: Send = bids_from,
) -> tuple[list[Priced], list[Line]]:
    """Return the bids of all nodes and sites for a plan, and the reasons of those that refuse.

    With `own_site`, no other site is asked. Nor is one with `own_only`, which then is a reason.
    """
    priced: list[Priced] = []
    reasons: list[Line] = []
    now = timezone.now()
    nodes = own_nodes()
    hosts = hosts_of(nodes, nodes[0]) if nodes else {}
    for number, node in enumerate(nodes):
        measured = usage if number == 0 else None
        first = ahead if number == 0 else ahead.get_for_node(node)
        fitting = CapacityChecker(node, measured, ahead=first, claimant=requested.claimant)
        bidder = Bidder(
            node, NOBODY, 0, now, fitting.compute_spare_capacity(), hosts[node.pk], rights_on(node, owner)
        )
        found = offers(node, requested, measured, owner=owner, fitting=fitting)
        instead = alternatives(node, requested, measured, found, owner=owner, ahead=first)
        for asked in requested.nodes:
            refused = found[asked.name]
            reasons += refused
            if not refused or asked.name in instead.names:
                priced.append(Priced(asked.name, node, bidder.terms(asked, refused, instead.gpu_nodes)))
    if own_site:
        return priced, reasons
    listed, silent = sites_to_ask(requested)
    if own_only:
        return priced, reasons + ([own_only_line(own_only)] if listed or silent else [])
    peers = list(Peer.objects.filter(did__in=listed))
    before = requested.claimant.predecessors.ids
    members = [predecessors_at(owner, before, peer) | outdated_at(requested.outdated, peer) for peer in peers]
    if peers:
        providers = Providers(requested.contracts)
        with ThreadPoolExecutor(min(len(peers), NUMBERS.bid_requests_at_once), "plan") as pool:
            for peer, answers, why in pool.map(
                functools.partial(answers_of, send, requested), peers, members
            ):
                barred = [_barred(providers, requested, peer, one) for one in answers]
                reasons += _taken(
                    peer, [one for one, no in zip(answers, barred, strict=True) if not no], priced
                )
                if fault := max([why, *barred]):
                    silent[peer.did] = fault
    return priced, reasons + silent_lines(silent)


def answers_of(
    send: Send, requested: Requested, peer: Peer, predecessors: Mapping[str, object]
) -> tuple[Peer, list[Answer], str]:
    """Ask a site for bids that bind nobody, in a thread. Return the site with its answers, or with why it has none."""
    # A site finds the instances of a deployment by its id.
    key = requested.claimant.holder.deployment_id or NOBODY
    document = requested.document(key, 0) | {"Plan": True, **predecessors}
    keys = map_peer_signing_keys(peer)
    items = [item for item in document["Request"] if item["V1"].get("Peer", "") in {"", *keys}]
    try:
        answer = send(peer, document | {"Request": items})
        listed = answer.get("Bids") if isinstance(answer, dict) else None
        return peer, [answer_read(item, ensemble_id=key, nonce=0, keys=keys) for item in listed or ()], ""
    except Refusal as refusal:
        return peer, [], refusal.detail
    finally:
        connections.close_all()


def _barred(providers: Providers, requested: Requested, peer: Peer, answer: Answer) -> str:
    pinned = any(one.peer for one in requested.nodes if one.name == answer.ensemble_node)
    if not pinned and any(node.restores for node in requested.nodes if node.name == answer.ensemble_node):
        return OWN_MACHINES
    return "" if answer.reasons else providers.bars_bid(peer.did, answer.terms.contract, pinned=pinned)


def _taken(peer: Peer, answers: list[Answer], priced: list[Priced]) -> list[Line]:
    reasons = []
    for answer in answers:
        node = Node.known.filter(peer_id=answer.peer).first() or Node(
            site=peer.did,
            peer_id=answer.peer,
            name=choose_remote_node_name(peer, answer.peer),
            location=dict(answer.location),
        )
        if not answer.reasons:
            priced.append(Priced(answer.ensemble_node, node, answer.terms))
        subject = {"subject": answer.ensemble_node}
        told = answer.reasons or answer.terms.beside
        reasons += [complete({**subject, **one, "peer": node.name}) for one in told]
    return reasons


def within(allowed: AllowedSites, priced: Sequence[Priced]) -> tuple[list[Priced], list[Line]]:
    """Return the bids that count, and why each of the others does not."""
    names = SiteNames()
    barred = [one for one in priced if not allowed.allows(one.node.site)]
    lines = [allowed.against(offer_of(one), names.name(one.node.site)) for one in barred]
    return [one for one in priced if allowed.allows(one.node.site)], lines


def strangers_for(
    ensemble: Ensemble,
    names: Sequence[str],
    priced: Sequence[Priced],
    standing: Mapping[str, Node],
    allowed: AllowedSites,
) -> list[Stranger]:
    """Return the sites that a person has to accept for these ensemble nodes to fit; none if that would not help."""
    counted = {one.ensemble_node for one in priced if allowed.allows(one.node.site)}
    needed = [one for one in priced if allowed.allows(one.node.site) or one.ensemble_node not in counted]
    # First try to leave on accepted machines what has a bid there.
    for bids in (needed, priced):
        won, against = winners_of(ensemble, names, bids, standing)
        if against is None:
            return strangers_in(map(offer_of, won.values()), allowed)
    return []


def winners_of(
    ensemble: Ensemble, names: Sequence[str], priced: Sequence[Priced], standing: Mapping[str, Node]
) -> tuple[dict[str, Priced], list[Line] | None]:
    """Return the best bid for each of these ensemble nodes, beside the `standing` ones that have their places.

    If the bids do not suffice, also return the conflicts between them.
    """
    priced = [*priced, *(Priced(*item) for item in standing.items())]
    problem = problem_of(ensemble, names, priced, _links(ensemble, priced), standing=standing)
    placement, disputes = explain_conflict(problem, matched(problem), [item.terms.beside for item in priced])
    chosen = (one for one in priced if placement.providers.get(one.ensemble_node) == str(one.node.pk))
    won = {one.ensemble_node: one for one in chosen if one.ensemble_node in names}
    return won, None if placement.complete else disputes


def _links(ensemble: Ensemble, priced: Sequence[Priced]) -> Sequence[LinkMeasure]:
    until = timezone.now() + timedelta(seconds=NUMBERS.bid_window_s)
    return links_between(ensemble, cheapest_first(ensemble, priced), NOBODY, until, light_limits(priced))


@dataclass(frozen=True, slots=True)
class Trial:
    """A bidding round for a deployment that has no row. `lines` say why the `missing` ensemble nodes got no node."""

    deployment: Deployment
    ensemble: Ensemble
    providers: Mapping[str, Node]
    missing: tuple[str, ...]
    lines: list[Line]
    forbidden: str  # why its submission would be refused
    standbys: Mapping[str, Sequence[Priced]]
    bids: Sequence[Priced] = ()  # also those of sites that the owner has not accepted


@dataclass(frozen=True, slots=True)
class Plan:
    """The plan for an ensemble. `would_queue`: it does not fit now, but may fit later.

    `consent` has the sites that would have a place once the owner accepts them. The plan counts on that, unless the
    deployment would rather wait in the queue.
    """

    trial: Trial
    placeable: bool
    would_queue: bool
    ahead: int
    totals: PlanTotals
    placements: list[PlannedPlace] = field(default_factory=list)
    reasons: list[Line] = field(default_factory=list)
    allocations: list[PlannedNeed] = field(default_factory=list)
    price: HourlyTotal = HourlyTotal()
    warnings: list[Problem] = field(default_factory=list)
    consent: list[Stranger] = field(default_factory=list)


def _unpayable(
    owner: Identity, team: Team | None, ensemble: Ensemble, machines: Machines
) -> tuple[Reason, ...]:
    team_id, now = team.pk if team else None, timezone.now()
    try:
        demand_contracts(ensemble.contracts, now)
        demand_budget(owner, team_id, now, is_free=lambda: cannot_leave(owner, machines, team_id, ensemble))
    except Refusal as refusal:
        return refusal.reasons
    return ()


def plan(
    *,
    owner: Identity,
    node: Node,
    ensemble: str | Mapping[str, object] | Given,
    usage: UsageDocument | None = None,
    own_site: bool = False,
    name: str = "",
    replace_same: bool = False,
    queue_wanted: bool = False,
    machines: Machines = Machines.ANY,
    team: Team | None = None,
    send: Send = bids_from,
) -> Plan:
    """Return the plan for an ensemble; raise Refusal only if the ensemble is invalid. `own_site`: see `previews`.

    The plan uses the same code and the same ledger as bids, so a deployment with this `name` gets the same result.
    `replace_same`: it would replace the owner's deployments of that name, whose room then counts as its own.
    """
    given = ensemble if isinstance(ensemble, Given) else read_given(ensemble)
    config = with_datasets(owner, given.parsed.required(), given.name_owners)
    config, _ = bound_runtime(owner, volumes_adopted(owner, config))
    config = with_copies(config)
    called, demand = name_of(config, name), bidding.demand_of(config)
    before = list(namesakes(owner, called).values_list("pk", flat=True)) if replace_same else []
    deployment = Deployment(
        id=NOBODY,
        owner=owner,
        orchestrator=node,
        name=called,
        predecessors=before,
        demand=demand.document(),
        queue_wanted=queue_wanted,
    )
    ahead = queue.ahead_of(node, demand, owner=owner, deployment=deployment)
    requested = request_of(deployment, config)
    alone = own_site or not Peer.objects.exists()
    allowed = (
        AllowedSites() if alone else allowed_sites_for(owner, machines, team.pk if team else None, config)
    )
    bids, lines = previews(
        requested, usage, owner=owner, ahead=ahead, own_site=alone, own_only=allowed.own_only, send=send
    )
    priced, barred = within(allowed, bids)
    problem = problem_of(config, list(config.nodes), priced, _links(config, priced))
    placement = matched(problem)
    consent = (
        strangers_for(config, list(config.nodes), bids, {}, allowed)
        if barred and not placement.complete
        else []
    )
    if consent and not (queue_wanted and queue.can_wait(deployment, config, placement.missing, lines)):
        sites = frozenset(one["site"] for one in consent).union(allowed.accepted or ())
        today, allowed = allowed, replace(allowed, accepted=sites)
        priced, barred = within(allowed, bids)
        problem = problem_of(config, list(config.nodes), priced, _links(config, priced))
        placement = matched(problem)
        won = (one for one in priced if placement.providers.get(one.ensemble_node) == str(one.node.pk))
        consent = strangers_in(map(offer_of, won), today)
    nodes = {str(item.node.pk): item.node for item in priced}
    placement, disputes = explain_conflict(problem, placement, [item.terms.beside for item in priced])
    placed = _Placed(config, nodes, problem.offers, explain(problem, placement), priced)
    refused = quota_reasons(
        owner, demand, succeeds=called, predecessors=before, running_time_s=config.max_runtime_s or None
    )
    refused += _unpayable(owner, team, config, machines)
    missing, lines = placement.missing, barred + disputes + lines
    reasons = [line(item, peer=node.name) for item in refused]
    would_queue = not (placement.complete or refused) and queue.can_wait(deployment, config, missing, lines)
    if not placement.complete:
        # A deployment in the queue is not told to split its ensemble node.
        reasons += lines if queue_wanted and would_queue else concluded(config, missing, lines)
    providers = {name: nodes[key] for name, key in placement.providers.items()}
    view = ledger(node, usage).view()
    standbys = _standbys(
        config, providers if placement.complete else {}, usage, owner, allowed, own_site=alone, send=send
    )
    prices = [placed.price(name, key) for name, key in placement.providers.items()]
    prices += [price_offered(one) for listed in standbys.values() for one in listed]
    connected = can_connect([nodes[key].router_engine for key in {*placement.providers.values()}])
    return Plan(
        trial=Trial(
            deployment,
            config,
            providers,
            missing,
            lines,
            "; ".join(one.message for one in refused),
            standbys,
            bids,
        ),
        placeable=placement.complete and not refused,
        would_queue=would_queue,
        ahead=ahead.total,
        placements=[placed.document(name, key) for name, key in placement.providers.items()],
        reasons=reasons,
        allocations=[
            _need(name, item, config) for name, spec in config.nodes.items() for item in spec.allocations
        ],
        totals={"needed": sum_resource_amounts(demand.parts).view(), **view},
        price=HourlyTotal.from_prices(prices) if placement.complete else HourlyTotal(),
        warnings=apart_warnings(
            (key, nodes[key].name, item)
            for name, key in placement.providers.items()
            for item in config.nodes[name].allocations
            if not connected
        )
        + [
            _short(config.nodes[name], len(found))
            for name, found in standbys.items()
            if len(found) < config.nodes[name].redundancy
        ]
        + _storage_warnings(providers, priced)
        + recovery_warnings(deployment, config)
        + tight_warnings(_tight(config, providers, priced), owner),
        consent=consent,
    )


def _tight(config: Ensemble, providers: Mapping[str, Node], priced: Iterable[Priced]) -> set[Node]:
    """Return the chosen nodes on which containers would get the tight rights."""
    return {
        bid.node
        for bid in priced
        if providers.get(bid.ensemble_node) == bid.node
        and not bid.terms.default_rights
        and any(
            feels_rights(config.allocations[name]) for name in config.nodes[bid.ensemble_node].allocations
        )
    }


def _standbys(
    config: Ensemble,
    providers: Mapping[str, Node],
    usage: UsageDocument | None,
    owner: Identity,
    allowed: AllowedSites,
    *,
    own_site: bool,
    send: Send,
) -> dict[str, list[Priced]]:
    """Return the bids that the standbys of each placed ensemble node would take."""
    found = {}
    for name, primary in providers.items():
        if wanted := config.nodes[name].redundancy:
            requested = Requested.of(config, [name]).for_standby([primary.peer_id])
            alone = own_site or bool(allowed.own_only)
            priced, _ = within(
                allowed,
                previews(requested, usage, owner=owner, ahead=NOBODY_AHEAD, own_site=alone, send=send)[0],
            )
            bids = {one.node.peer_id: one for one in priced}
            nodes = cheapest_first(config, priced).get(name, [])
            nodes.sort(key=lambda one: bool(one.site) and one.site == primary.site)
            found[name] = [bids[one.peer_id] for one in nodes[:wanted]]
    return found


def _storage_warnings(providers: Mapping[str, Node], priced: Sequence[Priced]) -> list[Problem]:
    won = (one for one in priced if one.node.site and providers.get(one.ensemble_node) == one.node)
    said = {storage_words(one.terms.rates, one.node.name): one.ensemble_node for one in won}
    return [Problem(f"nodes.{name}", 0, 0, text) for text, name in said.items() if text]


def _short(spec: NodeSpec, found: int) -> Problem:
    text = f"{spec.name} would have {found} of {format_count(spec.redundancy, 'standby')}, as no further machine bids"
    return Problem(f"nodes.{spec.name}.redundancy", 0, 0, text, "it runs all the same, and keeps asking")


class _Placed:
    """The plan of each ensemble node: where it would run, at what cost and why."""

    def __init__(
        self,
        config: Ensemble,
        nodes: Mapping[str, Node],
        offers: Iterable[Offer],
        whys: Iterable[Why],
        priced: Sequence[Priced],
    ) -> None:
        self._priced, self._weights = priced, weights_for(config.weights)
        self._config, self._nodes = config, nodes
        self._prices = {(item.ensemble_node, str(item.node.pk)): price_offered(item) for item in priced}
        self._terms = {(item.ensemble_node, str(item.node.pk)): item.terms for item in priced}
        self._offers = {(offer.ensemble_node, offer.provider): offer for offer in offers}
        self._whys = {(why.offer.ensemble_node, why.offer.provider): why.reason.document() for why in whys}
        self._named = {key: node.name for key, node in nodes.items()}
        self._sites, self._travel = SiteNames(), Travel(config)

    def price(self, name: str, key: str) -> Money | None:
        """Return the price for an hour of the ensemble node `name` on the node with this key."""
        return self._prices[name, key]

    def document(self, name: str, key: str) -> PlannedPlace:
        """Return the placement of the ensemble node `name` on the node with this key."""
        node, spec, offer = self._nodes[key], self._config.nodes[name], self._offers[name, key]
        why = self._whys.get((name, key), {})
        price = self._prices[name, key]
        return {
            "subject": name,
            "peer": node.name,
            "peer_id": node.peer_id,
            "site": node.site,
            "site_name": self._sites.name(node.site),
            "cost": offer.cost,
            "terms": dict(offer.terms),
            "price": price.document() if price else {},
            "compared": [one.document() for one in self._compared[name, key].lines],
            "why": cast(
                "answers.Reason", {part: with_names(str(text), self._named) for part, text in why.items()}
            ),
            "allocations": list(spec.allocations),
            "datasets": self._travel.sentences(name, node.pk, node.name),
            "conditions": _describe_conditions(node, spec, self._terms[name, key]),
            "resources": bidding.needed_by_node(spec, self._config).view(),
            "ports": {
                "static": [port.public for port in spec.ports if port.public],
                "dynamic": sum(1 for port in spec.ports if not port.public),
            },
        }

    @functools.cached_property
    def _compared(self) -> dict[tuple[str, str], NodeComparison]:
        needed = {
            name: bidding.needed_by_node(spec, self._config) for name, spec in self._config.nodes.items()
        }
        found = comparison(self._priced, needed, self._weights, self._travel)
        return {
            (item.ensemble_node, str(item.node.pk)): row
            for item, row in zip(self._priced, found, strict=True)
        }


def _describe_conditions(node: Node, spec: NodeSpec, terms: Terms) -> list[str]:
    conditions = []
    if node.site and not spec.redeploys:
        limit = format_time_span(resolve_offline_limit_s(terms.offline_limit_s))
        conditions.append(f"{node.name} keeps it running for up to {limit} while your site is offline")
    if node.site and terms.interruptible:
        conditions.append(f"{node.name} is interruptible: guests leave a GPU when its owner uses it")
    return conditions


def _need(name: str, item: str, config: Ensemble) -> PlannedNeed:
    spec = config.allocations[item]
    return {
        "subject": f"{name}.{item}",
        "executor": spec.executor,
        "type": spec.type,
        "needed": bidding.needed(spec.resources).view(),
    }
