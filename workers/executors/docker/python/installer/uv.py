"""Runs uv, and says what kind of failure its message describes."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from workers.executors.docker.python.installer.protocol import JOB_FOLDER, UV, Failure, InstallError

# uv's words for the faults that may pass. The first that occurs decides.
PASSING_FAULTS: Final = {
    "No space left on device": Failure.DISK_FULL,
    "Disk quota exceeded": Failure.DISK_FULL,
    "Request failed after": Failure.INDEX_UNREACHABLE,
    "error sending request": Failure.INDEX_UNREACHABLE,
    "network timeout": Failure.INDEX_UNREACHABLE,
    "error decoding response body": Failure.INDEX_UNREACHABLE,
    "Could not resolve host": Failure.INDEX_UNREACHABLE,
    "Failed to connect to": Failure.INDEX_UNREACHABLE,
}
# The folder .git stays at home, so build backends cannot derive a project's version from it.
VERSION_VARIABLES: Final = {
    "SETUPTOOLS_SCM_PRETEND_VERSION": "0.0.0",
    "PDM_BUILD_SCM_VERSION": "0.0.0",
    "POETRY_DYNAMIC_VERSIONING_BYPASS": "0.0.0",
    "UV_DYNAMIC_VERSIONING_BYPASS": "0.0.0",
}
# By default, uv waits only five minutes for another job that downloads or builds the same package.
LOCK_TIMEOUT_S: Final = 86_400
# A project's settings may insist on another release of uv, and a job has only the site's.
OTHER_UV_REQUIRED: Final = "Required uv version"
# uv does not read pip's variables, with which an image or a job may choose its index.
PIP_VARIABLES: Final = {"PIP_INDEX_URL": "UV_INDEX_URL", "PIP_EXTRA_INDEX_URL": "UV_EXTRA_INDEX_URL"}


def write_requirements(name: str, lines: Iterable[str]) -> Path:
    """Write a requirements file for uv, and return its path."""
    path = JOB_FOLDER / f"{name}.txt"
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
    return path


@dataclass(frozen=True)
class Uv:
    """uv in the project's folder, whose settings it reads. `index_options` are for the commands of `uv pip`."""

    project: Path
    index_options: Sequence[str] = ()

    def run(self, *arguments: str | Path, variables: Mapping[str, str] | None = None) -> None:
        """Run a command, or raise InstallError with uv's message."""
        if not UV.exists():
            raise InstallError("the site was upgraded during the installation", Failure.KILLED)
        from_pip = {ours: os.environ[pips] for pips, ours in PIP_VARIABLES.items() if pips in os.environ}
        done = subprocess.run(
            [UV, "--quiet", "--color=never", "--no-python-downloads", *arguments],
            cwd=self.project,
            env={"UV_LOCK_TIMEOUT": str(LOCK_TIMEOUT_S), **from_pip, **os.environ, **(variables or {})},
            stdin=subprocess.DEVNULL,  # the input is the command's
            capture_output=True,
            check=False,
        )
        message = done.stderr.decode(errors="replace").strip()
        if done.returncode < 0:
            raise InstallError(f"uv was ended by signal {-done.returncode}", Failure.KILLED)
        if done.returncode and OTHER_UV_REQUIRED in message and "--no-config" not in arguments:
            self.run("--no-config", *arguments, variables=variables)
        elif done.returncode:
            failures = (failure for words, failure in PASSING_FAULTS.items() if words in message)
            raise InstallError(message, next(failures, Failure.REFUSED))

    def install(
        self, environment: Path, *arguments: str | Path, variables: Mapping[str, str] | None = None
    ) -> None:
        """Install exactly these packages into an environment."""
        options = (f"--python={environment}/bin/python", "--no-deps", *self.index_options)
        self.run("pip", "install", *options, *arguments, variables=variables)
