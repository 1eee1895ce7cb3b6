"""An array of 1,000 tasks and one of 10,000 on PostgreSQL, over 200 simulated nodes.

The site is real. A simulated node has the rows of a worker node, and reports each start and each end at once. It runs
nothing, so the time is that of the site. DMS_BENCH_TASKS sets the smaller count, and DMS_BENCH_NODES that of the nodes.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from bench import idle
from bench.result import Result
from bench.site import BenchSite
from tests.support.services import postgres_cluster

if TYPE_CHECKING:
    from bench.sim.fleet import Fleet

TASKS, NODES, FACTOR, BAR = 1_000, 200, 10, 12.0
TASK = {
    "type": "task",
    "executor": "docker",
    "resources": {"cpu": {"cores": 1}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}},
    "execution": {"type": "docker", "image": "dms.local/base:1", "cmd": ["true"]},
}
ENSEMBLE = json.dumps({"allocations": {"work": TASK}, "nodes": {"any": {"allocations": ["work"]}}})
STALL_S = 120


def run() -> list[Result]:
    """Measure the small array and then the large one, which so has the rows of the small one behind it."""
    tasks = int(os.environ.get("DMS_BENCH_TASKS") or TASKS)
    with postgres_cluster() as url:
        os.environ["DATABASE_URL"] = url
        with BenchSite(Path(os.environ["DMS_HOME"])) as site:
            fleet = _fleet(int(os.environ.get("DMS_BENCH_NODES") or NODES))
            few_s, _ = _array(site, fleet, tasks)
            many_s, processor_s = _array(site, fleet, FACTOR * tasks)
    return [
        Result.at_most(BAR, "scale", many_s, few_s, "s"),
        Result("scale-rate", FACTOR * tasks / many_s, tasks / few_s, "tasks/s"),
        Result("scale-task", 1000 * processor_s / (FACTOR * tasks), 0, "ms of the site's processor time"),
    ]


def _fleet(count: int) -> Fleet:
    import django

    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    django.setup()
    from bench.sim.fleet import Fleet

    return Fleet(count)


def _array(site: BenchSite, fleet: Fleet, count: int) -> tuple[float, float]:
    """Return the seconds from the request to the end of the array, and the site's processor time for it."""
    from deployments.models import Array

    begun, processor_s = time.monotonic(), idle.processor_s(site)
    body = {"Ensemble": ENSEMBLE, "Indices": f"1-{count}", "Name": f"scale-{count}"}
    array = Array.objects.filter(pk=site.post("/dms/node/deployment/array/new", body)["Array"]["ID"])
    done, moved_at = 0, begun
    while not (row := array.only("done", "ended_at", "reason").get()).ended_at:
        if not fleet.answer():
            time.sleep(0.1)
        if row.done // 500 > done // 500:
            print(
                f"{row.done} of {count} after {time.monotonic() - begun:.0f} s", file=sys.stderr, flush=True
            )
        if row.done > done:
            done, moved_at = row.done, time.monotonic()
        elif time.monotonic() > moved_at + STALL_S:
            break
    if row.done != count:
        raise RuntimeError(f"only {row.done} of {count} tasks are done: {row.reason}")
    return time.monotonic() - begun, idle.processor_s(site) - processor_s
