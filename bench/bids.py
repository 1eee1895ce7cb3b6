"""How many answers a bid request draws from 10,000 providers when 5 bids are wanted: simulated, 20 % loss.

The product's sampling (`deployments.bids.rules.sampling`) over a modelled mesh. The floor is what is wanted;
the worst of all requests counts. `bids-1-of-100`: only one provider in a hundred can do it. `bids-unsure`: the
orchestrator takes them for twice or half as many as they are.

    providers that can   assumed providers   mean answers   most   waves   enough bids: median   slowest
    all                  10,000              8.5            20     1.1     0.27 s                0.87 s
    1 in 100             10,000              14.6           34     4.6     2.59 s                3.82 s
    all                  5,000 or 20,000     11.4           22     1.4     0.27 s                1.46 s

Each row has 60 requests. `sample_first_factor` and `sample_growth_max` weigh answers against time. Six waves of 0.6 s
reach all 10,000 providers, and fit in `bid_window_s`.
"""

import os
import random
import statistics
import sys
from collections.abc import Callable

from bench.result import Result
from bench.sim.asking import Asked, Mesh, ask
from deployments.bids.rules.sampling import compute_lot

PROVIDERS, WANTED, LOSS = 10_000, 5, 0.2
REQUESTS, MESSAGES = 60, 12
ANSWERS_BAR = 50
NAMES = [f"provider-{number}" for number in range(PROVIDERS)]


def rounds(
    seed: int, able: Callable[[int], bool], known: int, requests: int = REQUESTS, wanted: int = WANTED
) -> list[Asked]:
    """Make requests, each of which draws its own providers."""
    chance = random.Random(seed)
    mesh = Mesh(PROVIDERS, chance)
    # A message's way is drawn now and then, not for each wave: the mesh is the same.
    ways = [mesh.arrivals(chance.randrange(PROVIDERS), chance, loss=LOSS) for _ in range(MESSAGES)]
    return [
        ask(
            f"request {seed} {number}",
            lambda request: [compute_lot(request, name) for name in NAMES],
            able,
            lambda: chance.choice(ways),
            chance,
            wanted=wanted,
            known=known,
        )
        for number in range(requests)
    ]


def run() -> list[Result]:
    """Ask where all can do it, where few can, and with a wrong idea of how many there are."""
    seed = int(os.environ.get("DMS_BENCH_SEED", "1"))
    outcomes = {
        "bids": rounds(seed, lambda number: True, PROVIDERS),
        "bids-1-of-100": rounds(seed, lambda number: number % 100 == 0, PROVIDERS),
        "bids-unsure": [
            *rounds(seed, lambda number: True, PROVIDERS // 2, REQUESTS // 2),
            *rounds(seed, lambda number: True, PROVIDERS * 2, REQUESTS // 2),
        ],
    }
    results = []
    for name, asked in outcomes.items():
        worst = max(outcome.answers for outcome in asked)
        enough = all(outcome.good >= WANTED for outcome in asked)
        median_s = statistics.median(outcome.took_s for outcome in asked)
        slowest_s, waves = (
            max(outcome.took_s for outcome in asked),
            statistics.mean(outcome.waves for outcome in asked),
        )
        mean = statistics.mean(outcome.answers for outcome in asked)
        print(
            f"{name}: {mean:.1f} answers (mean), {waves:.1f} waves, enough after {median_s:.2f} s (median),"
            f" {slowest_s:.2f} s (slowest)",
            file=sys.stderr,
        )
        results.append(Result(name, worst, WANTED, "answers", ANSWERS_BAR, enough and worst <= ANSWERS_BAR))
    return results
