"""The choice among the bids of a round: the cost of each bid, the winners, and the reasons."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from decimal import Decimal

from django.db.models import F, Window
from django.db.models.functions import RowNumber

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Reason
from deployments.lifecycle.version.selectors import ensemble_now
from deployments.models import Bid, BidRequest, Part
from deployments.placement.bids.rules.request import needed_by_node, price_of
from deployments.placement.bids.rules.signed import Terms
from deployments.placement.bids.services.bid_terms import GPU_NODES, PORTS, in_units, port_units
from deployments.placement.bids.services.shortlist import first_nodes
from deployments.placement.consent.rules import Offered
from deployments.placement.graph.rules import LinkMeasure
from deployments.placement.graph.selectors import providers_graph
from deployments.placement.matching import (
    WEIGHTS,
    Link,
    Links,
    NodeDemand,
    NodeTraits,
    Offer,
    Placement,
    Problem,
    conflicts,
    cost_of,
    place,
)
from deployments.placement.matching import explain as explained
from deployments.rules.reasons import Line, line
from deployments.rules.states import Desired
from deployments.spec.ensemble.copies import nodes_apart
from deployments.spec.ensemble.model import EdgeSpec, Ensemble
from deployments.storage.dataset.selectors import Travel
from node.capability.rules.comparator import JobRequirements, NodeComparison, compare_job_with_node
from node.capability.rules.location import COORDINATES_KM, Coordinates
from node.capability.rules.money import Money, parse_money_or_none
from node.capability.rules.preferences import PREFER
from node.capability.services import find_node_coordinates
from node.machine.rules.resources import Resources
from node.models import Node, Peer

Verdict = Bid.Verdict
# The number of a site's last parts that count for how often it keeps its bids.
PROMISES = 50
# After so many kept bids, a site counts as half known.
KNOWN_HALF = 5


@dataclass(frozen=True, slots=True)
class Promises:
    """The fraction of its bids that a site kept, None before the first; and how well it is known, 0 to 1."""

    kept: float | None
    known: float


OWN = Promises(1.0, 1.0)
SAME_SITE = Reason("standby", "its site has the primary or another standby", "redundancy")


@dataclass(frozen=True, slots=True)
class Decided:
    """The result of a round: the node and the bid chosen for each ensemble node, and the reasons if some have none."""

    placement: Placement
    providers: Mapping[str, Node]
    winners: Mapping[str, Bid]
    reasons: list[Line]


@dataclass(frozen=True, slots=True)
class Priced:
    """A bid of any site, or of a plan, in the form that the placement needs."""

    ensemble_node: str
    node: Node
    terms: Terms = Terms()


def round_decide(
    request: BidRequest, ensemble: Ensemble, now: datetime, answers: Sequence[Bid] = ()
) -> Decided:
    """Choose among the round's bids, and store for each its verdict, its cost and the reason.

    `answers` are all answers of a round that has just been opened and closed. They are not stored yet.
    """
    offered = [row for row in answers if row.verdict == Verdict.OFFERED]
    if not answers:
        offered = offered_in(request, now)
    names, standing, priced, problem = _problem(request, ensemble, _other_sites_first(request, offered))
    placement = matched(problem)
    offers = {(offer.ensemble_node, offer.provider): offer for offer in problem.offers}
    whys = {(why.offer.ensemble_node, why.offer.provider): why for why in explained(problem, placement)}
    for row in offered:
        key = (row.ensemble_node, str(row.node_id))
        if key not in offers:
            row.verdict, row.why = Verdict.LOST, SAME_SITE.document()
            continue
        row.cost, row.terms = offers[key].cost, dict(offers[key].terms)
        if (why := whys.get(key)) is not None:
            row.verdict = Verdict.WON if why.won else Verdict.LOST
            row.why = why.reason.document()
    _named(offered)
    if answers:
        Bid.objects.bulk_create(answers)
    else:
        Bid.objects.bulk_update(offered, ["cost", "terms", "verdict", "why"])
    nodes = {str(row.node_id): row.node for row in offered}
    missing = tuple(name for name in placement.missing if name not in standing)
    placement = replace(placement, missing=missing or placement.missing)
    placement, reasons = explain_conflict(problem, placement, [item.terms.beside for item in priced])
    return Decided(
        placement,
        {name: nodes[key] for name, key in placement.providers.items() if name in names and key in nodes},
        {row.ensemble_node: row for row in offered if row.verdict == Verdict.WON},
        reasons,
    )


def _other_sites_first(request: BidRequest, offered: list[Bid]) -> list[Bid]:
    """Return the bids that count. A standby avoids the providers of its ensemble node: a site is lost as a whole."""
    if not request.standby or request.deployment is None:
        return offered
    placed = request.deployment.instances.filter(ensemble_node=request.standby).exclude(
        desired=Desired.RETIRE
    )
    sites = set(placed.values_list("node__site", flat=True)) - {""}
    return [row for row in offered if row.node.site not in sites] or offered


def offered_in(request: BidRequest, now: datetime) -> list[Bid]:
    """Return the bids of a round that have not expired."""
    rows = request.bids.filter(verdict=Verdict.OFFERED).select_related("node__identity").order_by("pk")
    return [row for row in rows if row.valid_until is None or row.valid_until > now]


def priced_of(offered: Iterable[Bid]) -> list[Priced]:
    """Return stored bids in the form that the placement needs."""
    return [Priced(row.ensemble_node, row.node, Terms.parse(row.bid.get("Terms") or {})) for row in offered]


def _problem(
    request: BidRequest, ensemble: Ensemble, offered: Iterable[Bid]
) -> tuple[list[str], dict[str, Node], list[Priced], Problem]:
    """Return the requested ensemble nodes, those already placed, all bids with their terms, and the problem."""
    names = [item["V1"]["NodeID"] for item in request.request["Request"]]
    # Placed ensemble nodes are in the problem with their node as the only bid: edges and `spread` concern them too.
    standing = _standing(request, names) if len(names) < len(ensemble.nodes) else {}
    priced = priced_of(offered) + [Priced(*item) for item in standing.items()]
    return names, standing, priced, problem_of(ensemble, names, priced, request.links, standing=standing)


def round_suffices(request: BidRequest, now: datetime) -> bool:
    """Return whether the bids so far suffice for a placement; False if edges have to be measured first."""
    if request.deployment is None:
        return False
    ensemble = ensemble_now(request.deployment)
    if measured_edges(ensemble):
        return False
    return matched(_problem(request, ensemble, offered_in(request, now))[-1]).complete


def matched(problem: Problem) -> Placement:
    """Return the best placement found within `match_time_s`."""
    return place(problem, clock=time.monotonic, until=time.monotonic() + NUMBERS.match_time_s)


def measured_edges(ensemble: Ensemble) -> list[EdgeSpec]:
    """Return the edges that limit latency or bandwidth."""
    return [edge for edge in ensemble.edges if edge.rtt_ms or edge.bw_kbps]


def cheapest_first(ensemble: Ensemble, priced: Sequence[Priced]) -> dict[str, list[Node]]:
    """Return the nodes that bid for each ensemble node, cheapest first."""
    costs = [offer.cost for offer in _costed(ensemble, priced, _peers(priced))]
    found: dict[str, list[Node]] = {}
    for index in sorted(range(len(priced)), key=lambda index: (costs[index], str(priced[index].node.pk))):
        found.setdefault(priced[index].ensemble_node, []).append(priced[index].node)
    return found


def _standing(request: BidRequest, names: Sequence[str]) -> dict[str, Node]:
    """Return the node of each ensemble node that is placed already and not requested in this round."""
    if request.deployment is None:
        return {}
    rows = request.deployment.allocations.exclude(ensemble_node__in=names).exclude(desired=Desired.RETIRE)
    rows = rows.select_related("node__identity")
    return {row.ensemble_node: row.node for row in rows.only("ensemble_node", "node")}


def problem_of(
    ensemble: Ensemble,
    names: Sequence[str],
    priced: Sequence[Priced],
    links: Sequence[LinkMeasure] = (),
    *,
    standing: Iterable[str] = (),
) -> Problem:
    """Return the placement problem for the ensemble nodes `names` and these bids; `links` are the measurements.

    `standing` names ensemble nodes that are placed already. Their node is their only bid and has already subtracted
    their resources from what it states as free. Edges between two of them are left out.
    """
    involved, placed, peers = {*names, *standing}, set(standing), _peers(priced)
    return Problem(
        [NodeDemand(name, _demand(ensemble, name)) for name in names]
        + [NodeDemand(name) for name in standing],
        _costed(ensemble, priced, peers),
        edges=tuple(
            edge
            for edge in ensemble.edges
            if {edge.source, edge.target} <= involved and not {edge.source, edge.target} <= placed
        ),
        links=links_of(priced, peers, links),
        capacity=_capacity(priced),
        spread=ensemble.spread,
        apart=nodes_apart(ensemble),
    )


def _demand(ensemble: Ensemble, name: str) -> dict[str, int]:
    spec = ensemble.nodes[name]
    named = {port.public for port in spec.ports if port.public}
    # A named port also counts as one of the node's free ports.
    units = port_units(named) | {PORTS: len(named) + sum(1 for port in spec.ports if not port.public)}
    found = needed_by_node(spec, ensemble)
    return in_units(found) | units | {GPU_NODES: 1 if found.gpus else 0}


def _capacity(priced: Iterable[Priced]) -> dict[str, dict[str, int]]:
    found: dict[str, dict[str, int]] = {}
    for item in priced:
        if item.terms.free:
            found.setdefault(str(item.node.pk), {}).update(item.terms.free)
    return found


def explain_conflict(
    problem: Problem, placement: Placement, beside: Iterable[Sequence[Mapping[str, object]]]
) -> tuple[Placement, list[Line]]:
    """Return the placement with the ensemble nodes that prevent it as missing, and the reasons for the conflict.

    `beside` holds the bidders' own reasons why an ensemble node does not fit beside others. If capacity is the only
    conflict, these reasons say more than ours, and ours are left out.
    """
    if not placement.complete and not placement.optimal:
        text = f"no set of bids that meets all constraints was found within {NUMBERS.match_time_s:g} s"
        return placement, [line(Reason("together", text, "nodes", hint="request less, or fewer nodes"))]
    if not placement.conflict:
        return placement, []
    reasons = conflicts(problem, clock=time.monotonic, until=time.monotonic() + NUMBERS.match_time_s)
    told = {str(one.get("subject")) for lines in beside for one in lines}
    short = tuple(name for name in placement.missing if name in told)
    if short and {reason.check for reason in reasons} == {"capacity"}:
        return replace(placement, missing=short), []
    return placement, [line(one) for one in reasons]


def _peers(priced: Iterable[Priced]) -> dict[str, Peer]:
    """Return the other sites that made these bids, by DID."""
    sites = {item.node.site for item in priced} - {""}
    if not sites:
        return {}
    return {peer.did: peer for peer in Peer.objects.filter(did__in=sites).only("did", "rtt_ms")}


def _costed(ensemble: Ensemble, priced: Sequence[Priced], peers: Mapping[str, Peer]) -> list[Offer]:
    prices = [price_offered(item) for item in priced]
    currency = _currency(ensemble, prices)
    kept = _kept(peers)
    weights = weights_for(ensemble.weights)
    dearest: dict[str, Decimal] = {}
    amounts = [price.find_amount_in_currency(currency) if price else None for price in prices]
    for item, amount in zip(priced, amounts, strict=True):
        if amount is not None:
            dearest[item.ensemble_node] = max(dearest.get(item.ensemble_node, Decimal(0)), amount)
    offers, travel = [], Travel(ensemble)
    for item, price, amount in zip(priced, prices, amounts, strict=True):
        top = dearest.get(item.ensemble_node, Decimal(0))
        # A price in another currency cannot be compared: it counts as the highest.
        worth = amount if price is None or amount is not None else max(top, Decimal(1))
        peer = peers.get(item.node.site)
        traits = traits_of(item, worth, peer, kept[peer.did] if peer else OWN, travel)
        terms = cost_of(traits, max(top, worth or Decimal(0)), weights)
        offers.append(Offer(item.ensemble_node, str(item.node.pk), round(sum(terms.values()), 6), terms))
    return offers


def weights_for(chosen: Mapping[str, float]) -> dict[str, float]:
    """Return the weights for this site's placements: the ensemble's, the owner's preferences, the default ones."""
    nodes = first_nodes()
    return {**WEIGHTS, **((nodes[0].preferences.get(PREFER) if nodes else None) or {}), **chosen}


def traits_of(
    item: Priced, price: Decimal | None, peer: Peer | None, promises: Promises, travel: Travel
) -> NodeTraits:
    """Return the properties of a bid that the capability comparator uses; `peer` is None for a node of this site."""
    return NodeTraits(
        price=price,
        rtt_ms=peer.rtt_ms if peer else 0.0,
        load=item.terms.load,
        speed=item.terms.speed,
        promises_kept=promises.kept,
        fraction=item.terms.fraction,
        known=promises.known,
        data_lacking=travel.fraction(item.ensemble_node, item.node.pk),
        free=item.terms.free or {},
    )


def comparison(
    priced: Sequence[Priced], needed: Mapping[str, Resources], weights: Mapping[str, float], travel: Travel
) -> list[NodeComparison]:
    """Compare each bid with what its ensemble node needs."""
    peers = _peers(priced)
    kept = _kept(peers)
    prices = [price.amount if (price := price_offered(item)) else None for item in priced]
    dearest = dict.fromkeys(needed, Decimal(0))
    for item, amount in zip(priced, prices, strict=True):
        dearest[item.ensemble_node] = max(dearest[item.ensemble_node], amount or Decimal(0))
    rows = []
    for item, amount in zip(priced, prices, strict=True):
        peer = peers.get(item.node.site)
        traits = traits_of(item, amount, peer, kept[peer.did] if peer else OWN, travel)
        job = JobRequirements(in_units(needed[item.ensemble_node]), dearest[item.ensemble_node])
        rows.append(compare_job_with_node(job, traits, weights))
    return rows


def price_offered(item: Priced) -> Money | None:
    """Return the price of a bid for an hour; None if it names none."""
    return parse_money_or_none(item.terms.price)


def offer_of(item: Priced) -> Offered:
    """Return a bid as a person is asked about it."""
    return Offered(item.ensemble_node, item.node.site, item.node.name, price_offered(item))


def _currency(ensemble: Ensemble, prices: Sequence[Money | None]) -> str:
    """Return the currency for comparing prices: the ensemble's, or else the most frequent one."""
    offered = price_of(ensemble.metadata)
    if offered is not None and offered.currency:
        return offered.currency
    counted = Counter(price.currency for price in prices if price is not None and price.currency)
    return min(counted, key=lambda name: (-counted[name], name)) if counted else ""


def _kept(sites: Collection[str]) -> dict[str, Promises]:
    """Return how each site kept its bids in its last parts."""
    if not sites:
        return {}
    newest = Window(RowNumber(), partition_by=F("site"), order_by=F("pk").desc())
    rows = Part.objects.filter(site__in=list(sites)).annotate(newest=newest).filter(newest__lte=PROMISES)
    found: dict[str, list[bool]] = {did: [] for did in sites}
    for did, problem in rows.values_list("site", "problem"):
        found[did].append(not problem)
    return {
        did: Promises(sum(kept) / len(kept) if kept else None, sum(kept) / (sum(kept) + KNOWN_HALF))
        for did, kept in found.items()
    }


def light_limits(priced: Iterable[Priced]) -> Links:
    """Return the limits that the speed of light sets between providers whose coordinates are known.

    False coordinates gain nothing: they only rule out edges, and every edge that they allow is still measured.
    """
    places: dict[str, Coordinates] = {}
    for item in priced:
        place = item.terms.coordinates or find_node_coordinates(item.node)
        if place:
            places[str(item.node.pk)] = place
    return Links(places=places, blur_km=2 * COORDINATES_KM)


def links_of(priced: Sequence[Priced], peers: Mapping[str, Peer], links: Sequence[LinkMeasure] = ()) -> Links:
    """Return what is known about the connections between providers.

    That is the limit set by the speed of light and the measurements of this round, or else this site's own round trips
    to other sites. A connection whose measurement failed is too slow for every edge. One that was never measured meets
    no edge.
    """
    nodes = {item.node for item in priced}
    graph = providers_graph(nodes, {did: peer.rtt_ms for did, peer in peers.items()}, links)
    measured = {
        pair: Link(math.inf if edge.error else edge.rtt_ms, edge.bw_kbps)
        for pair, edge in graph.edges.items()
    }
    return replace(light_limits(priced), measured=measured, sites={str(node.pk): node.site for node in nodes})


def _named(rows: Sequence[Bid]) -> None:
    """Write the names of nodes into the reasons, which contain only their keys."""
    names = {str(row.node_id): row.node.name for row in rows}
    for row in rows:
        row.why = {key: with_names(str(value), names) for key, value in row.why.items()}


def with_names(text: str, names: Mapping[str, str]) -> str:
    """Return the text with the names of nodes in place of their keys."""
    for key, name in names.items():
        text = text.replace(key, name)
    return text
