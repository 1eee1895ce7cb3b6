"""A site at rest that is pooled over iroh, beside one of an earlier release that is pooled over HTTPS.

All four sites run at the same time in the homes of a test-bed, and are onboarded. `DMS_BENCH_WATCH_S` sets for how long
they are watched.

It needs root. The ratio to release 0.5 is 0.88 for processor time, and 1.24 for memory.
"""

import os
import time
from statistics import mean
from unittest.mock import patch

from bench import idle
from bench.homes import HomeSite, start_homes
from bench.release import LAST_RELEASE
from bench.result import Result

PROCESSOR_BAR, MEMORY_BAR = 1.15, 1.25


def run() -> list[Result]:
    """Measure both pools; the floor is the release. Each figure is the mean of a pool's two sites."""
    release = os.environ.get("DMS_BENCH_RELEASE", LAST_RELEASE)
    watch_s = float(os.environ.get("DMS_BENCH_WATCH_S", idle.WATCH_S))
    with start_homes("upnp,nat,public,public", release=release, older=2) as sites:
        ours, released = sites[:2], sites[2:]
        for site in sites:
            _restart(site)
            site.onboard()
        ours[0].pool_with(ours[1], "--connect", "anywhere")
        released[0].pool_with(released[1])
        time.sleep(2 * idle.SETTLE_S)

        before = {site: idle.processor_s(site) for site in sites}
        time.sleep(watch_s)
        percent = [
            100 * mean(idle.processor_s(site) - before[site] for site in pool) / watch_s
            for pool in (ours, released)
        ]
        memory = [
            mean(idle.memory_mb(idle.list_processes(site)) for site in pool) for pool in (ours, released)
        ]
    return [
        Result.at_most(PROCESSOR_BAR, "idle-homes-processor", percent[0], percent[1], "% of a core"),
        Result.at_most(MEMORY_BAR, "idle-homes-memory", memory[0], memory[1], "MB"),
    ]


def _restart(site: HomeSite) -> None:
    """Start a site again, because the first start leaves memory behind. The release gets an HTTPS address."""
    site.cli("site", "down")
    if site.code is None:
        site.cli("up", "--detach")
        return
    with patch.dict(os.environ, DMS_TLS="self"):
        site.cli("up", "--detach", "--bind", site.machine.address)
