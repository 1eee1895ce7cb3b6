"""The job's own virtual environment: a thin layer over the shared one, into which the job may install what it likes."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Collection
from pathlib import Path
from typing import Final

from workers.scripts.installer import interrupt_hook
from workers.scripts.installer.protocol import (
    BYTECODE,
    JOB_ENVIRONMENT,
    JOB_FOLDER,
    UV,
)
from workers.scripts.installer.shared_environment import (
    EDITABLES,
    LIBRARY_SETTINGS,
    VERSIONS,
    get_site_packages,
)
from workers.scripts.installer.uv import Uv

PYTHON: Final = JOB_ENVIRONMENT / "bin" / "python"
VENV_FILES: Final = ("bin", "lib64", "pyvenv.cfg", ".gitignore", ".lock", "CACHEDIR.TAG")
PIP_LAUNCHER: Final = f'#!/bin/sh\nexec {PYTHON} -m pip "$@"\n'.encode()


def create_job_environment(uv: Uv, shared: Path, project: Path) -> None:
    """Create the environment, which finds the shared packages, then the project's modules, and then the image's pip."""
    uv.run("venv", "--no-project", "--system-site-packages", "--python", sys.executable, JOB_ENVIRONMENT)
    packages = str(get_site_packages(shared))
    # Python 3.15 runs imports after it has added all paths, the image's too. It warns of a folder that is missing.
    lines = [packages, f"import site; site.addsitedir({packages!r})"]
    lines += [str(folder) for folder in (project / "src", project) if folder.is_dir()]
    (get_site_packages(JOB_ENVIRONMENT) / "dms.pth").write_bytes(b"\n".join(map(os.fsencode, lines)))
    install_interrupt_hook(get_site_packages(JOB_ENVIRONMENT))
    for program in [*(shared / "bin").iterdir(), UV]:
        if not (PYTHON.parent / program.name).exists():
            _adopt_program(program, shared)
    for name in ("pip", "pip3"):  # the image's own would install beside the environment
        _write_program(name, PIP_LAUNCHER)
    _link_data_files(shared)


def _link_data_files(shared: Path) -> None:
    """Give the environment what packages install below its top, such as share/ and etc/.

    Each file gets a link of its own, so that what the job adds stays in the job.
    """

    def list_skipped(folder: str, names: list[str]) -> list[str]:
        return [name for name in names if Path(folder, name) in skipped]

    skipped = {
        get_site_packages(shared),
        *(shared / name for name in (*VENV_FILES, BYTECODE, EDITABLES, LIBRARY_SETTINGS, VERSIONS)),
    }
    shutil.copytree(
        shared, JOB_ENVIRONMENT, ignore=list_skipped, copy_function=os.symlink, dirs_exist_ok=True
    )


def install_interrupt_hook(site_packages: Path) -> None:
    """Make each Python of the environment load the hook."""
    shutil.copyfile(interrupt_hook.__file__, site_packages / "_dms_interrupt.py")
    (site_packages / "dms-interrupt.pth").write_text(
        "import _dms_interrupt as hook; hook.install_handler()\n"
    )


def _adopt_program(program: Path, shared: Path) -> None:
    """Make a program such as torchrun run in the job's environment."""
    first_line = os.fsencode(f"#!{shared}/bin/python")
    if program.is_file():
        with program.open("rb") as file:
            if file.read(len(first_line)) == first_line:
                _write_program(program.name, os.fsencode(f"#!{PYTHON}") + file.read())
                return
    (PYTHON.parent / program.name).symlink_to(program)


def _write_program(name: str, content: bytes) -> None:
    (PYTHON.parent / name).write_bytes(content)
    (PYTHON.parent / name).chmod(0o755)


def choose_progress_variables(packages: Collection[str]) -> dict[str, str]:
    """Return the variables with which Lightning draws its bar in a log.

    It prefers rich, which draws nothing without a terminal, and wraps the bar at 80 columns. Other programs may print
    data with rich, so they do not get its escape sequences.
    """
    if "rich" in packages and ("lightning" in packages or "pytorch-lightning" in packages):
        return {"TTY_COMPATIBLE": "1", "COLUMNS": "160"}
    return {}


def create_bytecode_folder(cache: Path, shared: Path) -> Path:
    """Return a folder for PYTHONPYCACHEPREFIX, in which the bytecode of Python and of the shared packages is cached.

    Python's images come without bytecode. That of the project stays in the container: all projects have the same path,
    and Python tells files apart only by their time and size.
    """
    prefix = JOB_FOLDER / BYTECODE
    library = Path(os.__file__).parent
    for source, cached in (
        (library, cache / BYTECODE / library.relative_to("/")),
        (shared, shared / BYTECODE),
    ):
        link = prefix / source.relative_to("/")
        cached.mkdir(parents=True, exist_ok=True)
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(cached)
    return prefix
