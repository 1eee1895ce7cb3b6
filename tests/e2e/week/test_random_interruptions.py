"""A job on two lenders is interrupted again and again. It never loses a checkpoint, and finishes only when it is done.

A release takes two interruptions that need a real engine and real processes, and a soak draws from all of them.
DMS_INTERRUPTIONS=SEED:COUNT repeats such a draw.
"""

import os
from collections.abc import Iterator
from itertools import islice
from random import Random

import pytest

from tests.e2e.week import interruptions
from tests.e2e.week.interruptions import INTERRUPTIONS, MOMENTS, Interruption, Job, Moment, run_revision
from tests.support.examples import get_search_seed, is_soak
from tests.support.homes import Homes

pytestmark = pytest.mark.timeout(600)
RELEASE_PLAN = (
    (interruptions.evict_while_laptop_is_off, interruptions.at_any_time),
    (interruptions.cut_power_during_restore, interruptions.while_it_saves),
)


def draw_interruptions(chance: Random) -> Iterator[tuple[Interruption, Moment]]:
    """Yield rounds in which each interruption comes once."""
    while True:
        for interruption in chance.sample(INTERRUPTIONS, len(INTERRUPTIONS)):
            yield interruption, chance.choice(MOMENTS)


CHOSEN = os.environ.get("DMS_INTERRUPTIONS")
SEED, COUNT = map(int, CHOSEN.split(":")) if CHOSEN else (get_search_seed(), 100)
PLAN = tuple(islice(draw_interruptions(Random(SEED)), COUNT)) if CHOSEN or is_soak() else RELEASE_PLAN


@pytest.fixture(scope="module")
def job(homes: Homes, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Job]:
    for lender in homes.lenders:
        # A transfer of the checkpoint takes about a second, so that an interruption can hit it.
        lender.site.cli("machines", "preferences", "--set", "guest_mbits=40")
    folder = tmp_path_factory.mktemp("counter")
    job_id = run_revision(homes, folder, 1)
    yield Job(homes, job_id, homes.wait_for_attempt(job_id), Random(SEED), folder)
    for lender in homes.lenders:
        lender.site.cli("machines", "preferences", "--set", "guest_mbits=")


@pytest.mark.parametrize(("interrupt", "moment"), PLAN)
def test_job_keeps_its_checkpoint(job: Job, interrupt: Interruption, moment: Moment) -> None:
    if job.is_lost:
        pytest.fail("an earlier interruption has failed", pytrace=False)
    job.is_lost = True
    job.homes.wait_until_running(job.id)
    job.attempt.wait_for_output("saved")

    interrupt(job, moment)

    job.is_lost = False


def test_job_finishes_with_the_results_of_its_last_attempt(job: Job) -> None:
    last_writer = job.read_start_line()["name"]

    job.attempt.let_finish()
    job.run_command("deployments", "wait", job.id, "--results", f"out:{job.folder / 'out'}")

    assert job.homes.read_job(job.id)["outcome"] == "completed"
    assert (job.folder / "out/checkpoint").read_bytes().split()[1:3] == [last_writer.encode(), b"finished"]
