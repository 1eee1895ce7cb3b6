"""The README's command trains behind two symmetric NATs, where everything passes the relay."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.apps.installed import find_python
from tests.support.folders import write_files
from tests.support.guide import list_stale_lines
from tests.support.homes import TIMEOUT_S, open_terminal, pool_homes_behind_routers
from tests.support.live.timers import SHORT_TIMERS
from tests.support.live.training import (
    EXAMPLE,
    PACKAGES,
    Training,
    copy_image,
    install_card,
    read_readme_command,
    read_readme_output,
)

pytestmark = pytest.mark.timeout(1_500)
TRAINING_S = 600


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

    assert list_stale_lines(read_readme_output("interrupted"), output) == []
    assert undisturbed_run.wait(TIMEOUT_S) == 0
    assert (project / "out/model.pt").read_bytes() == (tmp_path / "out/model.pt").read_bytes()


def test_lightning_continues_after_a_shutdown_and_the_fix_of_a_crash(tmp_path: Path) -> None:
    broken = Path(__file__).with_name("lightning_training.py").read_text()
    fixed = broken.replace("CRASH_STEP = 300", "CRASH_STEP = None")
    project = write_files(tmp_path / "project", {"train.py": broken, "requirements.txt": "lightning\n"})
    command = ("run", "--gpu", "1", "train.py")
    with pool_homes_behind_routers("nat,nat", SHORT_TIMERS) as homes:
        laptop, (lender,) = homes.laptop, homes.lenders
        copy_image(lender)
        install_card(lender, tmp_path / "gpus")
        bytes_before = laptop.count_network_bytes()

        with open_terminal(laptop, project, *command) as terminal:
            job_id = homes.wait_for_job()
            terminal.wait_for_output("epoch 1\n", TRAINING_S)
            lender.shut_down()
            lender.boot()
            assert terminal.process.wait(TRAINING_S) == 1, terminal.screen.read_text()
            output = terminal.screen.read_text()
            assert "from lightning_logs/version_0/checkpoints/epoch=0-" in output

        (project / "train.py").write_text(fixed)
        with open_terminal(laptop, project, *command) as terminal:
            assert terminal.process.wait(TRAINING_S) == 0, terminal.screen.read_text()
            assert "from lightning_logs/version_1/checkpoints/epoch=2-step=300" in terminal.screen.read_text()
            output += terminal.screen.read_text()
        assert list_stale_lines(read_readme_output("a bug"), output) == []
        assert homes.wait_for_job() == job_id
        # Each of the four epochs has saved 200 MB. The rest is for headers and acknowledgements.
        assert 600e6 < laptop.count_network_bytes() - bytes_before < 4 * 200e6 * 1.15

    undisturbed = write_files(tmp_path / "undisturbed", {"train.py": fixed})
    environment = {"PYTHONPATH": str(PACKAGES.folder()), "CUDA_VISIBLE_DEVICES": ""}
    subprocess.run(
        [find_python(PACKAGES.packages), "-B", "train.py"], cwd=undisturbed, env=environment, check=True
    )
    assert (project / "weights.txt").read_text() == (undisturbed / "weights.txt").read_text()
