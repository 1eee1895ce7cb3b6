"""The choice among the bids of a round: the cost of each bid, the winners, and the reasons."""

import math
import time
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from decimal import Decimal

from django.db.models import F, Q, Window
from django.db.models.functions import RowNumber

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Reason
from deployments.bids.rules.request import parse_offered_price, sum_node_resources
from deployments.bids.rules.signed import BidTerms
from deployments.bids.services.bid_terms import GPU_NODES, PORTS, to_bid_units, to_port_units
from deployments.bids.services.shortlist import list_oldest_nodes
from deployments.datasets.selectors import DatasetLocality
from deployments.ensemble.job_defaults import RUN_FOLDER
from deployments.ensemble.model import EdgeSpec, Ensemble
from deployments.ensemble.replica_expansion import list_spread_node_groups
from deployments.graph.selectors import build_providers_graph
from deployments.models import Bid, BidRequest, Part
from deployments.placement.matching import (
    WEIGHTS,
    CostedOffer,
    Link,
    Links,
    NodeDemand,
    Placement,
    PlacementProblem,
    Traits,
    compute_cost_terms,
    explain_bids,
    list_conflicting_constraints,
    solve_placement,
)
from deployments.rules.consent import RemoteOffer
from deployments.rules.failures import PLACE_LOST
from deployments.rules.links import LinkMeasure
from deployments.rules.reasons import ReasonLine, build_reason_line
from deployments.rules.states import Desired
from deployments.versions.selectors import load_scaled_ensemble
from node.machines.rules.resources import Resources
from node.models import Node, Peer
from node.profile.rules.comparator import JobRequirements, NodeComparison, compare_job_with_node
from node.profile.rules.location import COORDINATES_KM, Coordinates
from node.profile.rules.money import Money, parse_money_or_none
from node.profile.rules.preferences import PREFER
from node.profile.services import find_node_coordinates

Verdict = Bid.Verdict
# The number of a site's last parts that count for how often it keeps its bids.
RELIABILITY_WINDOW = 50
# After so many kept bids, a site counts as half known.
KNOWN_HALF = 5


@dataclass(frozen=True, slots=True)
class SiteReliability:
    """The fraction of its bids that a site kept, None before the first; and how well it is known, 0 to 1."""

    kept: float | None
    known: float


OWN = SiteReliability(1.0, 1.0)
SAME_SITE = Reason("standby", "its site has the primary or another standby", "redundancy")
RESULTS_ELSEWHERE = Reason(
    "results", "another machine has the results with which the job continues", "results"
)


@dataclass(frozen=True, slots=True)
class RoundDecision:
    """The result of a round: the node and the bid chosen for each ensemble node, and the reasons if some have none."""

    placement: Placement
    providers: Mapping[str, Node]
    winners: Mapping[str, Bid]
    reasons: list[ReasonLine]


@dataclass(frozen=True, slots=True)
class PricedBid:
    """A bid of any site, or of a plan, in the form that the placement needs."""

    ensemble_node: str
    node: Node
    terms: BidTerms = BidTerms()


def decide_round(
    request: BidRequest, ensemble: Ensemble, now: datetime, answers: Sequence[Bid] = ()
) -> RoundDecision:
    """Choose among the round's bids, and store for each its verdict, its cost and the reason.

    `answers` are all answers of a round that has just been opened and closed. They are not stored yet.
    """
    offered = [row for row in answers if row.verdict == Verdict.OFFERED]
    if not answers:
        offered = list_valid_bids(request, now)
    eligible = _prefer_other_sites(request, offered)
    preferred = _prefer_machines_with_results(request, eligible)
    names, placed_nodes, priced, problem = _build_round_problem(request, ensemble, preferred)
    placement = solve_within_time_limit(problem)
    if not placement.is_complete and len(preferred) < len(eligible):
        names, placed_nodes, priced, problem = _build_round_problem(request, ensemble, eligible)
        placement = solve_within_time_limit(problem)
    offers = {(offer.ensemble_node, offer.provider): offer for offer in problem.offers}
    explanations = {
        (explanation.offer.ensemble_node, explanation.offer.provider): explanation
        for explanation in explain_bids(problem, placement)
    }
    for row in offered:
        key = (row.ensemble_node, str(row.node_id))
        if key not in offers:
            row.verdict, row.why = (
                Verdict.LOST,
                (RESULTS_ELSEWHERE if row in eligible else SAME_SITE).document(),
            )
            continue
        row.cost, row.terms = offers[key].cost, dict(offers[key].terms)
        if (explanation := explanations.get(key)) is not None:
            row.verdict = Verdict.WON if explanation.won else Verdict.LOST
            row.why = explanation.reason.document()
    _insert_node_names(offered)
    if answers:
        Bid.objects.bulk_create(answers)
    else:
        Bid.objects.bulk_update(offered, ["cost", "terms", "verdict", "why"])
    nodes = {str(row.node_id): row.node for row in offered}
    missing = tuple(name for name in placement.missing if name not in placed_nodes)
    placement = replace(placement, missing=missing or placement.missing)
    placement, reasons = explain_conflict(problem, placement, [item.terms.beside for item in priced])
    return RoundDecision(
        placement,
        {name: nodes[key] for name, key in placement.providers.items() if name in names and key in nodes},
        {row.ensemble_node: row for row in offered if row.verdict == Verdict.WON},
        reasons,
    )


def _prefer_other_sites(request: BidRequest, offered: list[Bid]) -> list[Bid]:
    """Return the bids that count. A standby avoids the providers of its ensemble node: a site is lost as a whole."""
    if not request.standby or request.deployment is None:
        return offered
    placed = request.deployment.instances.filter(ensemble_node=request.standby).exclude(
        desired=Desired.RETIRE
    )
    sites = set(placed.values_list("node__site", flat=True)) - {""}
    return [row for row in offered if row.node.site not in sites] or offered


def _prefer_machines_with_results(request: BidRequest, offered: list[Bid]) -> list[Bid]:
    """Return the bids that count first. A job that stays on its machine needs no transfer of its results."""
    machines = _map_machines_with_results(request)
    staying = {row.ensemble_node for row in offered if machines.get(row.ensemble_node) == row.node_id}
    return [
        row
        for row in offered
        if row.ensemble_node not in staying or machines[row.ensemble_node] == row.node_id
    ]


def _map_machines_with_results(request: BidRequest) -> dict[str, object]:
    """Return the key of the machine of each ensemble node whose job is to continue, unless it was driven from there."""
    if request.round <= 1 or request.standby or request.deployment is None:
        return {}
    jobs = request.deployment.allocations.filter(desired=Desired.RETIRE, interruption=None).exclude(
        resume=None
    )
    continuing = jobs.filter(Q(results_since=None) | Q(results_since__lte=F("attempt")), attempt__gt=0)
    return dict(continuing.exclude(reason__in=PLACE_LOST).values_list("ensemble_node", "node"))


def list_valid_bids(request: BidRequest, now: datetime) -> list[Bid]:
    """Return the bids of a round that have not expired."""
    rows = request.bids.filter(verdict=Verdict.OFFERED).select_related("node__identity").order_by("pk")
    return [row for row in rows if row.valid_until is None or row.valid_until > now]


def to_priced_bids(offered: Iterable[Bid]) -> list[PricedBid]:
    """Return stored bids in the form that the placement needs."""
    return [
        PricedBid(row.ensemble_node, row.node, BidTerms.parse(row.bid.get("Terms") or {})) for row in offered
    ]


def _build_round_problem(
    request: BidRequest, ensemble: Ensemble, offered: Iterable[Bid]
) -> tuple[list[str], dict[str, Node], list[PricedBid], PlacementProblem]:
    """Return the requested ensemble nodes, those already placed, all bids with their terms, and the problem."""
    names = [item["V1"]["NodeID"] for item in request.request["Request"]]
    # Placed ensemble nodes are in the problem with their node as the only bid: edges and `spread` concern them too.
    placed_nodes = _load_placed_nodes(request, names) if len(names) < len(ensemble.nodes) else {}
    priced = to_priced_bids(offered) + [PricedBid(*item) for item in placed_nodes.items()]
    owner = request.deployment.owner if request.deployment and RUN_FOLDER in ensemble.metadata else None
    return (
        names,
        placed_nodes,
        priced,
        build_placement_problem(
            ensemble, names, priced, request.links, placed_nodes=placed_nodes, owner=owner
        ),
    )


def has_sufficient_bids(request: BidRequest, now: datetime) -> bool:
    """Return whether the bids so far suffice for a placement; False if edges or a job's machine are awaited."""
    if request.deployment is None:
        return False
    ensemble = load_scaled_ensemble(request.deployment)
    if list_constrained_edges(ensemble):
        return False
    offered = list_valid_bids(request, now)
    if not set(_map_machines_with_results(request).values()) <= {row.node_id for row in offered}:
        return False
    return solve_within_time_limit(_build_round_problem(request, ensemble, offered)[-1]).is_complete


def solve_within_time_limit(problem: PlacementProblem) -> Placement:
    """Return the best placement found within `match_time_s`."""
    return solve_placement(problem, clock=time.monotonic, until=time.monotonic() + NUMBERS.match_time_s)


def list_constrained_edges(ensemble: Ensemble) -> list[EdgeSpec]:
    """Return the edges that limit latency or bandwidth."""
    return [edge for edge in ensemble.edges if edge.rtt_ms or edge.bw_kbps]


def rank_bidders_by_cost(ensemble: Ensemble, priced: Sequence[PricedBid]) -> dict[str, list[Node]]:
    """Return the nodes that bid for each ensemble node, cheapest first."""
    costs = [offer.cost for offer in _compute_offer_costs(ensemble, priced, _load_bidding_peers(priced))]
    bidders: dict[str, list[Node]] = {}
    for index in sorted(range(len(priced)), key=lambda index: (costs[index], str(priced[index].node.pk))):
        bidders.setdefault(priced[index].ensemble_node, []).append(priced[index].node)
    return bidders


def _load_placed_nodes(request: BidRequest, names: Sequence[str]) -> dict[str, Node]:
    """Return the node of each ensemble node that is placed already and not requested in this round."""
    if request.deployment is None:
        return {}
    rows = request.deployment.allocations.exclude(ensemble_node__in=names).exclude(desired=Desired.RETIRE)
    rows = rows.select_related("node__identity")
    return {row.ensemble_node: row.node for row in rows.only("ensemble_node", "node")}


def build_placement_problem(
    ensemble: Ensemble,
    names: Sequence[str],
    priced: Sequence[PricedBid],
    links: Sequence[LinkMeasure] = (),
    *,
    placed_nodes: Iterable[str] = (),
    owner: Identity | None = None,
) -> PlacementProblem:
    """Return the placement problem for the ensemble nodes `names` and these bids; `links` are the measurements.

    `placed_nodes` names ensemble nodes that are placed already. Their node is their only bid and has already subtracted
    their resources from what it states as free. Edges between two of them are left out.
    """
    involved, placed, peers = {*names, *placed_nodes}, set(placed_nodes), _load_bidding_peers(priced)
    return PlacementProblem(
        [NodeDemand(name, _compute_demand_units(ensemble, name)) for name in names]
        + [NodeDemand(name) for name in placed_nodes],
        _compute_offer_costs(ensemble, priced, peers, owner),
        edges=tuple(
            edge
            for edge in ensemble.edges
            if {edge.source, edge.target} <= involved and not {edge.source, edge.target} <= placed
        ),
        links=build_provider_links(priced, peers, links),
        capacity=_collect_capacities(priced),
        spread=ensemble.spread,
        apart=list_spread_node_groups(ensemble),
    )


def _compute_demand_units(ensemble: Ensemble, name: str) -> dict[str, int]:
    spec = ensemble.nodes[name]
    named = {port.public for port in spec.ports if port.public}
    # A named port also counts as one of the node's free ports.
    units = to_port_units(named) | {PORTS: len(named) + sum(1 for port in spec.ports if not port.public)}
    resources = sum_node_resources(spec, ensemble)
    return to_bid_units(resources) | units | {GPU_NODES: 1 if resources.gpus else 0}


def _collect_capacities(priced: Iterable[PricedBid]) -> dict[str, dict[str, int]]:
    capacities: dict[str, dict[str, int]] = {}
    for bid in priced:
        if bid.terms.free:
            capacities.setdefault(str(bid.node.pk), {}).update(bid.terms.free)
    return capacities


def explain_conflict(
    problem: PlacementProblem, placement: Placement, beside: Iterable[Sequence[Mapping[str, object]]]
) -> tuple[Placement, list[ReasonLine]]:
    """Return the placement with the ensemble nodes that prevent it as missing, and the reasons for the conflict.

    `beside` holds the bidders' own reasons why an ensemble node does not fit beside others. If capacity is the only
    conflict, these reasons say more than ours, and ours are left out.
    """
    if not placement.is_complete and not placement.optimal:
        text = f"no set of bids that meets all constraints was found within {NUMBERS.match_time_s:g} s"
        return placement, [
            build_reason_line(Reason("together", text, "nodes", hint="request less, or fewer groups"))
        ]
    if not placement.conflict:
        return placement, []
    reasons = list_conflicting_constraints(
        problem, clock=time.monotonic, until=time.monotonic() + NUMBERS.match_time_s
    )
    reported_nodes = {str(reason.get("subject")) for lines in beside for reason in lines}
    short = tuple(name for name in placement.missing if name in reported_nodes)
    if short and {reason.check for reason in reasons} == {"capacity"}:
        return replace(placement, missing=short), []
    return placement, [build_reason_line(reason) for reason in reasons]


def _load_bidding_peers(priced: Iterable[PricedBid]) -> dict[str, Peer]:
    """Return the other sites that made these bids, by DID."""
    sites = {item.node.site for item in priced} - {""}
    if not sites:
        return {}
    return {peer.did: peer for peer in Peer.objects.filter(did__in=sites).only("did", "rtt_ms")}


def _compute_offer_costs(
    ensemble: Ensemble, priced: Sequence[PricedBid], peers: Mapping[str, Peer], owner: Identity | None = None
) -> list[CostedOffer]:
    prices = [parse_bid_price(bid) for bid in priced]
    currency = _choose_currency(ensemble, prices)
    reliability = _load_site_reliability(peers)
    weights = resolve_site_weights(ensemble.weights)
    highest_prices: dict[str, Decimal] = {}
    amounts = [price.find_amount_in_currency(currency) if price else None for price in prices]
    for bid, amount in zip(priced, amounts, strict=True):
        if amount is not None:
            highest_prices[bid.ensemble_node] = max(highest_prices.get(bid.ensemble_node, Decimal(0)), amount)
    offers, travel = [], DatasetLocality(ensemble, owner)
    for bid, price, amount in zip(priced, prices, amounts, strict=True):
        top = highest_prices.get(bid.ensemble_node, Decimal(0))
        # A price in another currency cannot be compared: it counts as the highest.
        worth = amount if price is None or amount is not None else max(top, Decimal(1))
        peer = peers.get(bid.node.site)
        traits = build_bid_traits(bid, worth, peer, reliability[peer.did] if peer else OWN, travel)
        terms = compute_cost_terms(traits, max(top, worth or Decimal(0)), weights)
        offers.append(CostedOffer(bid.ensemble_node, str(bid.node.pk), round(sum(terms.values()), 6), terms))
    return offers


def resolve_site_weights(chosen: Mapping[str, float]) -> dict[str, float]:
    """Return the weights for this site's placements: the ensemble's, the owner's preferences, the default ones."""
    nodes = list_oldest_nodes()
    return {**WEIGHTS, **((nodes[0].preferences.get(PREFER) if nodes else None) or {}), **chosen}


def build_bid_traits(
    bid: PricedBid,
    price: Decimal | None,
    peer: Peer | None,
    reliability: SiteReliability,
    travel: DatasetLocality,
) -> Traits:
    """Return the properties of a bid that the capability comparator uses; `peer` is None for a node of this site."""
    return Traits(
        price=price,
        rtt_ms=peer.rtt_ms if peer else 0.0,
        load=bid.terms.load,
        speed=bid.terms.speed,
        promises_kept=reliability.kept,
        fraction=bid.terms.fraction,
        known=reliability.known,
        data_lacking=travel.compute_missing_fraction(bid.ensemble_node, bid.node.pk),
        free=bid.terms.free or {},
    )


def compare_bids(
    priced: Sequence[PricedBid],
    needed: Mapping[str, Resources],
    weights: Mapping[str, float],
    travel: DatasetLocality,
) -> list[NodeComparison]:
    """Compare each bid with what its ensemble node needs."""
    peers = _load_bidding_peers(priced)
    reliability = _load_site_reliability(peers)
    prices = [price.amount if (price := parse_bid_price(bid)) else None for bid in priced]
    highest_prices = dict.fromkeys(needed, Decimal(0))
    for bid, amount in zip(priced, prices, strict=True):
        highest_prices[bid.ensemble_node] = max(highest_prices[bid.ensemble_node], amount or Decimal(0))
    rows = []
    for bid, amount in zip(priced, prices, strict=True):
        peer = peers.get(bid.node.site)
        traits = build_bid_traits(bid, amount, peer, reliability[peer.did] if peer else OWN, travel)
        job = JobRequirements(to_bid_units(needed[bid.ensemble_node]), highest_prices[bid.ensemble_node])
        rows.append(compare_job_with_node(job, traits, weights))
    return rows


def parse_bid_price(bid: PricedBid) -> Money | None:
    """Return the price of a bid for an hour; None if it names none."""
    return parse_money_or_none(bid.terms.price)


def to_remote_offer(bid: PricedBid) -> RemoteOffer:
    """Return a bid as a person is asked about it."""
    return RemoteOffer(bid.ensemble_node, bid.node.site, bid.node.name, parse_bid_price(bid))


def _choose_currency(ensemble: Ensemble, prices: Sequence[Money | None]) -> str:
    """Return the currency for comparing prices: the ensemble's, or else the most frequent one."""
    offered = parse_offered_price(ensemble.metadata)
    if offered is not None and offered.currency:
        return offered.currency
    counted = Counter(price.currency for price in prices if price is not None and price.currency)
    return min(counted, key=lambda name: (-counted[name], name)) if counted else ""


def _load_site_reliability(sites: Collection[str]) -> dict[str, SiteReliability]:
    """Return how each site kept its bids in its last parts."""
    if not sites:
        return {}
    newest = Window(RowNumber(), partition_by=F("site"), order_by=F("pk").desc())
    rows = (
        Part.objects.filter(site__in=list(sites))
        .annotate(newest=newest)
        .filter(newest__lte=RELIABILITY_WINDOW)
    )
    outcomes: dict[str, list[bool]] = {did: [] for did in sites}
    for did, problem in rows.values_list("site", "problem"):
        outcomes[did].append(not problem)
    return {
        did: SiteReliability(sum(kept) / len(kept) if kept else None, sum(kept) / (sum(kept) + KNOWN_HALF))
        for did, kept in outcomes.items()
    }


def build_light_speed_limits(priced: Iterable[PricedBid]) -> Links:
    """Return the limits that the speed of light sets between providers whose coordinates are known.

    False coordinates gain nothing: they only rule out edges, and every edge that they allow is still measured.
    """
    places: dict[str, Coordinates] = {}
    for bid in priced:
        place = bid.terms.coordinates or find_node_coordinates(bid.node)
        if place:
            places[str(bid.node.pk)] = place
    return Links(places=places, blur_km=2 * COORDINATES_KM)


def build_provider_links(
    priced: Sequence[PricedBid], peers: Mapping[str, Peer], links: Sequence[LinkMeasure] = ()
) -> Links:
    """Return what is known about the connections between providers.

    That is the limit set by the speed of light and the measurements of this round, or else this site's own round trips
    to other sites. A connection whose measurement failed is too slow for every edge. One that was never measured meets
    no edge.
    """
    nodes = {item.node for item in priced}
    graph = build_providers_graph(nodes, {did: peer.rtt_ms for did, peer in peers.items()}, links)
    measured = {
        pair: Link(math.inf if edge.error else edge.rtt_ms, edge.bw_kbps)
        for pair, edge in graph.edges.items()
    }
    return replace(
        build_light_speed_limits(priced), measured=measured, sites={str(node.pk): node.site for node in nodes}
    )


def _insert_node_names(rows: Sequence[Bid]) -> None:
    """Write the names of nodes into the reasons, which contain only their keys."""
    names = {str(row.node_id): row.node.name for row in rows}
    for row in rows:
        row.why = {key: replace_keys_with_names(str(value), names) for key, value in row.why.items()}


def replace_keys_with_names(text: str, names: Mapping[str, str]) -> str:
    """Return the text with the names of nodes in place of their keys."""
    for key, name in names.items():
        text = text.replace(key, name)
    return text
