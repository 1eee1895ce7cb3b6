"""The search for the cheapest placement: branch and bound, then improvements of the best placement found.

A search that ends within `EXACT_STEPS` proves that its placement is the cheapest. If it needs more steps and has found
no placement, it starts again with the nodes first that were hardest to place. Then it removes a few nodes at a time
from the best placement and places them again. The limits count steps (one candidate each), so the result depends only
on the bids and the seed. `until` is a second limit, by the clock, for slow machines.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Sequence

from deployments.placement.matching.model import Placement, Problem
from deployments.placement.matching.state import State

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


class _OutOfSteps(Exception):
    """This part of the search has used up its steps."""


class _OutOfTime(Exception):
    """The search has reached `until`."""


def place(
    problem: Problem,
    *,
    seed: int = 0,
    exact_steps: int | None = None,
    clock: Callable[[], float] | None = None,
    until: float = NEVER,
) -> Placement:
    """Return the cheapest placement that meets all constraints, or the ensemble nodes that cannot be placed.

    At the time `until` of `clock`, return the best placement found so far.
    """
    state = State(problem)
    missing = tuple(name for name, listed in zip(state.names, state.candidates, strict=True) if not listed)
    if missing:
        return _partly(state, missing)
    search = _Search(state, clock, until)
    if exact_steps is None:
        small = math.prod(len(listed) for listed in state.candidates) <= SMALL
        exact_steps = 2 * SMALL if small else EXACT_STEPS
    optimal = search.run(seed, exact_steps)
    if search.best is None:
        return Placement(missing=tuple(state.names), conflict=optimal, optimal=optimal, steps=search.steps)
    providers = dict(zip(state.names, search.best, strict=True))
    return Placement(
        providers,
        cost=round(sum(costs[who] for costs, who in zip(state.cost, search.best, strict=True)), 6),
        optimal=optimal,
        unmeasured=unmeasured(problem, providers),
        steps=search.steps,
    )


def unmeasured(problem: Problem, providers: dict[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the pairs of providers, source first, with an edge whose limits were not measured."""
    return tuple(
        dict.fromkeys(
            (providers[edge.source], providers[edge.target])
            for edge in problem.edges
            if edge.source in providers
            and edge.target in providers
            and not problem.links.known(
                providers[edge.source], providers[edge.target], edge.rtt_ms, edge.bw_kbps
            )
        )
    )


def _partly(state: State, missing: tuple[str, ...]) -> Placement:
    """Return a placement that is missing some nodes, with the cheapest provider of each other node for information."""
    return Placement(
        {
            name: next(iter(listed))
            for name, listed in zip(state.names, state.candidates, strict=True)
            if listed
        },
        missing=missing,
    )


class _Search:
    """One search over a state; `best` is the cheapest placement so far."""

    def __init__(self, state: State, clock: Callable[[], float] | None, until: float) -> None:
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
            if self._within(exact_steps, self._order(everything)):
                return True
            # Without a placement, try again with the hardest nodes first; with one, improve parts of it.
            for _ in range(RESTARTS):
                if self.best is not None:
                    break
                if self._within(RESTART_STEPS, self._order(everything)):
                    return True
            self._improve(random.Random(seed))  # noqa: S311 - which nodes to look at again is no secret
        except _OutOfTime:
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
            for node, who in enumerate(self.best):
                if node not in part:
                    state.put(node, who)
            self._within(PART_STEPS, self._order(part))
            self._clear()

    def _order(self, nodes: Sequence[int]) -> list[int]:
        """Return the nodes, hardest first, but prefer nodes with an edge to one that comes earlier."""
        state, left, order = self.state, set(nodes), list[int]()
        placed = {node for node, who in enumerate(state.at) if who is not None}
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

    def _within(self, steps: int, order: list[int]) -> bool:
        """Place the nodes of `order` as cheaply as possible; return whether `steps` sufficed for all combinations."""
        self.limit = self.steps + steps
        base = self.state.total()
        bound = [0.0] * (len(order) + 1)
        for index in reversed(range(len(order))):
            bound[index] = bound[index + 1] + self.state.least[order[index]]
        before = list(self.state.at)
        try:
            self._descend(order, 0, base, bound)
        except _OutOfSteps:
            for node in range(len(before)):
                if before[node] is None:
                    self.state.take(node)
            return False
        return True

    def _descend(self, order: list[int], depth: int, cost: float, bound: list[float]) -> bool:
        """Return whether the nodes from `depth` on can be placed."""
        state = self.state
        if depth == len(order):
            if cost < self.best_cost - 1e-9:
                self.best, self.best_cost = [who for who in state.at if who is not None], cost
            return True
        node, found = order[depth], False
        for who, price in state.prices(node):
            if cost + price + bound[depth + 1] >= self.best_cost - 1e-9:
                return True  # the following candidates cost more, so none of them improves the best placement
            self._step()
            if state.fits(node, who):
                state.put(node, who)
                found |= self._descend(order, depth + 1, cost + price, bound)
                state.take(node)
        if not found:
            self.hard[node] += 1
        return found

    def _step(self) -> None:
        self.steps += 1
        if self.steps > self.limit:
            raise _OutOfSteps
        if self.clock is not None and self.steps % CLOCK_STEPS == 0 and self.clock() > self.until:
            raise _OutOfTime

    def _clear(self) -> None:
        for node in range(len(self.state.names)):
            self.state.take(node)
