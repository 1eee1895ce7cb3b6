"""The README's command trains behind two symmetric NATs, where everything passes the relay."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.guide import list_stale_lines
from tests.support.homes import TIMEOUT_S, open_terminal, pool_homes_behind_routers
from tests.support.live.timers import SHORT_TIMERS
from tests.support.live.training import (
    EXAMPLE,
    Training,
    copy_image,
    install_card,
    read_readme_command,
    read_readme_output,
)

pytestmark = [pytest.mark.xdist_group("week"), pytest.mark.timeout(1_500)]


def test_example_finishes_although_the_lender_shuts_down(
    undisturbed_run: subprocess.Popen[bytes], tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    project = shutil.copytree(EXAMPLE, tmp_path / "project")
    with pool_homes_behind_routers("symmetric,symmetric", SHORT_TIMERS) as homes:
        (lender,) = homes.lenders
        copy_image(lender)
        install_card(lender, tmp_path_factory.mktemp("gpus"))

        with open_terminal(homes.laptop, project, *read_readme_command()) as terminal:
            job_id = homes.wait_for_job()
            training = Training(homes, job_id, homes.wait_for_attempt(job_id))
            with training.expect_resume():
                lender.shut_down()
                lender.boot()
            terminal.wait_for_output(f"step {training.wait_for_checkpoint()}:")
            training.attempt.let_finish()
            assert terminal.process.wait(TIMEOUT_S) == 0
            output = terminal.screen.read_text()

    assert list_stale_lines(read_readme_output(), output) == []
    assert undisturbed_run.wait(TIMEOUT_S) == 0
    assert (project / "out/model.pt").read_bytes() == (tmp_path / "out/model.pt").read_bytes()
