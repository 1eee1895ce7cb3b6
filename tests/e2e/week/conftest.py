"""Fixtures that the test modules of this folder share."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.apps.installed import find_python
from tests.support.live.training import EXAMPLE, PACKAGES


@pytest.fixture
def undisturbed_run(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """The example with the image's PyTorch, outside of any site. It writes the folder `out` in `tmp_path`."""
    environment = {"PYTHONPATH": str(PACKAGES.folder()), "CUDA_VISIBLE_DEVICES": "", "TQDM_DISABLE": "1"}
    command = [find_python(PACKAGES.packages), "-B", EXAMPLE / "train.py"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.DEVNULL) as process:
        yield process
        process.kill()
