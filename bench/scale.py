"""Arrays on PostgreSQL, over 200 simulated nodes: two worker processes against one, and 10,000 tasks.

The site is real. A simulated node has the rows of a worker node, and reports each start and each end at once. It runs
nothing, so the time is that of the site. DMS_BENCH_FIGURES chooses `scale-workers` or `scale-long`. DMS_BENCH_TASKS
sets the size of their arrays, and DMS_BENCH_NODES the number of nodes.

It needs PostgreSQL's programs. `scale-workers` takes four minutes: it runs arrays of 400 tasks, twice with one worker
and twice with two. `scale-long` takes 986 s, and a task costs the site 133 ms of processor time. The two cores are then
98 % busy, because PostgreSQL and the simulated nodes share them.
"""

import json
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

import psutil

from bench import idle
from bench.nomad import chosen
from bench.result import Result
from bench.site import BenchSite
from bench.turns import in_turns
from tests.support.services import run_postgres

if TYPE_CHECKING:
    from bench.sim.fleet import Fleet

NODES, ROUNDS = 200, 2
WARM_UP_TASKS, SHORT_TASKS, LONG_TASKS = 32, 400, 10_000
WORKERS_BAR, LONG_BAR = 1.5, 1.2
TASK = {
    "type": "task",
    "executor": "docker",
    "resources": {"cpu": {"cores": 1}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}},
    "execution": {"type": "docker", "image": "dms.local/base:1", "cmd": ["true"]},
}
ENSEMBLE = json.dumps({"allocations": {"work": TASK}, "nodes": {"any": {"allocations": ["work"]}}})
POLL_S, PROGRESS_S, STALL_S = 0.2, 15, 120


@dataclass(frozen=True, slots=True)
class ArrayRun:
    """The seconds from the request until each task was done, in ascending order, and the site's processor time."""

    done_after_s: list[float]
    processor_s: float

    @property
    def rate(self) -> float:
        """Tasks in a second."""
        return len(self.done_after_s) / self.done_after_s[-1]

    @property
    def task_ms(self) -> float:
        """The site's processor time for one task, without that of PostgreSQL."""
        return 1000 * self.processor_s / len(self.done_after_s)


def run() -> list[Result]:
    """Measure the chosen figures on one database."""
    measures = {"scale-workers": _compare_workers, "scale-long": _measure_long_array}
    figures = chosen(os.environ.get("DMS_BENCH_FIGURES", ""), list(measures))
    # As on a real server. Without it the planner has no statistics, and dead rows stay.
    with run_postgres(autovacuum=True) as url:
        os.environ["DATABASE_URL"] = url
        return [result for figure in figures for result in measures[figure]()]


def _compare_workers() -> list[Result]:
    def measure_rate(workers: int) -> float:
        with _start_site(workers) as site:
            return _run_array(site, int(os.environ.get("DMS_BENCH_TASKS") or SHORT_TASKS)).rate

    rates = in_turns(
        ROUNDS, {"two workers": partial(measure_rate, 2), "one worker": partial(measure_rate, 1)}
    )
    return [Result.at_least(WORKERS_BAR, "scale-workers", *rates, "tasks/s")]


def _measure_long_array() -> list[Result]:
    """Compare the time of the last tenth of an array with that of its first tenth."""
    with _start_site(workers=2) as site:
        array = _run_array(site, int(os.environ.get("DMS_BENCH_TASKS") or LONG_TASKS))
    times = array.done_after_s
    tenth = len(times) // 10
    return [
        Result.at_most(LONG_BAR, "scale-long", times[-1] - times[-1 - tenth], times[tenth - 1], "s"),
        Result("scale-rate", array.rate, 0, "tasks/s"),
        Result("scale-task", array.task_ms, 0, "ms of the site's processor time"),
    ]


@contextmanager
def _start_site(workers: int) -> Iterator[BenchSite]:
    os.environ["DMS_WORKER_PROCESSES"] = str(workers)
    with BenchSite(Path(os.environ["DMS_HOME"])) as site:
        _get_fleet().answer()  # the nodes were silent while the site was down
        _run_array(site, WARM_UP_TASKS)
        yield site


@cache
def _get_fleet() -> Fleet:
    import django

    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    django.setup()
    from bench.sim.fleet import Fleet

    return Fleet(int(os.environ.get("DMS_BENCH_NODES") or NODES))


def _run_array(site: BenchSite, count: int) -> ArrayRun:
    """Run an array, and print its progress. Give up only if it stands still."""
    from deployments.models import Array

    begun, processor_s = time.monotonic(), idle.processor_s(site)
    psutil.cpu_percent()  # the next call reports the time since this one
    body = {"Ensemble": ENSEMBLE, "Indices": f"1-{count}", "Name": f"scale-{Array.objects.count()}"}
    array = Array.objects.filter(pk=site.post("/dms/node/deployment/array/new", body)["Array"]["ID"])
    done_after_s: list[float] = []
    printed_s = moved_s = 0.0
    while len(done_after_s) < count:
        if not _get_fleet().answer():
            time.sleep(POLL_S)
        done, ended_at, reason = array.values_list("done", "ended_at", "reason").get()
        elapsed_s = time.monotonic() - begun
        if done > len(done_after_s):
            done_after_s += [elapsed_s] * (done - len(done_after_s))
            moved_s = elapsed_s
        elif ended_at or elapsed_s > moved_s + STALL_S:
            raise RuntimeError(f"only {done} of {count} tasks are done: {reason}")
        if elapsed_s > printed_s + PROGRESS_S:
            printed_s = elapsed_s
            print(f"{done} of {count} after {elapsed_s:.0f} s", file=sys.stderr, flush=True)
    measured = ArrayRun(done_after_s, idle.processor_s(site) - processor_s)
    cost = f"{measured.task_ms:.0f} ms of the site for each, the machine {psutil.cpu_percent():.0f} % busy"
    print(f"{count} tasks in {moved_s:.1f} s: {cost}", file=sys.stderr, flush=True)
    return measured
