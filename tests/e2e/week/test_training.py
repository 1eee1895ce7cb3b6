"""The README's command trains on two friends' PCs. It computes on the CPU, and holds a simulated card."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.support.apps.image import make_compile_line
from tests.support.apps.installed import TORCH, PyPI
from tests.support.apps.science import PYTORCH, UNUSED_OF_TORCH
from tests.support.engine import connect_to_engine
from tests.support.gpus.machines import GAME, RTX_3070_WITH_SCREEN, Machine
from tests.support.gpus.simulation import Simulation
from tests.support.homes import TIMEOUT_S, Attempt, Computer, Homes, open_terminal, pool_homes
from tests.support.programs import PATIENCE_S
from tests.support.require import ROOT
from tests.support.services import wait_for

pytestmark = [pytest.mark.xdist_group("week"), pytest.mark.timeout(1_500)]
EXAMPLE = ROOT / "examples/training"
SHORT_TIMERS = {
    "DMS_USAGE_SAMPLE_S": "2",
    "DMS_GPU_RECLAIM_AFTER_S": "2",
    "DMS_GPU_RECLAIM_QUIET_S": "4",
    "DMS_RESULTS_COPY_S": "5",
}
# The image slows every training down, so that the unchanged example lasts as long as the test needs it.
SLOW_STEPS = """
import os, time
from torch.optim.optimizer import register_optimizer_step_post_hook
register_optimizer_step_post_hook(lambda *_: os.path.exists("/tmp/finish") or time.sleep(0.03))
"""
PACKAGES = PyPI((TORCH, "numpy", "lightning==2.6.*"), UNUSED_OF_TORCH)
IMAGE = replace(
    PYTORCH,
    contents=(PACKAGES,),
    files={"/opt/packages/sitecustomize.py": SLOW_STEPS},
    layout=f"{make_compile_line('lightning', 'torch._dynamo')}\n{PYTORCH.layout}",
)


def read_readme_command() -> list[str]:
    return shlex.split(re.search(r"\./dms (run .* train\.py)$", (ROOT / "README.md").read_text(), re.M)[1])


def copy_image(lender: Computer) -> None:
    """Give the lender the image under the README's name. The machine's own engine keeps it between runs."""
    with closing(connect_to_engine()) as engine:
        engine.api.timeout = lender.engine.api.timeout = PATIENCE_S
        (image,) = lender.engine.images.load(engine.images.get(IMAGE.build()).save())
    image.tag(PYTORCH.official)


def list_card_statuses(lender: Computer) -> list[str]:
    return [card["Status"] for card in lender.site.ask("/dms/node/hardware/usage").get("GPUs", [])]


def install_card(lender: Computer, folder: Path) -> Simulation:
    """Start the lender's site again with a card, and offer it as a gamer would."""
    simulation = Simulation(folder, Machine((RTX_3070_WITH_SCREEN,)))
    simulation.write_library_cache()
    lender.environment = simulation.environment
    lender.site.cli("site", "down")
    lender.boot()
    wait_for(lambda: list_card_statuses(lender) == ["free"], what="the card")
    lender.site.cli("machines", "onboard", "--gpus", "all", "--interruptible")
    return simulation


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


@pytest.fixture
def undisturbed_run(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """The example with the image's PyTorch, outside of any site. It writes the folder `out` in `tmp_path`."""
    environment = {"PYTHONPATH": str(PACKAGES.folder()), "CUDA_VISIBLE_DEVICES": ""}
    command = [sys.executable, "-B", EXAMPLE / "train.py"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.DEVNULL) as process:
        yield process
        process.kill()


@dataclass
class Training:
    """The example's job, and its current attempt."""

    homes: Homes
    id: str
    attempt: Attempt

    def wait_for_checkpoint(self) -> int:
        """Return the step of the attempt's last checkpoint, once it has saved one."""
        self.homes.wait_until_running(self.id)
        return find_saved_step(self.attempt.wait_for_output("accuracy"))

    @contextmanager
    def expect_resume(self, *, copied_step: int | None = None) -> Iterator[Computer]:
        """Yield the lender. After the block, a new attempt must continue from the last step or `copied_step`."""
        self.wait_for_checkpoint()
        stream = self.attempt.follow_output()
        yield self.attempt.lender
        self.attempt = self.homes.wait_for_attempt(self.id, after=self.attempt)
        first_step = int(re.search(r"starting at step (\d+)", self.attempt.wait_for_output("starting"))[1])
        assert first_step >= (copied_step or find_saved_step(b"".join(stream).decode()))


def find_saved_step(output: str) -> int:
    return int(re.findall(r"^(?:interrupted at )?step (\d+)", output, re.M)[-1])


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


def test_lightning_continues_after_a_shutdown(homes: Homes, tmp_path: Path) -> None:
    shutil.copy(Path(__file__).with_name("lightning_training.py"), tmp_path / "train.py")
    with open_terminal(homes.laptop, tmp_path, *read_readme_command()) as terminal:
        job_id = homes.wait_for_job()
        first = homes.wait_for_attempt(job_id)
        first.wait_for_output("epoch 3\n")
        first.lender.shut_down()
        first.lender.boot()

        second = homes.wait_for_attempt(job_id, after=first)
        assert int(re.search(r"^epoch (\d+)", second.wait_for_output("\nepoch "), re.M)[1]) >= 3
        second.let_finish()
        assert terminal.process.wait(TIMEOUT_S) == 0
    assert (tmp_path / "out/epochs").read_text() == "300"
