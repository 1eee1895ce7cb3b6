"""The command line on macOS, which has no site of its own, and the packages of other systems."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.live.macos import run_as_on_macos
from tests.support.require import ROOT


@pytest.mark.parametrize("verb", ["up", "people list"])
def test_command_that_needs_a_local_site_explains_that_it_needs_linux(tmp_path: Path, verb: str) -> None:
    done = run_as_on_macos(tmp_path, *verb.split())
    assert done.returncode == 1
    assert "a site needs Linux" in done.stderr
    assert "dms login URL" in done.stderr


@pytest.mark.parametrize("system", ["aarch64-apple-darwin", "aarch64-unknown-linux-gnu"])
def test_no_dependency_needs_a_compiler(tmp_path: Path, system: str) -> None:
    wheels = ["--only-binary", ":all:", "--python-platform", system, "--python", sys.executable]
    command = [
        "uv",
        "pip",
        "install",
        "--dry-run",
        "--target",
        str(tmp_path),
        *wheels,
        "-r",
        str(ROOT / "requirements.txt"),
    ]
    done = subprocess.run(
        [str(Path(sys.executable).with_name(command[0])), *command[1:]],
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == 0, done.stderr
