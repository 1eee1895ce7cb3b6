"""`dms compare` of 100 ended runs with 100,000 rows each, once the site has read them.

The floor is the same command for 10 such runs. The request alone, without the start of the command, is reported too,
and so is the first reading of all runs beside that of the ten.
"""

import os
import statistics
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from bench.result import Result
from bench.site import BenchSite
from dmsweb.client import Client, JobArray

FEW_RUNS, MANY_RUNS, ROWS = 10, 100, 100_000
ROUNDS = 15
TRAINING = f"""
mkdir out; awk -v seed=$SEED 'BEGIN {{
  srand(seed); print "step,train_loss,val_accuracy"
  for (step = 1; step <= {ROWS}; step++) printf "%d,%.5f,%.5f\\n", step, rand() + 1000 / step, rand()
}}' >out/metrics.csv
"""


def run() -> list[Result]:
    """Compare both sweeps in turns, and return the medians."""
    with BenchSite(Path(os.environ["DMS_HOME"])) as site:
        site.cli("machines", "onboard")
        with Client(home=site.home) as client:
            few, many = (_run_sweep(client, count) for count in (FEW_RUNS, MANY_RUNS))
            try:
                command, request = partial(_compare_by_command, site), client.compare
                first_s = [_time_call(request, sweep) for sweep in (many, few)]
                command_s, request_s = (_time_in_turns(call, many, few) for call in (command, request))
            finally:
                for sweep in (few, many):
                    sweep.delete()
    return [
        Result.at_most(2, "compare", *command_s, "s"),
        Result("compare-request", *request_s, "s"),
        Result("compare-first-reading", first_s[0], first_s[1], "s"),
    ]


def _run_sweep(client: Client, count: int) -> JobArray:
    grid = {"SEED": list(range(count))}
    return client.run(None, ["sh", "-c", TRAINING], results="out", grid=grid).wait()


def _compare_by_command(site: BenchSite, sweep: JobArray) -> None:
    table = site.cli("compare", sweep.id).splitlines()
    if len(table) != sweep.info["Total"] + 1 or "best val_accuracy" not in table[0]:
        raise RuntimeError(f"the table is incomplete: {table[:3]}")


def _time_in_turns(call: Callable[[JobArray], object], many: JobArray, few: JobArray) -> tuple[float, float]:
    many_s, few_s = zip(
        *((_time_call(call, many), _time_call(call, few)) for _ in range(ROUNDS)), strict=True
    )
    return statistics.median(many_s), statistics.median(few_s)


def _time_call(call: Callable[[JobArray], object], sweep: JobArray) -> float:
    begun = time.perf_counter()
    call(sweep)
    return time.perf_counter() - begun
