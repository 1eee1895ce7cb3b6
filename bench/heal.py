"""Six real hosts, cut three and three: how long after the links are there again until each holds all others alive.

The cut is at the dialling of each host and at its connections, in one process. Two minutes long, or as many seconds as
DMS_BENCH_CUT_S says.

The hosts need 7 s. The floor is the longest pause between two dials.
"""

from __future__ import annotations

import os
import tempfile
from pathlib import Path
from typing import Any

import trio

from bench.hosts import Sites, connected, ended, full, until
from bench.result import Result

HOSTS = 6
BAR = 1.5


def run() -> list[Result]:
    """Measure once; the floor is the pause between two looks for whom to dial, at its longest."""
    from capabilities.config.numbers import NUMBERS

    ours = ended(_healed)
    floor = NUMBERS.p2p_redial_backoff_max_s
    return [Result.at_most(BAR, "heal 6", ours, floor, "s")]


async def _healed(measurements: list[Any]) -> None:
    cut_s = float(os.environ.get("DMS_BENCH_CUT_S", "120"))
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as folder:
        async with trio.open_nursery() as nursery:
            sites = Sites(Path(folder), nursery)
            everybody = await connected(sites, HOSTS)
            here, there = everybody[: HOSTS // 2], everybody[HOSTS // 2 :]
            ids = {site.peer_id for site in everybody}
            begun = trio.current_time()
            await sites.cut(here, there)

            async def apart() -> bool:
                for site, others in [(site, there) for site in here] + [(site, here) for site in there]:
                    states = await site.states()
                    if any(states.get(other.peer_id) == "alive" for other in others):
                        return False
                return True

            await until(apart, max(60.0, cut_s), 0.5)
            await trio.sleep_until(begun + cut_s)
            sites.mend()
            measurements.append(await until(lambda: full(everybody, ids), 120.0))
            nursery.cancel_scope.cancel()
