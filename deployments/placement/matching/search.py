"""The search for the cheapest placement: branch and bound over partial placements, then local improvements.

A search that ends within `EXACT_STEPS` proves that its placement is the cheapest. If it needs more steps and has found
no placement, it starts again with the nodes first that were hardest to place. Then it removes a few nodes at a time
from the best placement and places them again. The limits count steps (one candidate each), so the result depends only
on the bids and the seed. `until` is a second limit, by the clock, for slow machines.
"""

import heapq
import math
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence

from deployments.placement.matching.model import Placement, PlacementProblem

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

INFINITE = float("inf")
# The search adds this for two nodes that should be apart and share a provider. No bid costs as much.
COLOCATION_PENALTY = 1e6


class ProvidersByCost:
    """The providers that bid for a node, cheapest first, then by name.

    The search reads few of up to 10,000 bids, so they are sorted only as far as they are read.
    """

    def __init__(self, costs: dict[str, float]) -> None:
        self._rest = list(zip(costs.values(), costs, strict=True))
        self._count = len(self._rest)
        heapq.heapify(self._rest)
        self._ordered: list[str] = []

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[str]:
        ordered, rest = self._ordered, self._rest
        yield from ordered
        while rest:
            provider = heapq.heappop(rest)[1]
            ordered.append(provider)
            yield provider


class PartialPlacement:
    """A partial placement. Ensemble nodes are numbers; `at[node]` is the node's provider, None if it has none yet."""

    def __init__(self, problem: PlacementProblem) -> None:
        self.problem = problem
        self.names = [node.name for node in problem.nodes]
        number = {name: index for index, name in enumerate(self.names)}
        # The cost of each node with each provider; the least if a provider bids more than once.
        self.cost: list[dict[str, float]] = [{} for _ in self.names]
        costs_by_node = dict(zip(self.names, self.cost, strict=True))
        for offer in problem.offers:
            costs = costs_by_node.get(offer.ensemble_node)
            if costs is not None:
                provider, price = offer.provider, offer.cost
                if provider not in costs or price < costs[provider]:
                    costs[provider] = price
        self.candidates = [ProvidersByCost(costs) for costs in self.cost]
        self.least = [min(costs.values(), default=0.0) for costs in self.cost]
        self.edges: list[list[tuple[int, float, float]]] = [[] for _ in self.names]
        for edge in problem.edges:
            if edge.source in number and edge.target in number:
                source, other = number[edge.source], number[edge.target]
                self.edges[source].append((other, edge.rtt_ms, edge.bw_kbps))
                self.edges[other].append((source, edge.rtt_ms, edge.bw_kbps))
        self.apart: list[list[int]] = [[] for _ in self.names]
        for group in problem.apart:
            members = [number[name] for name in group if name in number]
            for source in members:
                self.apart[source] += (other for other in members if other != source)
        # Resources that no node needs are left out.
        self.units = sorted(set[str]().union(*(node.demand for node in problem.nodes)))
        self.demand = [[node.demand.get(unit, 0) for unit in self.units] for node in problem.nodes]
        self._free: dict[str, list[float] | None] = {}
        self.at: list[str | None] = [None] * len(self.names)
        self.wins: defaultdict[str, int] = defaultdict(int)
        self._edge_cache: dict[tuple[str, str, float, float], bool] = {}

    def _get_free_capacity(self, provider: str) -> list[float] | None:
        """Return what `provider` has left of each unit, None if it has no limits.

        Most providers are never asked for.
        """
        if provider not in self._free:
            capacity = self.problem.capacity.get(provider)
            # A unit that the provider does not state has no limit.
            self._free[provider] = (
                None if capacity is None else [float(capacity.get(unit, INFINITE)) for unit in self.units]
            )
        return self._free[provider]

    def iter_provider_costs(self, node: int) -> Iterator[tuple[str, float]]:
        """Yield the providers of `node` with what each adds to the cost so far, the cheapest first."""
        costs = self.cost[node]
        crowd = Counter(provider for other in self.apart[node] if (provider := self.at[other]) in costs)
        yield from (
            (provider, costs[provider]) for provider in self.candidates[node] if provider not in crowd
        )
        crowded = sorted(
            (costs[provider] + COLOCATION_PENALTY * count, provider)
            for provider, count in crowd.items()
            if provider
        )
        yield from ((provider, price) for price, provider in crowded)

    def fits(self, node: int, provider: str) -> bool:
        """Return whether `provider` can get `node` beside the nodes placed so far."""
        if self.problem.spread and self.wins[provider]:
            return False
        free = self._get_free_capacity(provider)
        if free is not None:
            for left, needed in zip(free, self.demand[node], strict=True):
                if needed > left:
                    return False
        return all(
            (other_provider := self.at[other]) is None
            or self.satisfies_edge(provider, other_provider, rtt_ms, bw_kbps)
            for other, rtt_ms, bw_kbps in self.edges[node]
        )

    def satisfies_edge(self, source: str, target: str, rtt_ms: float, bw_kbps: float) -> bool:
        """Return whether the connection between two providers meets an edge; computed once for each pair."""
        if source == target:
            return True
        key = (source, target, rtt_ms, bw_kbps) if source < target else (target, source, rtt_ms, bw_kbps)
        satisfied = self._edge_cache.get(key)
        if satisfied is None:
            satisfied = self.problem.links.satisfies_edge(source, target, rtt_ms, bw_kbps)
            self._edge_cache[key] = satisfied
        return satisfied

    def assign(self, node: int, provider: str) -> None:
        """Place `node` on `provider`."""
        self.at[node] = provider
        self.wins[provider] += 1
        free = self._get_free_capacity(provider)
        if free is not None:
            for unit, needed in enumerate(self.demand[node]):
                free[unit] -= needed

    def unassign(self, node: int) -> None:
        """Undo `assign`, if the node has a provider."""
        provider = self.at[node]
        if provider is None:
            return
        self.at[node] = None
        self.wins[provider] -= 1
        free = self._get_free_capacity(provider)
        if free is not None:
            for unit, needed in enumerate(self.demand[node]):
                free[unit] += needed

    def total(self) -> float:
        """Return the cost of the nodes placed so far."""
        placed = [(node, provider) for node, provider in enumerate(self.at) if provider is not None]
        pairs = (
            sum(self.at[other] == provider for node, provider in placed for other in self.apart[node]) // 2
        )
        return sum(self.cost[node][provider] for node, provider in placed) + COLOCATION_PENALTY * pairs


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
