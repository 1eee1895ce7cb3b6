"""An idle site: memory of all its processes (sum of PSS) and the processor time that they take.

These are plain figures. The bench `release` compares the memory with that of an earlier release.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterable
from pathlib import Path

import psutil

from bench.result import Result
from bench.site import BenchSite

SETTLE_S = 15.0
WATCH_S = 30.0


def run() -> list[Result]:
    """Bring a site up, let it settle, watch it do nothing."""
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as folder, BenchSite(Path(folder) / "home") as site:
        memory = memory_at_rest_mb(site)
        before, begun = processor_s(site), time.monotonic()
        time.sleep(WATCH_S)
        percent = 100 * (processor_s(site) - before) / (time.monotonic() - begun)
    return [Result("idle-memory", memory, 0.0, "MB"), Result("idle-processor", percent, 0.0, "% of a core")]


def memory_at_rest_mb(site: BenchSite) -> float:
    """Let a site settle that has just started, and return the PSS of all its processes."""
    time.sleep(SETTLE_S)
    return memory_mb(_processes(site))


def memory_mb(processes: Iterable[psutil.Process]) -> float:
    """Return the sum of their PSS."""
    return float(sum(process.memory_full_info().pss for process in processes)) / 1e6


def _processes(site: BenchSite) -> list[psutil.Process]:
    """Return the supervisor and everything below it, also what `status` does not list."""
    from dmsweb.home import Home
    from dmsweb.launch.processes.table import find_supervisor_pid

    pid = find_supervisor_pid(Home(site.home))
    if not pid:
        raise RuntimeError(f"the site in {site.home} has ended")
    supervisor = psutil.Process(pid)
    return [supervisor, *supervisor.children(recursive=True)]


def processor_s(site: BenchSite) -> float:
    """Return the processor time that all processes of a site have taken."""
    times = [process.cpu_times() for process in _processes(site)]
    return sum(
        cpu_times.user + cpu_times.system + cpu_times.children_user + cpu_times.children_system
        for cpu_times in times
    )
