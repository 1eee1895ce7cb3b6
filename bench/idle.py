"""A site at rest beside one of an earlier release: processor time, bytes written to disk, and memory.

Each is onboarded and has a finished deployment. Both are watched at the same time: alone, and then each in a pool with
another site of its release. `DMS_BENCH_WATCH_S` sets for how long, and `DMS_BENCH_FIGURES` chooses among
`idle-memory`, `idle-alone` and `idle-pooled`.

Memory is the PSS of all processes of one site, while the other is down. A site with a running service is not at rest,
because the periodic tasks for that service keep their normal intervals. The largest costs are beat's query for new
work, and Celery's event loop.

    ratio to release 0.7   alone   pooled     (watched for 60 s)
    processor time         1.05    1.10
    disk writes            1.09    1.07
    memory                 1.03

About 220 MB are 4,100 loaded modules, half of that their compiled code, and no library has a tenth of it. The
web process and the worker copy 80 MB of the pages that they share, and 60 MB even if all modules are loaded before the
fork. The worker's connections to SQLite take 12 MB, and the supervisor 15 MB.

Measure memory in a fresh clone: libraries load some packages of the tests if they find them, which adds 8 MB.
"""

import json
import os
import sys
import time
from collections.abc import Iterable
from contextlib import ExitStack

import psutil

from bench import deploy_one
from bench.result import Result
from bench.site import BenchSite

SETTLE_S = 15.0
WATCH_S = 120.0
BAR = 1.1


def run() -> list[Result]:
    """Measure both sites; the floor is the release."""
    # Both import this module.
    from bench.nomad import chosen
    from bench.release import prepare_sites

    figures = chosen(os.environ.get("DMS_BENCH_FIGURES", ""), ("idle-memory", "idle-alone", "idle-pooled"))
    results = []
    with prepare_sites() as sites, ExitStack() as running:
        if "idle-memory" in figures:
            ours, released = map(_measure_memory_alone, sites)
            results.append(Result.at_most(BAR, "idle-memory", ours, released, "MB"))
        if {"idle-alone", "idle-pooled"}.isdisjoint(figures):
            return results
        for site in sites:
            running.enter_context(site).onboard()
            deploy_one.until_running(site)
        if "idle-alone" in figures:
            results += _compare_use(sites, "idle-alone")
        if "idle-pooled" in figures:
            for site in sites:
                partner = running.enter_context(BenchSite(site.home.with_suffix(".partner"), site.code))
                partner.cli("join", json.loads(site.cli("invite", "--pool", "--json"))["Link"], "--yes")
            results += _compare_use(sites, "idle-pooled")
    return results


def _measure_memory_alone(site: BenchSite) -> float:
    """Beside another site, its PSS would have only half of the libraries that both load."""
    with site:  # the first start compiles the code, which leaves memory behind
        site.onboard()
    with site:
        return memory_at_rest_mb(site)


def _compare_use(sites: tuple[BenchSite, BenchSite], name: str) -> list[Result]:
    watch_s = float(os.environ.get("DMS_BENCH_WATCH_S", WATCH_S))
    time.sleep(2 * SETTLE_S)
    before = {site: (processor_s(site), _count_written_bytes(site)) for site in sites}
    time.sleep(watch_s)
    print(f"{name}: processes", *(len(list_processes(site)) for site in sites), file=sys.stderr)
    percent = [100 * (processor_s(site) - before[site][0]) / watch_s for site in sites]
    written = [(_count_written_bytes(site) - before[site][1]) / 1e6 * 60 / watch_s for site in sites]
    return [
        Result.at_most(BAR, f"{name}-processor", percent[0], percent[1], "% of a core"),
        Result.at_most(BAR, f"{name}-written", written[0], written[1], "MB/min"),
    ]


def _count_written_bytes(site: BenchSite) -> int:
    return sum(process.io_counters().write_bytes for process in list_processes(site))


def memory_at_rest_mb(site: BenchSite) -> float:
    """Let a site settle that has just started, and return the PSS of all its processes."""
    time.sleep(SETTLE_S)
    return memory_mb(list_processes(site))


def memory_mb(processes: Iterable[psutil.Process]) -> float:
    """Return the sum of their PSS."""
    return float(sum(process.memory_full_info().pss for process in processes)) / 1e6


def list_processes(site: BenchSite) -> list[psutil.Process]:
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
    times = [process.cpu_times() for process in list_processes(site)]
    return sum(
        cpu_times.user + cpu_times.system + cpu_times.children_user + cpu_times.children_system
        for cpu_times in times
    )
