"""Run the README's training example on a lender's simulated GPU."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from tests.support.apps.image import Image
from tests.support.apps.installed import TORCH, PyPI, Wheels, find_python
from tests.support.apps.science import UNUSED_OF_TORCH
from tests.support.engine import connect_to_engine
from tests.support.gpus.machines import RTX_3070_WITH_SCREEN, Machine
from tests.support.gpus.simulation import Simulation
from tests.support.homes import Attempt, Computer, Homes
from tests.support.programs import PATIENCE_S
from tests.support.python_jobs import PYTHON_FOR_TORCH
from tests.support.require import ROOT
from tests.support.services import wait_for

EXAMPLE = ROOT / "examples/training"
PACKAGES = PyPI((TORCH, "numpy", "tqdm"), UNUSED_OF_TORCH)
# Python's image, with a folder of wheels in the place of the index.
PYTHON_WITH_WHEELS = replace(
    PYTHON_FOR_TORCH,
    contents=(*PYTHON_FOR_TORCH.contents, Wheels((TORCH, "numpy", "tqdm"))),
    files={"/etc/uv/uv.toml": 'no-index = true\nfind-links = ["/opt/wheels"]\n'},
    layout=f"{PYTHON_FOR_TORCH.layout}ENV DMS_GPU_CHECK=off\n",  # a simulated card cannot compute
)
# This slows every training down, so that the unchanged example lasts as long as the test needs it.
SLOW_STEPS = """
import importlib.util, os, time
if importlib.util.find_spec("torch"):
    from torch.optim.optimizer import register_optimizer_step_post_hook
    register_optimizer_step_post_hook(lambda *_: os.path.exists("/tmp/finish") or time.sleep(0.03))
"""
SLOW_PYTHON = replace(
    PYTHON_WITH_WHEELS, files={**PYTHON_WITH_WHEELS.files, "/opt/packages/sitecustomize.py": SLOW_STEPS}
)


def read_readme_command(script: str = "train.py") -> list[str]:
    """Return the README's `run` for a terminal in the project's folder, which may be a copy of the example."""
    command = re.search(r"^ +dms (run .*) train\.py$", (ROOT / "README.md").read_text(), re.M)[1]
    return [*shlex.split(command), script]


def read_readme_output(containing: str) -> str:
    """Return the lines of that command's output that the README shows in the block with this text."""
    blocks = re.findall(r"```text\n(.*?)```", (ROOT / "README.md").read_text(), re.S)
    (shown,) = (block for block in blocks if containing in block)
    return re.sub(r"^(\.\.\.|\$ .*)\n", "", shown, flags=re.M)


def copy_image(lender: Computer, image: Image = SLOW_PYTHON) -> None:
    """Let the lender offer the image under its official name. The machine's own engine keeps it between runs."""
    with closing(connect_to_engine()) as engine:
        engine.api.timeout = lender.engine.api.timeout = PATIENCE_S
        (loaded,) = lender.engine.images.load(engine.images.get(image.build()).save())
    loaded.tag(image.official)
    lender.site.cli("machines", "allow", "images", image.official)


def start_undisturbed_run(folder: Path) -> subprocess.Popen[bytes]:
    """Run the example with the image's PyTorch, outside of any site."""
    environment = {"PYTHONPATH": str(PACKAGES.folder()), "CUDA_VISIBLE_DEVICES": "", "TQDM_DISABLE": "1"}
    command = [find_python(PACKAGES.packages), "-B", EXAMPLE / "train.py"]
    return subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.DEVNULL)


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
    return int(re.findall(r"step (\d+)[:\n]", output)[-1])
