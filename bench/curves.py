"""A reload of a running job's Overview with its curves, when its `metrics.csv` has 1,000,000 rows.

The floor is the same with 1,000 rows. The first reading of the long file is reported beside that of the short one.

The first reading of the event files of ended jobs stands beside TensorBoard's, from its start until it serves the last
value of each run: once with its default loader, which is written in Rust, and once with the one in Python.
"""

import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import httpx
from uv import find_uv_bin

from bench.result import Result
from bench.site import BenchSite
from dmsweb.client import Client, Job
from tests.support.deployments.event_files import encode_scalar
from tests.support.live.result_copies import IMAGE
from tests.support.services import find_free_port

SHORT_ROWS, LONG_ROWS = 1_000, 1_000_000
RELOADS = 30
EVENT_RUNS, EVENTS = int(os.environ.get("DMS_BENCH_RUNS", "10")), 100_000
EVENT_FILE = "events.out.tfevents.1700000000.bench.1.0"
TAGS = ("train/loss", "train/accuracy")
LAST_STEP = EVENTS // len(TAGS) - 1
TENSORBOARD = "tensorboard==2.21.0"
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
            event_results = _measure_event_files(client)
    reload_s = {rows: statistics.median(times[rows] for times in rounds) for rows in jobs}
    return [
        Result.at_most(2, "curves-reload", reload_s[LONG_ROWS], reload_s[SHORT_ROWS], "s"),
        Result("curves-first-reading", first_s[LONG_ROWS], first_s[SHORT_ROWS], "s"),
        *event_results,
    ]


def _measure_event_files(client: Client) -> list[Result]:
    content = b"".join(
        encode_scalar(step, step * 7919 % 99991 / 99991, tag) for step in range(LAST_STEP + 1) for tag in TAGS
    )
    with tempfile.TemporaryDirectory() as scratch:
        logs, environment = Path(scratch, "logs"), Path(scratch, "tensorboard")
        for number in range(EVENT_RUNS):
            (logs / str(number)).mkdir(parents=True)
            (logs / str(number) / EVENT_FILE).write_bytes(content)
        ours_s = sum(_time_event_reading(client, folder) for folder in logs.iterdir())
        uv = [find_uv_bin(), "--quiet"]
        subprocess.run([*uv, "venv", environment], check=True)
        subprocess.run([*uv, "pip", "install", "--compile", "--python", environment, TENSORBOARD], check=True)
        program = environment / "bin" / "tensorboard"
        return [
            Result.at_most(0.5, name, ours_s, _time_tensorboard(program, logs, load_fast), "s")
            for name, load_fast in (
                ("events-first-reading", "true"),
                ("events-first-reading-python", "false"),
            )
        ]


def _time_event_reading(client: Client, folder: Path) -> float:
    job = client.run(IMAGE, ["sh", "-c", f"mkdir out; cp {EVENT_FILE} out"], upload=folder, results="out")
    try:
        job.wait()
        begun = time.perf_counter()
        if (last_step := job.metrics()[TAGS[-1]]["positions"][-1]) != LAST_STEP:
            raise RuntimeError(f"the curve ends at step {last_step} of {LAST_STEP}")
        return time.perf_counter() - begun
    finally:
        job.delete(stop=True)


def _time_tensorboard(program: Path, logs: Path, load_fast: str) -> float:
    port, unread = find_free_port(), [folder.name for folder in logs.iterdir()]
    options = [f"--logdir={logs}", "--host=127.0.0.1", f"--port={port}", f"--load_fast={load_fast}"]

    def has_read_all(http: httpx.Client) -> bool:
        while unread:
            try:
                answer = http.get("/data/plugin/scalars/scalars", params={"run": unread[-1], "tag": TAGS[-1]})
            except httpx.TransportError:
                return False
            if not (answer.is_success and answer.json() and answer.json()[-1][1] == LAST_STEP):
                return False
            unread.pop()
        return True

    with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60, trust_env=False) as http:
        begun = time.perf_counter()
        with subprocess.Popen([program, *options], stderr=subprocess.DEVNULL) as server:
            try:
                while not has_read_all(http):
                    if server.poll() is not None or time.perf_counter() - begun > 60 * EVENT_RUNS:
                        raise RuntimeError(f"TensorBoard has not read {len(unread)} runs")
                    time.sleep(0.05)
                return time.perf_counter() - begun
            finally:
                server.terminate()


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
