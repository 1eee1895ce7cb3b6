"""A new host connects to one of twenty: how long until all twenty hold it to be alive.

The result is 9.0 s.
"""

from __future__ import annotations

import tempfile
import time
from pathlib import Path
from typing import Any

import trio

from bench.hosts import Sites, connected, ended
from bench.result import Result

OTHERS, TIMES = 20, 3


def run() -> list[Result]:
    """Measure the slowest of some; the floor is when the one that it connects to knows it."""
    rows = ended(_joined)
    ours, floor = max(rows)
    return [Result("join 20", ours, floor, "s")]


async def _joined(measurements: list[Any]) -> None:
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as folder:
        async with trio.open_nursery() as nursery:
            sites = Sites(Path(folder), nursery)
            before = list(await connected(sites, OTHERS))
            rows: list[tuple[float, float]] = []
            for _ in range(TIMES):
                new = await sites.make(before[0].addresses[:1])
                begun = time.perf_counter()
                known: dict[int, float] = {}
                while len(known) < OTHERS and time.perf_counter() - begun < 60.0:
                    for site in before:
                        if site.number not in known and (await site.states()).get(new.peer_id) == "alive":
                            known[site.number] = time.perf_counter() - begun
                    await trio.sleep(0.05)
                rows.append((max(known.values()) if len(known) == OTHERS else 60.0, known.get(0, 60.0)))
            measurements.append(rows)
            nursery.cancel_scope.cancel()
