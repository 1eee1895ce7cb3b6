"""An array of short tasks against Nomad's batch job of the same count, and lists while 10,000 tasks wait.

Both offer one core, and a task asks for a twentieth of it, so both run twenty at once. `array-nomad` needs root, and
the program `nomad` on PATH. DMS_BENCH_TASKS sets the count, and DMS_BENCH_FIGURES=array-list measures only that figure.

`array-nomad` times `--array 1-500%20` of a task that prints a line, from the request to the last `die`. It takes 10 to
20 minutes, and `bench.nomad` describes the conditions. `array-list` requests Home, two pages of the list and its REST
resource: 113 ms beside 10,000 waiting tasks, and as long beside 10.
"""

import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from bench import list as lists
from bench.nomad import Work, both, chosen, ensemble_for
from bench.result import Result
from bench.site import BenchSite
from bench.turns import in_turns

if TYPE_CHECKING:
    from django.test import Client

FIGURES = ("array-nomad", "array-list")
TASKS, AT_ONCE, ROUNDS = 500, 20, 2
NOMAD_BAR, BAR = 0.9, 1.1
INFO = "/dms/node/deployment/info/array"
FEW, MANY = 10, 10_000
LISTS = ("/", "/deployments/", "/deployments/?status=queued&sort=name", "/api/v1/deployments/")


@contextmanager
def on_site(site: BenchSite, work: Work, mark: str) -> Iterator[None]:
    """Have the work on the site as an array. The context ends when all its tasks are done."""
    source = json.dumps(ensemble_for(work, mark, count=1))
    body = {"Ensemble": source, "Indices": f"1-{work.each}%{AT_ONCE}", "Name": mark}
    asked = {"ID": site.post("/dms/node/deployment/array/new", body)["Array"]["ID"], "Limit": 0}
    yield
    limit = time.monotonic() + work.patience_s
    while (array := site.post(INFO, asked)["Array"])["State"] == "running" and time.monotonic() < limit:
        time.sleep(0.2)
    if array["Done"] != work.each:
        raise RuntimeError(f"only {array['Done']} of {work.each} tasks are done: {array['Reason']}")


def against_nomad(count: int) -> Result:
    """Measure both in turns, from the request to the end of the last container."""
    work = Work(
        "array-nomad", NOMAD_BAR, ROUNDS, 1, count, short=True, cores=1 / AT_ONCE, patience_s=300 + 3 * count
    )
    with both() as pair:
        return pair.compared(work, on_site)


def _lists_beside(client: Client, waiting: int) -> float:
    """Return the milliseconds that all of `LISTS` take while an array has so many waiting tasks."""
    from bench.crowd import add_array

    place = lists.place()
    array = add_array(waiting, node=place["node"], owner=place["owners"][0])
    try:
        return sum(lists.ask(client, path).median_ms for path in LISTS)
    finally:
        array.delete()


def while_tasks_wait() -> Result:
    """Measure the lists beside an array of many waiting tasks, and beside one of few."""
    with tempfile.TemporaryDirectory(prefix="dms-bench-list-") as folder:
        client = lists.site(Path(folder))["admin"]
        from bench.crowd import add

        add(0, FEW, **lists.place())
        turns = {f"{count:,} tasks": partial(_lists_beside, client, count) for count in (MANY, FEW)}
        return Result.at_most(BAR, "array-list", *in_turns(5, turns), "ms")


def run() -> list[Result]:
    """Measure the figures that are asked for."""
    count = int(os.environ.get("DMS_BENCH_TASKS") or TASKS)
    ways = {"array-nomad": partial(against_nomad, count), "array-list": partial(while_tasks_wait)}
    results = []
    for figure in chosen(os.environ.get("DMS_BENCH_FIGURES", ""), FIGURES):
        print(figure, file=sys.stderr, flush=True)
        results.append(ways[figure]())
    return results
