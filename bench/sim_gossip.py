"""Simulated time until all members know a piece of news at 20 % loss, and what each sends for it.

The members are the product's (`node.network.membership`). The floor of a time is the same without loss; that of the
cost is the cost among a hundred. The worst of all seeds counts.
"""

from __future__ import annotations

import sys

from bench.result import Result
from bench.sim.spreading import Spread, spread

LOSS = 0.2
BARS_S = {1_000: 2.0, 10_000: 3.0}
SEEDS = {100: 5, 1_000: 5, 10_000: 2}
# What each member sends for one piece of news, as a multiple of what it sends among a hundred.
COST_BAR = 1.1


def run() -> list[Result]:
    """Run each size with each seed."""
    spreads_by_case = {
        count: [spread(count, seed, loss=LOSS) for seed in range(1, seeds + 1)]
        for count, seeds in SEEDS.items()
    }
    results = []
    for count, bar_s in BARS_S.items():
        worst, floor = max(map(_all_s, spreads_by_case[count])), _floor(count)
        results.append(Result(f"sim-gossip-{count}", worst, floor, "simulated s", bar_s, worst < bar_s))
    few = _sends(spreads_by_case[100])
    for count in BARS_S:
        each = _sends(spreads_by_case[count])
        passed = each <= few * COST_BAR
        results.append(
            Result(f"sim-gossip-cost-{count}", each, few, "messages a member", COST_BAR, passed, "ratio")
        )
    for count, spreads in spreads_by_case.items():
        print(f"{count}: {spreads[0]}", file=sys.stderr)
    return results


def _floor(count: int) -> float:
    return _all_s(spread(count, 1, loss=0.0))


def _all_s(outcome: Spread) -> float:
    return float("inf") if outcome.all_s is None else outcome.all_s


def _sends(spreads: list[Spread]) -> float:
    return max(outcome.sends_each for outcome in spreads)
