"""`match`: ensembles over 10,000 bids, beside one look at every bid, which nobody can do without.

Twenty nodes with edges, a median of each kind and the slowest kind's counts; and one node, where the slowest of a
hundred counts.

Twenty nodes take 89 ms, and their placement costs 1.14 times as much as the one that a long search finds.
"""

import functools
import os
import random
import statistics
import time
from collections.abc import Callable

from bench.result import Result
from deployments.ensemble.model import EdgeSpec
from deployments.placement.matching import CostedOffer, Links, NodeDemand, PlacementProblem, solve_placement

NODES, BIDS_EACH, PROVIDERS, EDGES = 20, 500, 2_000, 25
# From edges that half the earth keeps to ones within a continent.
EDGES_MS = (200.0, 100.0, 60.0)
ROUNDS = 3
# What is found in the time there is, beside what twenty times the steps find.
LONG_STEPS = 400_000
GAP_BAR = 1.25
OFFERS, REQUESTS = 10_000, 200
# What bids tell of, and how much of it there is for each hundredth of a core.
UNITS = {"cpu_centicores": 1, "ram_bytes": 10_000_000, "disk_bytes": 100_000_000, "ports": 10, "gpu nodes": 1}


def problem(seed: int, edge_ms: float) -> PlacementProblem:
    """Return bids from everywhere on earth, at random prices, for an ensemble whose nodes are tied by edges."""
    chance = random.Random(seed)
    places = {f"peer-{n:04}": (chance.uniform(-55, 70), chance.uniform(-180, 180)) for n in range(PROVIDERS)}
    names, peers = [f"node-{n:02}" for n in range(NODES)], list(places)
    return PlacementProblem(
        [NodeDemand(name, _amount(chance.randint(50, 400))) for name in names],
        [
            CostedOffer(name, peer, round(chance.random(), 4))
            for name in names
            for peer in chance.sample(peers, BIDS_EACH)
        ],
        [EdgeSpec(first, other, edge_ms) for first, other in (chance.sample(names, 2) for _ in range(EDGES))],
        Links(places=places),
        {peer: _amount(chance.randint(200, 800)) for peer in peers},
    )


def request(seed: int) -> PlacementProblem:
    """Return one node that 10,000 providers want to have, most of which have room for it."""
    chance = random.Random(seed)
    peers = [f"peer-{n:05}" for n in range(OFFERS)]
    chance.shuffle(peers)
    return PlacementProblem(
        [NodeDemand("node", _amount(200))],
        [CostedOffer("node", peer, round(chance.random(), 4)) for peer in peers],
        capacity={peer: _amount(chance.randint(100, 800)) for peer in peers},
    )


def _amount(size: int) -> dict[str, int]:
    return {unit: size * each for unit, each in UNITS.items()}


def look_at_all(asked: PlacementProblem) -> dict[str, CostedOffer]:
    """Take the cheapest bid for each node, whether they go together or not."""
    best: dict[str, CostedOffer] = {}
    for offer in asked.offers:
        known = best.get(offer.ensemble_node)
        if known is None or (offer.cost, offer.provider) < (known.cost, known.provider):
            best[offer.ensemble_node] = offer
    return best


def run() -> list[Result]:
    """Measure one request; the slowest kind of ensemble; then how much dearer its placement is than a long search's."""
    seed = int(os.environ.get("DMS_BENCH_SEED", "1"))
    return [*_requests(seed), *_ensembles(seed)]


def _requests(seed: int) -> list[Result]:
    taken, floors = [], []
    for number in range(REQUESTS):
        asked = request(seed + number)
        taken.append(_ms(functools.partial(_placed, asked)))
        floors.append(_ms(functools.partial(look_at_all, asked)))
    p99, floor = statistics.quantiles(taken, n=100)[98], statistics.median(floors)
    return [Result("match_1_node_10000_bids_p99", p99, floor, "ms")]


def _placed(asked: PlacementProblem) -> bool:
    return solve_placement(asked).is_complete


def _ms(what: Callable[[], object]) -> float:
    started = time.perf_counter()
    if not what():
        raise AssertionError("nothing was found")
    return (time.perf_counter() - started) * 1000


def _ensembles(seed: int) -> list[Result]:
    taken: dict[float, list[float]] = {edge_ms: [] for edge_ms in EDGES_MS}
    floors, gaps = [], []
    for number in range(ROUNDS):
        for edge_ms in EDGES_MS:
            asked = problem(seed + number, edge_ms)
            started = time.perf_counter()
            placement = solve_placement(asked)
            taken[edge_ms].append((time.perf_counter() - started) * 1000)
            if not placement.is_complete:
                raise AssertionError(f"nothing was found for edges of {edge_ms:g} ms, seed {seed + number}")
            started = time.perf_counter()
            look_at_all(asked)
            floors.append((time.perf_counter() - started) * 1000)
            if not placement.optimal:
                gaps.append(placement.cost / solve_placement(asked, exact_steps=LONG_STEPS).cost)
    slowest, floor = max(statistics.median(each) for each in taken.values()), statistics.median(floors)
    gap = statistics.mean(gaps) if gaps else 1.0
    return [
        Result("match_20_nodes_10000_bids", slowest, floor, "ms"),
        Result("match_cost_of_long_search", gap, 1.0, "times", GAP_BAR, gap <= GAP_BAR),
    ]
