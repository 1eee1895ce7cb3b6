"""The README's command trains on two friends' PCs. It computes on the CPU, and holds a simulated card."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.gpus.machines import GAME, RTX_3070_WITH_SCREEN
from tests.support.gpus.simulation import Simulation
from tests.support.homes import TIMEOUT_S, Computer, Homes, open_terminal, pool_homes
from tests.support.live.timers import SHORT_TIMERS
from tests.support.live.training import EXAMPLE, Training, copy_image, install_card, read_readme_command

pytestmark = pytest.mark.timeout(1_500)


@pytest.fixture(scope="module")
def pooled_homes() -> Iterator[Homes]:
    with pool_homes(2, SHORT_TIMERS) as homes:
        with ThreadPoolExecutor() as pool:
            list(pool.map(copy_image, homes.lenders))
        yield homes


@pytest.fixture(scope="module")
def cards(pooled_homes: Homes, tmp_path_factory: pytest.TempPathFactory) -> Mapping[Computer, Simulation]:
    return {lender: install_card(lender, tmp_path_factory.mktemp("gpus")) for lender in pooled_homes.lenders}


@pytest.fixture
def homes(pooled_homes: Homes, cards: Mapping[Computer, Simulation]) -> Iterator[Homes]:
    yield pooled_homes
    for computer in (*pooled_homes.lenders, pooled_homes.laptop):
        computer.boot()
    for job in pooled_homes.laptop.list_jobs():
        pooled_homes.laptop.site.cli("delete", job["id"], "--stop")


def test_example_ends_with_the_weights_of_an_undisturbed_run(
    homes: Homes,
    cards: Mapping[Computer, Simulation],
    undisturbed_run: subprocess.Popen[bytes],
    tmp_path: Path,
) -> None:
    laptop, project = homes.laptop, shutil.copytree(EXAMPLE, tmp_path / "project")
    with open_terminal(laptop, project, *read_readme_command()) as terminal:
        job_id = homes.wait_for_job()
        training = Training(homes, job_id, homes.wait_for_attempt(job_id))
        with training.expect_resume() as lender:
            lender.shut_down()
            lender.boot()
        with training.expect_resume() as lender:
            lender.cut_power()
            lender.boot()
        terminal.wait_for_output(f"step {training.wait_for_checkpoint()}:")
        terminal.close()
    training.attempt.wait_for_output(f"step {training.wait_for_checkpoint() + 100}:")

    with training.expect_resume() as lender:
        laptop.site.cli("site", "down")
        laptop.cut_power()
        cards[lender].change_card(0, processes=(replace(GAME, pid=os.getpid()),))
        training.attempt.wait_until_ended()
        cards[lender].change_card(0, processes=RTX_3070_WITH_SCREEN.processes)
    laptop.boot()

    with training.expect_resume():
        laptop.site.cli("stop", job_id, "--wait")
        laptop.site.cli("start", job_id)

    copied_step = training.wait_for_checkpoint()
    homes.wait_for_copy()
    with training.expect_resume(copied_step=copied_step) as lender:
        lender.cut_power()
        homes.move_from_copy(job_id)

    training.attempt.let_finish()
    with open_terminal(
        laptop, project, "deployments", "wait", job_id, "--attach", "--results", "out"
    ) as terminal:
        terminal.wait_for_output("finished")
        assert terminal.process.wait(TIMEOUT_S) == 0
    assert undisturbed_run.wait(TIMEOUT_S) == 0
    for name in ("out/model.pt", "out/metrics.csv"):
        assert (project / name).read_bytes() == (tmp_path / name).read_bytes()
