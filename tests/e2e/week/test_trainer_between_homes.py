"""A repository with the Hugging Face Trainer trains in another home, with a local index and hub."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from huggingface_hub import snapshot_download

from dmsweb.testbed.rules.plan import INTERNET
from dmsweb.testbed.shell import build_netns_prefix
from tests.support import package_server
from tests.support.apps.installed import TORCH, Installed, Wheels
from tests.support.folders import write_files
from tests.support.homes import Computer, Homes, open_terminal, pool_homes_behind_routers
from tests.support.live.timers import SHORT_TIMERS
from tests.support.live.training import copy_image, install_card
from tests.support.python_jobs import PYTHON_FOR_TORCH
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(1_500)

PORTS = {"index": 8801, "hub": 8802}
VARIABLES = f"UV_DEFAULT_INDEX=http://{INTERNET}:8801/simple HF_ENDPOINT=http://{INTERNET}:8802"
# A simulated card cannot compute.
IMAGE = replace(PYTHON_FOR_TORCH, layout=f"ENV DMS_GPU_CHECK=off {VARIABLES}\n{PYTHON_FOR_TORCH.layout}")
WHEELS = Wheels((TORCH, "transformers", "accelerate"))
COMMAND = ("run", "--gpu", "1", "--secret", "HF_TOKEN", "train.py")
PRIVATE = "a-private-word"
TRAINING_S = 600


@dataclass(frozen=True)
class Distilgpt2(Installed):
    place = "model"

    def fill(self, folder: Path) -> None:
        patterns = ["*.json", "merges.txt", "model.safetensors"]
        # One worker reuses its connection. To open another fails if HF_HUB_ETAG_TIMEOUT is huge, as for mirrors.
        snapshot_download(
            "distilbert/distilgpt2",
            local_dir=folder,
            allow_patterns=patterns,
            ignore_patterns="*/*",
            max_workers=1,
        )


@contextmanager
def run_server(homes: Homes, kind: str, folder: Path, log: Path) -> Iterator[None]:
    command = [sys.executable, package_server.__file__, kind, folder, INTERNET, str(PORTS[kind])]
    prefix = build_netns_prefix(homes.laptop.bed.plan.hub)
    with log.open("w") as output, subprocess.Popen([*prefix, *command], stdout=output) as server:
        try:
            wait_for(lambda: "ready" in log.read_text(), what=f"the {kind}")
            yield
        finally:
            server.kill()


def find_text(computer: Computer, *texts: str) -> list[str]:
    """Return the files of a machine's home and engine that have one of the texts."""
    folders = [computer.site.home, computer.engine.info()["DockerRootDir"]]
    command = ["grep", "-rlFs", "--devices=skip", *(f"-e{text}" for text in texts), *folders]
    return subprocess.run(command, capture_output=True, text=True).stdout.splitlines()


def test_trainer_downloads_once_and_continues_without_its_index(tmp_path: Path) -> None:
    files = {
        "requirements.txt": "torch\ntransformers\naccelerate\n",
        ".gitignore": "patients.csv\n",
        ".env": f"HF_TOKEN={package_server.TOKEN}\nOTHER={PRIVATE}\n",
        ".venv/pyvenv.cfg": PRIVATE,
        "patients.csv": PRIVATE,
        "notes.txt": "a-public-word",
    }
    project = write_files(tmp_path / "project", files)
    shutil.copy(Path(__file__).with_name("trainer_training.py"), project / "train.py")
    index_log, hub_log = tmp_path / "index.log", tmp_path / "hub.log"
    wheels, model = WHEELS.folder(), Distilgpt2().folder()

    with (
        pool_homes_behind_routers("nat,nat", SHORT_TIMERS) as homes,
        run_server(homes, "hub", model, hub_log),
    ):
        laptop, (lender,) = homes.laptop, homes.lenders
        copy_image(lender, IMAGE)
        install_card(lender, tmp_path / "gpus")

        with run_server(homes, "index", wheels, index_log):
            with open_terminal(laptop, project, *COMMAND, "--hurry") as terminal:
                assert terminal.process.wait(TRAINING_S) == 0, terminal.screen.read_text()
            downloads = index_log.read_text(), hub_log.read_text()
            assert "torch-" in downloads[0] and "model.safetensors" in downloads[1]
            laptop.site.cli("delete", homes.wait_for_job())
            shutil.rmtree(project / "out")  # or the next run would continue from its last checkpoint

            with open_terminal(laptop, project, "run", "--detach", *COMMAND[1:]) as terminal:
                assert terminal.process.wait(TRAINING_S) == 0, terminal.screen.read_text()
            job_id = homes.wait_for_job()
            first = homes.wait_for_attempt(job_id)
            assert "continuing from None" in first.wait_for_output("saved step 1")
            assert (index_log.read_text(), hub_log.read_text()) == downloads
        assert find_text(lender, "a-public-word")
        assert find_text(lender, PRIVATE) == []
        homes.wait_until_running(job_id)
        pins = laptop.site.json("show", job_id)["allocations"][0]["pins"]

        lender.shut_down()
        lender.boot()

        second = homes.wait_for_attempt(job_id, after=first)
        assert "continuing from out/checkpoint-1" in second.wait_for_output("saved step 2")
        second.let_finish()
        laptop.site.cli("deployments", "wait", job_id, timeout_s=TRAINING_S)
        assert laptop.site.json("show", job_id)["allocations"][0]["pins"] == pins
        assert pins["versions"]["torch"].startswith(TORCH.partition("==")[2])
