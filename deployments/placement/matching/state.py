"""A partial placement, with the costs and constraints of the problem in a form that the search reads quickly."""

import heapq
from collections import Counter, defaultdict
from collections.abc import Iterator

from deployments.placement.matching.model import PlacementProblem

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
