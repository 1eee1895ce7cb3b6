"""Explanations with numbers: why a bid won or lost, and why no set of bids meets all constraints."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from capabilities.rules.refusal import Reason
from deployments.placement.matching.model import Offer, Placement, Problem
from deployments.placement.matching.search import NEVER, place
from deployments.spec.ensemble.model import EdgeSpec
from node.pages.rules.formats import format_core_number, format_count, format_gib

# To find the constraints that prevent a placement, the search is repeated without each of them, up to this number.
RELAXED_MAX = 32
RELAXED_STEPS = 20_000
WORDS: Mapping[str, tuple[str, Callable[[int], str]]] = {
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
class Why:
    """Whether a bid won, and the reason with its numbers."""

    offer: Offer
    won: bool
    reason: Reason


def explain(problem: Problem, placement: Placement) -> list[Why]:
    """Return for each bid why it won or lost, given the rest of the placement."""
    if not placement.complete:
        return []
    costs = {(offer.ensemble_node, offer.provider): offer for offer in reversed(problem.offers)}
    rivals: dict[str, int] = {}
    for offer in problem.offers:
        rivals[offer.ensemble_node] = rivals.get(offer.ensemble_node, 0) + 1
    found = []
    for offer in problem.offers:
        who = placement.providers.get(offer.ensemble_node)
        if who is None:
            continue
        best = costs[offer.ensemble_node, who]
        if offer.provider == who:
            found.append(Why(offer, True, _won(offer, placement, rivals[offer.ensemble_node])))
        else:
            found.append(Why(offer, False, _blocked(problem, placement, offer) or _dearer(offer, best)))
    return found


def conflicts(
    problem: Problem, *, clock: Callable[[], float] | None = None, until: float = NEVER
) -> list[Reason]:
    """Return the constraints that prevent a placement although every node has bids.

    Without any one of them, a placement would be possible. If there is no such constraint, one reason says so. The
    search ends early at the time `until` of `clock`.
    """

    def possible(**without: Any) -> bool:
        if clock is not None and clock() > until:
            return False
        relaxed = replace(problem, **without)
        return place(relaxed, exact_steps=RELAXED_STEPS, clock=clock, until=until).complete

    found = []
    for edge in problem.edges[:RELAXED_MAX]:
        rest = tuple(other for other in problem.edges if other is not edge)
        if possible(edges=rest):
            found.append(
                Reason(
                    "edge",
                    f"no two bids for {edge.source} and {edge.target} meet their edge and the other constraints",
                    f"edges.{edge.source}-{edge.target}",
                    needed=_asked(edge),
                    hint="relax this edge, or invite peers that are nearer to each other",
                )
            )
    if problem.spread and possible(spread=False):
        found.append(
            Reason(
                "spread",
                "too few providers bid to put every node on a different one",
                "spread",
                needed=f"{len(problem.nodes)} providers",
                available=str(len({offer.provider for offer in problem.offers})),
                hint="leave out spread, add a machine, or join another site",
            )
        )
    if problem.capacity and possible(capacity={}):
        free = _together(list(problem.capacity.values()))
        found.append(
            Reason(
                "capacity",
                "the providers that bid have too little for all nodes together",
                "nodes",
                needed=_together([node.demand for node in problem.nodes]),
                available=f"{free}, on {format_count(len(problem.capacity), 'provider')}",
                hint="each node fits somewhere, but not all at once: request less, or add a machine",
            )
        )
    if not found:
        found.append(
            Reason(
                "together",
                "every node has bids, but no set of them meets all edges, capacities and the spread at once",
                "nodes",
                hint="leave out one or more of these constraints",
            )
        )
    return found


def _asked(edge: EdgeSpec) -> str:
    parts = [f"at most {edge.rtt_ms:g} ms"] if edge.rtt_ms else []
    parts += [f"at least {edge.bw_kbps:g} kbit/s"] if edge.bw_kbps else []
    return " and ".join(parts)


def _won(offer: Offer, placement: Placement, rivals: int) -> Reason:
    if rivals == 1:
        return Reason("won", "the only bid for this node", available=f"{offer.cost:.3f}")
    text = "the placement with the least cost" if placement.optimal else "the least cost that was found"
    return Reason("won", f"{text} among {rivals} bids for this node", available=f"{offer.cost:.3f}")


def _dearer(offer: Offer, best: Offer) -> Reason:
    gaps = {
        name: offer.terms.get(name, 0.0) - best.terms.get(name, 0.0) for name in {*offer.terms, *best.terms}
    }
    told = [f"{name} {gap:+.3f}" for name, gap in sorted(gaps.items(), key=_size) if abs(gap) >= 0.0005]
    message = (
        f"{best.provider} costs less"
        if offer.cost > best.cost
        else f"{best.provider} fits better with the other nodes"
    )
    return Reason(
        "cost",
        message + (f": {', '.join(told)}" if told else ""),
        needed=f"at most {best.cost:.3f}",
        available=f"{offer.cost:.3f}",
    )


def _size(item: tuple[str, float]) -> tuple[float, str]:
    return (-abs(item[1]), item[0])


def _blocked(problem: Problem, placement: Placement, offer: Offer) -> Reason | None:
    """Return the constraint that this bid would break, given the rest of the placement; None if it breaks none."""
    others = {node: who for node, who in placement.providers.items() if node != offer.ensemble_node}
    there = sorted(node for node, who in others.items() if who == offer.provider)
    if problem.spread and there:
        return Reason(
            "spread", f"it already has {there[0]}, and spread allows one node for each provider", "spread"
        )
    if twins := [
        one for group in problem.apart if offer.ensemble_node in group for one in group if one in there
    ]:
        return Reason("spread", f"it already has {twins[0]}, a copy of the same service", "spread")
    return _too_much(problem, offer, there) or _too_far(problem, offer, others)


def _too_much(problem: Problem, offer: Offer, there: list[str]) -> Reason | None:
    capacity = problem.capacity.get(offer.provider)
    if capacity is None:
        return None
    demands: dict[str, Mapping[str, int]] = {node.name: node.demand for node in problem.nodes}
    for unit, free in sorted(capacity.items()):
        total = sum(demands.get(node, {}).get(unit, 0) for node in (*there, offer.ensemble_node))
        if total > free:
            name, needed = _amount(unit, total)
            if unit.startswith("port ") and there:
                text = f"it already has {', '.join(there)}, which uses {unit}"
                return Reason("capacity", text, needed=unit, available="one node with this port")
            return Reason(
                "capacity",
                f"it already has {', '.join(there)}, which leaves too little {name}"
                if there
                else f"it has too little {name} for this node alone",
                needed=needed,
                available=_amount(unit, free)[1],
            )
    return None


def _together(amounts: Sequence[Mapping[str, int]]) -> str:
    units = sorted(unit for unit in set[str]().union(*amounts) if unit in WORDS)
    sums = [_amount(unit, sum(amount.get(unit, 0) for amount in amounts)) for unit in units]
    return ", ".join(f"{text} of {name}" for name, text in sums)


def _amount(unit: str, count: int) -> tuple[str, str]:
    """Return the name of a unit and an amount of it, as people write them."""
    if unit in WORDS:
        name, told = WORDS[unit]
        return name, told(count)
    return unit, f"{count} {unit}"


def _too_far(problem: Problem, offer: Offer, others: Mapping[str, str]) -> Reason | None:
    for edge in problem.edges:
        ends = (edge.source, edge.target)
        if offer.ensemble_node not in ends:
            continue
        other = ends[1] if ends[0] == offer.ensemble_node else ends[0]
        peer = others.get(other)
        if peer is None or problem.links.keeps(offer.provider, peer, edge.rtt_ms, edge.bw_kbps):
            continue
        link = problem.links.between(offer.provider, peer)
        seen = []
        if problem.links.possible(offer.provider, peer, edge.rtt_ms):
            if link.rtt_ms is not None:
                seen = ["no connection" if link.rtt_ms == math.inf else f"{link.rtt_ms:g} ms"]
            seen += [] if link.bw_kbps is None else [f"{link.bw_kbps:g} kbit/s"]
        least = problem.links.least_rtt_ms(offer.provider, peer)
        bound = f"light takes {least:.1f} ms there and back" if least else "the connection was not measured"
        return Reason(
            "edge",
            f"too far from {peer}, which has {other}",
            f"edges.{edge.source}-{edge.target}",
            needed=_asked(edge),
            available=" and ".join(seen) or bound,
        )
    return None
