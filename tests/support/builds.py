"""Slow builds that the processes of a run share. The first process builds, and the others wait for it."""

import fcntl
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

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


def build_debian_image(
    tag: str = base.TAG, packages: Sequence[str] = base.PACKAGES, settings: str = base.SETTINGS
) -> str:
    """Build an image of Debian with these packages unless the engine has it; return its tag."""
    with build_lock(tag):
        return base.build(tag, packages, settings, copy_debian_root)
