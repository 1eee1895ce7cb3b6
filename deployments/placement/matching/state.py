"""A partial placement, with the costs and constraints of the problem in a form that the search reads quickly."""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from collections.abc import Iterator

from deployments.placement.matching.model import Problem

INFINITE = float("inf")
# The search adds this for two nodes that should be apart and share a provider. No bid costs as much.
CROWDED = 1e6


class Cheapest:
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
            who = heapq.heappop(rest)[1]
            ordered.append(who)
            yield who


class State:
    """A partial placement. Ensemble nodes are numbers; `at[node]` is the node's provider, None if it has none yet."""

    def __init__(self, problem: Problem) -> None:
        self.problem = problem
        self.names = [node.name for node in problem.nodes]
        number = {name: index for index, name in enumerate(self.names)}
        # The cost of each node with each provider; the least if a provider bids more than once.
        self.cost: list[dict[str, float]] = [{} for _ in self.names]
        asked = dict(zip(self.names, self.cost, strict=True))
        for offer in problem.offers:
            costs = asked.get(offer.ensemble_node)
            if costs is not None:
                who, price = offer.provider, offer.cost
                if who not in costs or price < costs[who]:
                    costs[who] = price
        self.candidates = [Cheapest(costs) for costs in self.cost]
        self.least = [min(costs.values(), default=0.0) for costs in self.cost]
        self.edges: list[list[tuple[int, float, float]]] = [[] for _ in self.names]
        for edge in problem.edges:
            if edge.source in number and edge.target in number:
                one, other = number[edge.source], number[edge.target]
                self.edges[one].append((other, edge.rtt_ms, edge.bw_kbps))
                self.edges[other].append((one, edge.rtt_ms, edge.bw_kbps))
        self.apart: list[list[int]] = [[] for _ in self.names]
        for group in problem.apart:
            members = [number[name] for name in group if name in number]
            for one in members:
                self.apart[one] += (other for other in members if other != one)
        # Resources that no node needs are left out.
        self.units = sorted(set[str]().union(*(node.demand for node in problem.nodes)))
        self.demand = [[node.demand.get(unit, 0) for unit in self.units] for node in problem.nodes]
        self._free: dict[str, list[float] | None] = {}
        self.at: list[str | None] = [None] * len(self.names)
        self.wins: defaultdict[str, int] = defaultdict(int)
        self._kept: dict[tuple[str, str, float, float], bool] = {}

    def _left(self, who: str) -> list[float] | None:
        """Return what `who` has left of each unit, None if it has no limits. Most providers are never asked for."""
        if who not in self._free:
            capacity = self.problem.capacity.get(who)
            # A unit that the provider does not state has no limit.
            self._free[who] = (
                None if capacity is None else [float(capacity.get(unit, INFINITE)) for unit in self.units]
            )
        return self._free[who]

    def prices(self, node: int) -> Iterator[tuple[str, float]]:
        """Yield the providers of `node` with what each adds to the cost so far, the cheapest first."""
        costs = self.cost[node]
        crowd = Counter(who for other in self.apart[node] if (who := self.at[other]) in costs)
        yield from ((who, costs[who]) for who in self.candidates[node] if who not in crowd)
        crowded = sorted((costs[who] + CROWDED * count, who) for who, count in crowd.items() if who)
        yield from ((who, price) for price, who in crowded)

    def fits(self, node: int, who: str) -> bool:
        """Return whether `who` can get `node` beside the nodes placed so far."""
        if self.problem.spread and self.wins[who]:
            return False
        free = self._left(who)
        if free is not None:
            for left, needed in zip(free, self.demand[node], strict=True):
                if needed > left:
                    return False
        return all(
            (there := self.at[other]) is None or self.keeps(who, there, rtt_ms, bw_kbps)
            for other, rtt_ms, bw_kbps in self.edges[node]
        )

    def keeps(self, one: str, other: str, rtt_ms: float, bw_kbps: float) -> bool:
        """Return whether the connection between two providers meets an edge; computed once for each pair."""
        if one == other:
            return True
        key = (one, other, rtt_ms, bw_kbps) if one < other else (other, one, rtt_ms, bw_kbps)
        known = self._kept.get(key)
        if known is None:
            known = self.problem.links.keeps(one, other, rtt_ms, bw_kbps)
            self._kept[key] = known
        return known

    def put(self, node: int, who: str) -> None:
        """Place `node` on `who`."""
        self.at[node] = who
        self.wins[who] += 1
        free = self._left(who)
        if free is not None:
            for unit, needed in enumerate(self.demand[node]):
                free[unit] -= needed

    def take(self, node: int) -> None:
        """Undo `put`, if the node has a provider."""
        who = self.at[node]
        if who is None:
            return
        self.at[node] = None
        self.wins[who] -= 1
        free = self._left(who)
        if free is not None:
            for unit, needed in enumerate(self.demand[node]):
                free[unit] += needed

    def total(self) -> float:
        """Return the cost of the nodes placed so far."""
        placed = [(node, who) for node, who in enumerate(self.at) if who is not None]
        pairs = sum(self.at[other] == who for node, who in placed for other in self.apart[node]) // 2
        return sum(self.cost[node][who] for node, who in placed) + CROWDED * pairs
