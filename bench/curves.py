"""A reload of a running job's Overview with its curves, when its `metrics.csv` has 1,000,000 rows.

The floor is the same with 1,000 rows. The first reading of the long file is reported beside that of the short one.
"""

from __future__ import annotations

import os
import statistics
import time
from pathlib import Path

import httpx

from bench.result import Result
from bench.site import BenchSite
from dmsweb.client import Client, Job
from tests.support.live.result_copies import IMAGE

SHORT_ROWS, LONG_ROWS = 1_000, 1_000_000
RELOADS = 30
TRAINING = """
mkdir out; echo epoch,step,train_loss,val_accuracy >out/metrics.csv
i=0; while [ $i -lt $0 ]; do
  i=$((i+1)); echo $((i/1000)),$i,0.$((i*7919%99991)),0.$((i*31%9973))
done >>out/metrics.csv
echo written; sleep 3600
"""


def run() -> list[Result]:
    """Reload the pages of both jobs in turns, and return the medians."""
    with (
        BenchSite(Path(os.environ["DMS_HOME"])) as site,
        httpx.Client(follow_redirects=True, timeout=60) as browser,
    ):
        site.cli("machines", "onboard")
        site.log_in(browser)
        with Client(home=site.home) as client:
            jobs = {rows: _start_training(client, rows) for rows in (SHORT_ROWS, LONG_ROWS)}
            try:
                first_s = {rows: _time_first_reading(job, rows) for rows, job in jobs.items()}
                rounds = [
                    {
                        rows: _time_reload(browser, f"{site.url}/deployments/{job.id}/")
                        for rows, job in jobs.items()
                    }
                    for _ in range(RELOADS)
                ]
            finally:
                for job in jobs.values():
                    job.delete(stop=True)
    reload_s = {rows: statistics.median(times[rows] for times in rounds) for rows in jobs}
    return [
        Result.at_most(2, "curves-reload", reload_s[LONG_ROWS], reload_s[SHORT_ROWS], "s"),
        Result("curves-first-reading", first_s[LONG_ROWS], first_s[SHORT_ROWS], "s"),
    ]


def _start_training(client: Client, rows: int) -> Job:
    job = client.run(IMAGE, ["sh", "-c", TRAINING, str(rows)], results="out", cpu=0.5, stop_timeout=1)
    next(line for line in job.logs(follow=True) if line == "written")
    return job


def _time_first_reading(job: Job, rows: int) -> float:
    begun = time.perf_counter()
    if (last_step := job.metrics()["train_loss"]["positions"][-1]) != rows:
        raise RuntimeError(f"the curve ends at step {last_step} of {rows}")
    return time.perf_counter() - begun


def _time_reload(browser: httpx.Client, url: str) -> float:
    begun = time.perf_counter()
    browser.get(url).raise_for_status()
    if "data-columns" not in browser.get(f"{url}metrics/").text:
        raise RuntimeError("the card has no curves")
    return time.perf_counter() - begun
