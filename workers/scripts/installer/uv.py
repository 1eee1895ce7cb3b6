"""Runs uv, and says what kind of failure its message describes."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from deployments.scripts.local_sources import PYPROJECT, UV_SETTINGS
from workers.scripts.installer.protocol import JOB_FOLDER, UV, Failure, InstallError
from workers.scripts.installer.temporary_changes import change_temporarily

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
# The cache may know enough. And a project may only lack its version, which other packages must not be given.
FALLBACKS: Final = {Failure.INDEX_UNREACHABLE: {"UV_OFFLINE": "1"}, Failure.REFUSED: VERSION_VARIABLES}
# By default, uv waits only five minutes for another job that downloads or builds the same package.
LOCK_TIMEOUT_S: Final = 86_400
# A project's settings may insist on another release of uv, and a job has only the site's.
OTHER_UV_REQUIRED: Final = "Required uv version"
_REQUIRED_VERSION: Final = re.compile(r"""(required-version["']? *= *)("[^"]*"|'[^']*')""")
# uv does not read pip's variables, with which an image or a job may choose its index.
PIP_VARIABLES: Final = {"PIP_INDEX_URL": "UV_INDEX_URL", "PIP_EXTRA_INDEX_URL": "UV_EXTRA_INDEX_URL"}


def write_requirements(name: str, lines: Iterable[str]) -> Path:
    """Write a requirements file for uv, and return its path."""
    path = JOB_FOLDER / f"{name}.txt"
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
    return path


class Uv:
    """uv in the project's folder, whose settings it reads. `index_options` are for the commands of `uv pip`."""

    def __init__(self, project: Path, index_options: Sequence[str] = ()) -> None:
        self.project = project
        self.index_options = index_options
        self._changed_settings = ExitStack()

    def close(self) -> None:
        """Restore the project's settings."""
        self._changed_settings.close()

    def run(self, *arguments: str | Path, variables: Mapping[str, str] | None = None) -> str:
        """Run a command and return its output, or raise InstallError with uv's message."""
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
        if done.returncode and OTHER_UV_REQUIRED in message and self._allow_any_release():
            return self.run(*arguments, variables=variables)
        if done.returncode:
            failures = (failure for words, failure in PASSING_FAULTS.items() if words in message)
            raise InstallError(message, next(failures, Failure.REFUSED))
        return done.stdout.decode(errors="replace")

    def _allow_any_release(self) -> bool:
        """Change the settings until `close`, and say whether there was anything to change.

        With --no-config, uv would also forget the project's indexes and its options for builds.
        """
        has_changed = False
        for folder in (self.project, *self.project.parents):
            for file in filter(Path.is_file, (folder / UV_SETTINGS, folder / PYPROJECT)):
                text = file.read_text(encoding="utf-8", errors="replace")
                if (changed := _REQUIRED_VERSION.sub(r'\1">=0"', text)) != text:
                    self._changed_settings.enter_context(change_temporarily(file, changed))
                    has_changed = True
        return has_changed

    def resolve(self, *arguments: str | Path, variables: Mapping[str, str] | None = None) -> None:
        """Run a command that chooses versions. If it fails, try once more with the variables that may help."""
        try:
            self.run(*arguments, variables=variables)
        except InstallError as error:
            if error.failure in FALLBACKS:
                with suppress(InstallError):
                    self.run(*arguments, variables={**(variables or {}), **FALLBACKS[error.failure]})
                    return
            raise

    def install(
        self, environment: Path, *arguments: str | Path, variables: Mapping[str, str] | None = None
    ) -> None:
        """Install exactly these packages into an environment."""
        options = (f"--python={environment}/bin/python", "--no-deps", *self.index_options)
        self.run("pip", "install", *options, *arguments, variables=variables)
