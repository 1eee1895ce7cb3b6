"""Explanations with numbers: why a bid won or lost, and why no set of bids meets all constraints."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from capabilities.rules.refusal import Reason
from deployments.ensemble.model import EdgeSpec
from deployments.placement.matching.model import CostedOffer, Placement, PlacementProblem
from deployments.placement.matching.search import NEVER, solve_placement
from deployments.statements.groups import format_group_names
from node.pages.rules.formats import format_core_number, format_count, format_gib

# To find the constraints that prevent a placement, the search is repeated without each of them, up to this number.
RELAXED_MAX = 32
RELAXED_STEPS = 20_000
UNIT_FORMATS: Mapping[str, tuple[str, Callable[[int], str]]] = {
    "cpu_centicores": (
        "CPU",
        lambda amount: f"{format_core_number(amount)} core{'' if amount == 100 else 's'}",
    ),
    "ram_bytes": ("memory", lambda amount: f"{format_gib(amount)} GiB"),
    "disk_bytes": ("disk", lambda amount: f"{format_gib(amount)} GiB"),
    "ports": ("ports", str),
    "gpu nodes": ("its GPUs", lambda number: f"the GPUs of {format_count(number, 'node')}"),
}


@dataclass(frozen=True, slots=True)
class BidExplanation:
    """Whether a bid won, and the reason with its numbers."""

    offer: CostedOffer
    won: bool
    reason: Reason


def explain_bids(problem: PlacementProblem, placement: Placement) -> list[BidExplanation]:
    """Return for each bid why it won or lost, given the rest of the placement."""
    if not placement.is_complete:
        return []
    costs = {(offer.ensemble_node, offer.provider): offer for offer in reversed(problem.offers)}
    rivals: dict[str, int] = {}
    for offer in problem.offers:
        rivals[offer.ensemble_node] = rivals.get(offer.ensemble_node, 0) + 1
    explanations = []
    for offer in problem.offers:
        provider = placement.providers.get(offer.ensemble_node)
        if provider is None:
            continue
        best = costs[offer.ensemble_node, provider]
        if offer.provider == provider:
            explanations.append(
                BidExplanation(offer, True, _explain_win(offer, placement, rivals[offer.ensemble_node]))
            )
        else:
            explanations.append(
                BidExplanation(
                    offer,
                    False,
                    _find_broken_constraint(problem, placement, offer) or _explain_higher_cost(offer, best),
                )
            )
    return explanations


def list_conflicting_constraints(
    problem: PlacementProblem, *, clock: Callable[[], float] | None = None, until: float = NEVER
) -> list[Reason]:
    """Return the constraints that prevent a placement although every node has bids.

    Without any one of them, a placement would be possible. If there is no such constraint, one reason says so. The
    search ends early at the time `until` of `clock`.
    """

    def is_placeable(**overrides: Any) -> bool:
        if clock is not None and clock() > until:
            return False
        relaxed = replace(problem, **overrides)
        return solve_placement(relaxed, exact_steps=RELAXED_STEPS, clock=clock, until=until).is_complete

    reasons = []
    for edge in problem.edges[:RELAXED_MAX]:
        rest = tuple(other for other in problem.edges if other is not edge)
        if is_placeable(edges=rest):
            reasons.append(
                Reason(
                    "edge",
                    f"no two bids for {edge.source} and {edge.target} meet their edge and the other constraints",
                    f"edges.{edge.source}-{edge.target}",
                    needed=_format_edge_limits(edge),
                    hint="relax this edge, or invite peers that are nearer to each other",
                )
            )
    if problem.spread and is_placeable(spread=False):
        reasons.append(
            Reason(
                "spread",
                "too few providers bid to put every group on a different one",
                "spread",
                needed=f"{len(problem.nodes)} providers",
                available=str(len({offer.provider for offer in problem.offers})),
                hint="leave out spread, add a machine, or join another site",
            )
        )
    if problem.capacity and is_placeable(capacity={}):
        free = _format_total(list(problem.capacity.values()))
        reasons.append(
            Reason(
                "capacity",
                "the providers that bid have too little for all groups together",
                "nodes",
                needed=_format_total([node.demand for node in problem.nodes]),
                available=f"{free}, on {format_count(len(problem.capacity), 'provider')}",
                hint="each group fits somewhere, but not all at once: request less, or add a machine",
            )
        )
    if not reasons:
        reasons.append(
            Reason(
                "together",
                "every group has bids, but no set of them meets all edges, capacities and the spread at once",
                "nodes",
                hint="leave out one or more of these constraints",
            )
        )
    return reasons


def _format_edge_limits(edge: EdgeSpec) -> str:
    parts = [f"at most {edge.rtt_ms:g} ms"] if edge.rtt_ms else []
    parts += [f"at least {edge.bw_kbps:g} kbit/s"] if edge.bw_kbps else []
    return " and ".join(parts)


def _explain_win(offer: CostedOffer, placement: Placement, rivals: int) -> Reason:
    if rivals == 1:
        return Reason("won", "the only bid for this group", available=f"{offer.cost:.3f}")
    text = "the placement with the lowest score" if placement.optimal else "the lowest score that was found"
    return Reason("won", f"{text} among {rivals} bids for this group", available=f"{offer.cost:.3f}")


def _explain_higher_cost(offer: CostedOffer, best: CostedOffer) -> Reason:
    gaps = {
        name: offer.terms.get(name, 0.0) - best.terms.get(name, 0.0) for name in {*offer.terms, *best.terms}
    }
    differences = [
        f"{name} {gap:+.3f}" for name, gap in sorted(gaps.items(), key=_gap_sort_key) if abs(gap) >= 0.0005
    ]
    message = (
        f"{best.provider} costs less"
        if offer.cost > best.cost
        else f"{best.provider} fits better with the other groups"
    )
    return Reason(
        "cost",
        message + (f": {', '.join(differences)}" if differences else ""),
        needed=f"at most {best.cost:.3f}",
        available=f"{offer.cost:.3f}",
    )


def _gap_sort_key(item: tuple[str, float]) -> tuple[float, str]:
    return (-abs(item[1]), item[0])


def _find_broken_constraint(
    problem: PlacementProblem, placement: Placement, offer: CostedOffer
) -> Reason | None:
    """Return the constraint that this bid would break, given the rest of the placement; None if it breaks none."""
    others = {node: provider for node, provider in placement.providers.items() if node != offer.ensemble_node}
    colocated = sorted(node for node, provider in others.items() if provider == offer.provider)
    if problem.spread and colocated:
        return Reason(
            "spread",
            f"it already has {format_group_names(colocated[:1])}, and spread allows one group for each provider",
            "spread",
        )
    if replicas := [
        replica
        for group in problem.apart
        if offer.ensemble_node in group
        for replica in group
        if replica in colocated
    ]:
        return Reason("spread", f"it already has {replicas[0]}, a replica of the same service", "spread")
    return _find_capacity_violation(problem, offer, colocated) or _find_edge_violation(problem, offer, others)


def _find_capacity_violation(
    problem: PlacementProblem, offer: CostedOffer, colocated: list[str]
) -> Reason | None:
    capacity = problem.capacity.get(offer.provider)
    if capacity is None:
        return None
    demands: dict[str, Mapping[str, int]] = {node.name: node.demand for node in problem.nodes}
    for unit, free in sorted(capacity.items()):
        total = sum(demands.get(node, {}).get(unit, 0) for node in (*colocated, offer.ensemble_node))
        if total > free:
            name, needed = _format_amount(unit, total)
            if unit.startswith("port ") and colocated:
                text = f"it already has {format_group_names(colocated)}, which uses {unit}"
                return Reason("capacity", text, needed=unit, available="one group with this port")
            return Reason(
                "capacity",
                f"it already has {format_group_names(colocated)}, which leaves too little {name}"
                if colocated
                else f"it has too little {name} for this group alone",
                needed=needed,
                available=_format_amount(unit, free)[1],
            )
    return None


def _format_total(amounts: Sequence[Mapping[str, int]]) -> str:
    units = sorted(unit for unit in set[str]().union(*amounts) if unit in UNIT_FORMATS)
    sums = [_format_amount(unit, sum(amount.get(unit, 0) for amount in amounts)) for unit in units]
    return ", ".join(f"{text} of {name}" for name, text in sums)


def _format_amount(unit: str, count: int) -> tuple[str, str]:
    """Return the name of a unit and an amount of it, as people write them."""
    if unit in UNIT_FORMATS:
        name, formatter = UNIT_FORMATS[unit]
        return name, formatter(count)
    return unit, f"{count} {unit}"


def _find_edge_violation(
    problem: PlacementProblem, offer: CostedOffer, others: Mapping[str, str]
) -> Reason | None:
    for edge in problem.edges:
        ends = (edge.source, edge.target)
        if offer.ensemble_node not in ends:
            continue
        other = ends[1] if ends[0] == offer.ensemble_node else ends[0]
        peer = others.get(other)
        if peer is None or problem.links.satisfies_edge(offer.provider, peer, edge.rtt_ms, edge.bw_kbps):
            continue
        link = problem.links.between(offer.provider, peer)
        measurements = []
        if problem.links.is_rtt_possible(offer.provider, peer, edge.rtt_ms):
            if link.rtt_ms is not None:
                measurements = ["no connection" if link.rtt_ms == math.inf else f"{link.rtt_ms:g} ms"]
            measurements += [] if link.bw_kbps is None else [f"{link.bw_kbps:g} kbit/s"]
        min_rtt_ms = problem.links.compute_min_rtt_ms(offer.provider, peer)
        bound = (
            f"light takes {min_rtt_ms:.1f} ms there and back"
            if min_rtt_ms
            else "the connection was not measured"
        )
        return Reason(
            "edge",
            f"too far from {peer}, which has {other}",
            f"edges.{edge.source}-{edge.target}",
            needed=_format_edge_limits(edge),
            available=" and ".join(measurements) or bound,
        )
    return None
