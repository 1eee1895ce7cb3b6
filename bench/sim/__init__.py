"""`sim`: two simulated hours of 5,000 nodes and 1,000 ensembles; 1 % of the nodes die each minute, back after ten.

This folder is a network of thousands of nodes in one process, in simulated time. Each module says which part is the
product's own code, and which is modelled.

    loop       the clock: events in order           links     delays
    flooding   `node.network.admission` and `scores` against neighbours that flood
    sybils     one owner of many ids
    asking     bid requests through a modelled mesh, answered by `deployments.placement.bids.rules.sampling`
    sites/     orchestrators and providers that run the product's `reconcile`
    market     who bids and who wins, by the product's ledger and matching
    uptime     when each service ran, and in how many places
    hours      all of it, while machines die

Sockets, processor time, the losses of libp2p and databases are not simulated. The median one-way delay is 40 ms, and
one message in a hundred takes more than 160 ms. The same `--seed` gives the same run.
"""

import os
import sys
from dataclasses import replace

from bench.result import Result
from bench.sim.hours import Hours, Outcome, Plan

UP_BAR = 99.5


def run() -> list[Result]:
    """Run it with the numbers as they are, and with half of the deaths being cut links."""
    seed = int(os.environ.get("DMS_BENCH_SEED", "1"))
    plan = Plan()
    outcomes = {
        "sim": Hours(plan, seed).run(),
        "sim-cuts": Hours(replace(plan, cuts=0.5), seed).run(),
    }
    results = []
    for name, outcome in outcomes.items():
        print(f"{name}: {outcome}", file=sys.stderr)
        results += _results(name, outcome)
    return results


def _results(name: str, outcome: Outcome) -> list[Result]:
    """Return what is held against the bars. The floor of the uptime: no service is ever placed anew."""
    up = outcome.up * 100
    never_replaced = 100 * (1 - Plan().away_s / (Plan().away_s + 60 / Plan().dying))
    return [
        Result(f"{name}-up", up, never_replaced, "% of the time", UP_BAR, up >= UP_BAR),
        Result(f"{name}-twice", outcome.twice_s, 0.0, "s", 0.0, outcome.twice_s == 0),
        Result(f"{name}-leaked", outcome.leaked, 0.0, "instances", 0.0, outcome.leaked == 0),
    ]
