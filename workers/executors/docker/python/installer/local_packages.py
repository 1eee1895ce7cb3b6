"""Installs the packages that are made of the project's files.

A build backend needs up to seconds, even for an editable package that only points to its sources. So the cache keeps
such an installation for as long as the package's build files stay the same, which is also the rule of `uv run`.
"""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from workers.executors.docker.python.installer.protocol import (
    BUILD_FILES,
    JOB_ENVIRONMENT,
    Failure,
    InstallError,
)
from workers.executors.docker.python.installer.shared_environment import (
    compute_cache_key,
    get_site_packages,
    sync_file_system,
)
from workers.executors.docker.python.installer.uv import VERSION_VARIABLES, Uv, write_requirements

EDITABLES: Final = "editables"
# The clock of files lags behind `time.time` by up to one tick of the kernel.
CLOCK_TICK_S: Final = 0.01
_FOLDER: Final = r"(?:-e )?(?:[\w.-]+(?:\[.*?\])? @ )?(?:file://)?(.*?)(?:\[.*\])?(?: ; .*)?"
# The only files of an installation that neither copies nor compiles the project's files.
_POINTER: Final = r"[^/]*\.(pth|dist-info)|_+editable.*|_virtualenv\.py|__pycache__"
# This would stand at the top of each log, so the frames of the build backend are left out.
_TRACEBACK: Final = r"(?m)^( *)Traceback \(most recent call last\):\n(\1 .*\n)*"


def install_local_packages(uv: Uv, requirements: Sequence[str], shared: Path) -> None:
    """Install packages into the job's environment, which lies over the `shared` one."""
    build_files = [file.read_text(errors="replace") for file in _list_build_files(uv.project, requirements)]
    kept = shared / EDITABLES / compute_cache_key(str(uv.project), requirements, build_files)
    if kept.exists():
        shutil.copytree(kept, JOB_ENVIRONMENT, dirs_exist_ok=True)
        return
    before, began_at = set(_iter_files(JOB_ENVIRONMENT)), time.time() - CLOCK_TICK_S
    _build_and_install(uv, requirements)
    is_editable = all(text.startswith("-e ") for text in requirements)
    if is_editable and _has_only_pointers() and not _has_new_files(uv.project, began_at):
        _keep_files(set(_iter_files(JOB_ENVIRONMENT)) - before, kept)


def try_install_project(uv: Uv, shared: Path) -> str:
    """Install the project itself, and return uv's message if it is no valid package. Its modules are found anyway."""
    try:
        install_local_packages(uv, ["-e ."], shared)
    except InstallError as error:
        if error.failure is not Failure.REFUSED:
            raise
        return re.sub(_TRACEBACK, "", str(error)).partition("\nhint:")[0].strip()
    return ""


def _list_build_files(project: Path, requirements: Sequence[str]) -> list[Path]:
    """Return the files that say how these local requirements are built."""
    folders = (project / unquote(re.sub(f"^{_FOLDER}$", r"\1", text)) for text in requirements)
    return [folder / name for folder in folders for name in BUILD_FILES if (folder / name).is_file()]


def _build_and_install(uv: Uv, requirements: Sequence[str]) -> None:
    """The cached build backend comes first, and needs no index."""
    arguments = ("--requirements", write_requirements("local", requirements))
    # The cache is another file system.
    variables = {**VERSION_VARIABLES, "UV_LINK_MODE": "copy", **os.environ}
    try:
        uv.install(JOB_ENVIRONMENT, "--offline", *arguments, variables=variables)
    except InstallError:
        uv.install(JOB_ENVIRONMENT, *arguments, variables=variables)


def _has_only_pointers() -> bool:
    return all(re.fullmatch(_POINTER, path.name) for path in get_site_packages(JOB_ENVIRONMENT).iterdir())


def _has_new_files(project: Path, since: float) -> bool:
    """Say whether the build has written something that the job needs, such as an extension or a version file."""
    return any(
        file.lstat().st_ctime >= since
        for file in _iter_files(project)
        if not file.parent.name.endswith((".egg-info", "__pycache__"))
    )


def _iter_files(folder: Path) -> Iterator[Path]:
    return (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)


def _keep_files(files: set[Path], kept: Path) -> None:
    """Copy files of the job's environment into a folder that appears whole, or not at all."""
    staged = kept.with_suffix(f".{os.urandom(8).hex()}")
    with suppress(OSError):  # the disk is full, or another job was faster
        for file in files:
            copy = staged / file.relative_to(JOB_ENVIRONMENT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)
        sync_file_system(staged)
        staged.rename(kept)
    shutil.rmtree(staged, ignore_errors=True)
