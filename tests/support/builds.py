"""Slow builds that the processes of a run share. The first process builds, and the others wait for it."""

import fcntl
import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

import pytest

from bench.compose import base
from tests.support.home import ROOT_VARIABLE


@contextmanager
def build_lock(name: str) -> Iterator[None]:
    """Keep the other processes of the run from building `name` meanwhile."""
    with Path(os.environ[ROOT_VARIABLE], f"build-{quote(name, safe='')}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def build_once(name: str, create: Callable[[Path], None]) -> Path:
    """Return the run's folder `name`, which `create` makes at the first call. Callers must not change it."""
    folder = Path(os.environ[ROOT_VARIABLE], f"build-{name}")
    with build_lock(name):
        if not folder.exists():
            unfinished = folder.with_suffix(".unfinished")
            shutil.rmtree(unfinished, ignore_errors=True)
            create(unfinished)
            unfinished.rename(folder)
    return folder


def copy_debian_root(root: Path) -> None:
    """Create the folder `root` with a minimal Debian."""
    subprocess.run(["cp", "--archive", build_once("debian", base.bootstrap), root], check=True)


def copy_debian_root_with_python(root: Path) -> None:
    """Create a minimal Debian whose /usr/local/bin has the Python of the tests, because Debian's own is too old."""
    prefix, program = Path(sys.base_prefix).resolve(), Path(sys.executable).resolve()
    if prefix == Path("/usr"):
        pytest.skip("the system's Python cannot be copied; run the tests with one from uv, conda or pyenv")
    copy_debian_root(root)
    # It keeps its path, which its build has recorded.
    shutil.copytree(prefix, root / prefix.relative_to("/"), symlinks=True, dirs_exist_ok=True)
    for parent in prefix.relative_to("/").parents:
        (root / parent).chmod(0o755)
    link = root / "usr/local/bin" / f"python{sysconfig.get_python_version()}"
    if not os.path.lexists(link):
        link.symlink_to(program)


def build_debian_image(
    tag: str = base.TAG,
    packages: Sequence[str] = base.PACKAGES,
    settings: str = base.SETTINGS,
    make_root: Callable[[Path], None] = copy_debian_root,
) -> str:
    """Build an image of Debian with these packages unless the engine has it; return its tag."""
    with build_lock(tag):
        return base.build(tag, packages, settings, make_root)
