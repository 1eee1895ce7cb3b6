"""What others wait for an answer while one peer floods a host in every way (`bench.flooder`), beside a quiet host.

The peer sends 1,000 messages a second and malformed ones, and holds 500 half-open connections. The 99th percentile is
714 ms, and 64 ms without a flood.
"""

import json
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import trio

from bench.hosts import Site, Sites, connected, ended
from bench.result import Result

LASTS_S, EVERY_S = 20.0, 0.05
ROOT = Path(__file__).resolve().parent.parent


def run() -> list[Result]:
    """Measure p99 of questions over libp2p, first in quiet."""
    quiet_ms, flooded_ms = ended(_flooded)
    return [Result("flood others p99", flooded_ms, quiet_ms, "ms")]


async def _flooded(measurements: list[Any]) -> None:
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as folder:
        async with trio.open_nursery() as nursery:
            host, other = await connected(Sites(Path(folder), nursery), 2)
            quiet_ms = await _p99(other, host, LASTS_S / 2)
            command = [sys.executable, "-m", "bench.flooder", host.addresses[0], str(LASTS_S)]
            with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as flood:
                assert flood.stdout
                json.loads(await trio.to_thread.run_sync(flood.stdout.readline))
                flooded_ms = await _p99(other, host, LASTS_S)
                sent = await trio.to_thread.run_sync(flood.stdout.readline)
            print(f"sent meanwhile: {sent.strip()}", file=sys.stderr)
            measurements.append((quiet_ms, flooded_ms))
            nursery.cancel_scope.cancel()


async def _p99(sender: Site, to: Site, lasts_s: float) -> float:
    """Ask again and again; return the 99th of 100 answers, in milliseconds."""
    took: list[float] = []
    ends_at = time.perf_counter() + lasts_s
    while time.perf_counter() < ends_at:
        begun = time.perf_counter()
        await sender.ask("carry", sender.question(to), address=to.addresses[0], verb="invoke", connect_s=3.0)
        took.append((time.perf_counter() - begun) * 1000)
        await trio.sleep(EVERY_S)
    return statistics.quantiles(took, n=100)[98]
