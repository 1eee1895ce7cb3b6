"""A job on two lenders is interrupted at random. It never loses a checkpoint, and finishes only when it is done.

A failure prints the seed and the interruptions so far. DMS_INTERRUPTIONS=SEED:COUNT repeats them.
"""

import os
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from tests.e2e.week.interruptions import (
    INTERRUPTIONS,
    MOMENTS,
    Interruption,
    Job,
    Moment,
    run_revision,
)
from tests.support.examples import get_search_length, get_search_seed
from tests.support.homes import Homes, pool_homes

# Together they draw a shutdown, a move, a crash with new code, a full disk, a download and the end of the agreement.
CI_COUNTS_BY_SEED = {11: 2, 139: 2, 27: 1}
SHORT_TIMERS = {
    "DMS_PART_BACKOFF_MAX_S": "2",
    "DMS_JOB_BACKOFF_MAX_S": "2",
    "DMS_OUTGOING_BACKOFF_MAX_S": "2",
    "DMS_REPLACE_PAUSE_S": "1",
    "DMS_RESULTS_COPY_S": "2",
    "DMS_RESULTS_SETTLE_S": "0.2",
    # A machine counts as offline after DMS_PART_LOST_S, which must exceed a lease and its stop by 5 s.
    "DMS_JOB_LEASE_S": "4",
    "DMS_JOB_LEASE_BUSY_MAX_S": "4",
    "DMS_LAPSE_STOP_GRACE_S": "1",
    "DMS_PART_LOST_S": "10",
    "DMS_JOB_REPORT_S": "2",
}


def draw_interruptions(chance: Random) -> Iterator[tuple[Interruption, Moment]]:
    """Yield rounds in which each interruption comes once."""
    while True:
        for interruption in chance.sample(INTERRUPTIONS, len(INTERRUPTIONS)):
            yield interruption, chance.choice(MOMENTS)


@pytest.fixture
def homes() -> Iterator[Homes]:
    with pool_homes(2, SHORT_TIMERS) as homes:
        for lender in homes.lenders:
            # A transfer of the checkpoint takes about a second, so that an interruption can hit it.
            lender.site.cli("machines", "preferences", "--set", "guest_mbits=40")
        yield homes


def interrupt_job(homes: Homes, parent_folder: Path, seed: int, count: int) -> None:
    print(f"DMS_INTERRUPTIONS={seed}:{count}")
    chance, folder = Random(seed), parent_folder / f"seed-{seed}"
    plan = list(islice(draw_interruptions(chance), count))
    job_id = run_revision(homes, folder, 1)
    job = Job(homes, job_id, homes.wait_for_attempt(job_id), chance, folder)

    for number, (interrupt, moment) in enumerate(plan, 1):
        homes.wait_until_running(job.id)
        print(f"{time.strftime('%X')} {number}. {interrupt.__name__} {moment.__name__}")
        job.attempt.wait_for_output("saved")
        interrupt(job, moment)

    last_writer = job.read_start_line()["name"]
    job.attempt.let_finish()
    job.run_command("deployments", "wait", job.id, "--results", f"out:{folder / 'out'}")
    assert homes.read_job(job.id)["outcome"] == "completed"
    assert (folder / "out/checkpoint").read_bytes().split()[1:3] == [last_writer.encode(), b"finished"]


@pytest.mark.ci
@pytest.mark.timeout(600)
def test_three_jobs_survive_a_few_interruptions(homes: Homes, tmp_path: Path) -> None:
    for seed, count in CI_COUNTS_BY_SEED.items():
        interrupt_job(homes, tmp_path, seed, count)


@pytest.mark.timeout(3_600)
def test_job_survives_many_interruptions(homes: Homes, tmp_path: Path) -> None:
    chosen = os.environ.get("DMS_INTERRUPTIONS") or f"{get_search_seed() + 1}:{get_search_length(100)}"
    for run in chosen.split(","):
        interrupt_job(homes, tmp_path, *map(int, run.split(":")))
