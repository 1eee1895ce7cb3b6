"""The search for the cheapest placement: branch and bound, then improvements of the best placement found.

A search that ends within `EXACT_STEPS` proves that its placement is the cheapest. If it needs more steps and has found
no placement, it starts again with the nodes first that were hardest to place. Then it removes a few nodes at a time
from the best placement and places them again. The limits count steps (one candidate each), so the result depends only
on the bids and the seed. `until` is a second limit, by the clock, for slow machines.
"""

import math
import random
from collections.abc import Callable, Sequence

from deployments.placement.matching.model import Placement, PlacementProblem
from deployments.placement.matching.state import PartialPlacement

EXACT_STEPS = 15_000
# Up to this number of combinations (six nodes with eight bids each) the search is always exhaustive.
SMALL = 8**6
RESTART_STEPS = 6_000
RESTARTS = 6
PART_STEPS = 1_500
PARTS = 24
PART_NODES = 4
# The number of steps between two looks at the clock.
CLOCK_STEPS = 512
NEVER = float("inf")


class _OutOfStepsError(Exception):
    """This part of the search has used up its steps."""


class _OutOfTimeError(Exception):
    """The search has reached `until`."""


def solve_placement(
    problem: PlacementProblem,
    *,
    seed: int = 0,
    exact_steps: int | None = None,
    clock: Callable[[], float] | None = None,
    until: float = NEVER,
) -> Placement:
    """Return the cheapest placement that meets all constraints, or the ensemble nodes that cannot be placed.

    At the time `until` of `clock`, return the best placement found so far.
    """
    state = PartialPlacement(problem)
    missing = tuple(
        name for name, candidates in zip(state.names, state.candidates, strict=True) if not candidates
    )
    if missing:
        return _build_partial_placement(state, missing)
    search = _Search(state, clock, until)
    if exact_steps is None:
        small = math.prod(len(candidates) for candidates in state.candidates) <= SMALL
        exact_steps = 2 * SMALL if small else EXACT_STEPS
    optimal = search.run(seed, exact_steps)
    if search.best is None:
        return Placement(missing=tuple(state.names), conflict=optimal, optimal=optimal, steps=search.steps)
    providers = dict(zip(state.names, search.best, strict=True))
    return Placement(
        providers,
        cost=round(sum(costs[provider] for costs, provider in zip(state.cost, search.best, strict=True)), 6),
        optimal=optimal,
        unmeasured=list_unmeasured_pairs(problem, providers),
        steps=search.steps,
    )


def list_unmeasured_pairs(
    problem: PlacementProblem, providers: dict[str, str]
) -> tuple[tuple[str, str], ...]:
    """Return the pairs of providers, source first, with an edge whose limits were not measured."""
    return tuple(
        dict.fromkeys(
            (providers[edge.source], providers[edge.target])
            for edge in problem.edges
            if edge.source in providers
            and edge.target in providers
            and not problem.links.is_measured(
                providers[edge.source], providers[edge.target], edge.rtt_ms, edge.bw_kbps
            )
        )
    )


def _build_partial_placement(state: PartialPlacement, missing: tuple[str, ...]) -> Placement:
    """Return a placement that is missing some nodes, with the cheapest provider of each other node for information."""
    return Placement(
        {
            name: next(iter(candidates))
            for name, candidates in zip(state.names, state.candidates, strict=True)
            if candidates
        },
        missing=missing,
    )


class _Search:
    """One search over a state; `best` is the cheapest placement so far."""

    def __init__(self, state: PartialPlacement, clock: Callable[[], float] | None, until: float) -> None:
        self.state = state
        self.clock, self.until = clock, until
        self.best: list[str] | None = None
        self.best_cost = NEVER
        self.steps = 0
        self.limit = 0
        self.hard = [1.0] * len(state.names)

    def run(self, seed: int, exact_steps: int) -> bool:
        """Search; return whether all combinations were considered."""
        everything = list(range(len(self.state.names)))
        try:
            if self._search_within_steps(exact_steps, self._order_hardest_first(everything)):
                return True
            # Without a placement, try again with the hardest nodes first; with one, improve parts of it.
            for _ in range(RESTARTS):
                if self.best is not None:
                    break
                if self._search_within_steps(RESTART_STEPS, self._order_hardest_first(everything)):
                    return True
            self._improve(random.Random(seed))  # noqa: S311 - which nodes to look at again is no secret
        except _OutOfTimeError:
            self._clear()
        return False

    def _improve(self, chance: random.Random) -> None:
        state = self.state
        if self.best is None:
            return
        for _ in range(PARTS):
            first = chance.randrange(len(state.names))
            near = [other for other, _, _ in state.edges[first]]
            rest = [node for node in range(len(state.names)) if node != first and node not in near]
            part = [first, *dict.fromkeys(near), *chance.sample(rest, len(rest))][:PART_NODES]
            for node, provider in enumerate(self.best):
                if node not in part:
                    state.assign(node, provider)
            self._search_within_steps(PART_STEPS, self._order_hardest_first(part))
            self._clear()

    def _order_hardest_first(self, nodes: Sequence[int]) -> list[int]:
        """Return the nodes, hardest first, but prefer nodes with an edge to one that comes earlier."""
        state, left, order = self.state, set(nodes), list[int]()
        placed = {node for node, provider in enumerate(state.at) if provider is not None}
        while left:
            tied = [
                node for node in left if any(other in placed for other, _, _ in state.edges[node])
            ] or left
            chosen = min(
                tied,
                key=lambda node: (
                    len(state.candidates[node]) / (self.hard[node] * (1 + len(state.edges[node]))),
                    node,
                ),
            )
            order.append(chosen)
            placed.add(chosen)
            left.remove(chosen)
        return order

    def _search_within_steps(self, steps: int, order: list[int]) -> bool:
        """Place the nodes of `order` as cheaply as possible; return whether `steps` sufficed for all combinations."""
        self.limit = self.steps + steps
        base = self.state.total()
        bound = [0.0] * (len(order) + 1)
        for index in reversed(range(len(order))):
            bound[index] = bound[index + 1] + self.state.least[order[index]]
        before = list(self.state.at)
        try:
            self._descend(order, 0, base, bound)
        except _OutOfStepsError:
            for node in range(len(before)):
                if before[node] is None:
                    self.state.unassign(node)
            return False
        return True

    def _descend(self, order: list[int], depth: int, cost: float, bound: list[float]) -> bool:
        """Return whether the nodes from `depth` on can be placed."""
        state = self.state
        if depth == len(order):
            if cost < self.best_cost - 1e-9:
                self.best, self.best_cost = [provider for provider in state.at if provider is not None], cost
            return True
        node, placeable = order[depth], False
        for provider, price in state.iter_provider_costs(node):
            if cost + price + bound[depth + 1] >= self.best_cost - 1e-9:
                return True  # the following candidates cost more, so none of them improves the best placement
            self._count_step()
            if state.fits(node, provider):
                state.assign(node, provider)
                placeable |= self._descend(order, depth + 1, cost + price, bound)
                state.unassign(node)
        if not placeable:
            self.hard[node] += 1
        return placeable

    def _count_step(self) -> None:
        self.steps += 1
        if self.steps > self.limit:
            raise _OutOfStepsError
        if self.clock is not None and self.steps % CLOCK_STEPS == 0 and self.clock() > self.until:
            raise _OutOfTimeError

    def _clear(self) -> None:
        for node in range(len(self.state.names)):
            self.state.unassign(node)
