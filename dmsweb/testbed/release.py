"""Sites of a test-bed that run an earlier release: its files from git, with its own packages."""

import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from capabilities.rules.product import ROOT
from capabilities.rules.refusal import Refusal


def parse(text: str) -> tuple[str, int]:
    """Return the revision and the number of sites of `REVISION:COUNT`; raise ValueError for other text."""
    revision, _, count = text.rpartition(":")
    if not revision or not (count.isascii() and count.isdecimal()) or revision.startswith("-"):
        raise ValueError(f"{text[:80]!r} is not REVISION:COUNT, such as v0.7.0:2")
    return revision, int(count)


def unpack(revision: str, folder: Path) -> None:
    """Put the files of a revision into `folder`, with its packages and static files.

    `revision` may also be a .tar.gz file.
    """
    folder.mkdir(parents=True)
    packed = Path(revision)
    if packed.is_file():
        archive = packed.read_bytes()
    else:
        archive = _run(
            ["git", "archive", "--format", "tar.gz", revision], ROOT, f"there is no release {revision}"
        )
    _run(["tar", "-xz"], folder, "unpacking the release failed", stdin=archive)
    if not (folder / "manage.py").exists():
        (inner,) = folder.iterdir()  # some archives have everything in one folder
        for path in inner.iterdir():
            path.rename(folder / path.name)
    # Not a link, because the release's `up` overwrites these with its own browser libraries.
    shutil.copytree(ROOT / "static" / "vendor", folder / "static" / "vendor")
    home = {"DMS_HOME": str(folder / "home")}
    if (folder / "dms").exists():
        # The launcher creates the environment. Where libp2p cannot be compiled, it goes on without.
        launch = [sys.executable, "dms", "--help"]
        _run(launch, folder, "installing its packages failed", home | {"DMS_P2P": "on"})
    python = get_python(folder)
    collect = [python, "-P", "manage.py", "collectstatic", "--noinput", "--verbosity", "0"]
    _run(collect, folder, "collecting its static files failed", home)
    _run([python, "-m", "compileall", "-q", "-x", r"\.venv", "."], folder, "compiling it failed")


def get_python(folder: Path | None) -> str:
    """Return the Python that runs the unpacked release in `folder`, or this checkout for None."""
    if folder is not None and (python := folder / ".venv" / "bin" / "python").exists():
        return str(python)
    return sys.executable


def build_environment(folder: Path) -> dict[str, str]:
    """Return the settings with which a site's processes load the files in `folder` instead of this checkout."""
    return {"PYTHONPATH": str(folder)}


def _run(
    command: list[str],
    folder: Path,
    failure_message: str,
    more: Mapping[str, str] | None = None,
    stdin: bytes = b"",
) -> bytes:
    values = {**os.environ, **build_environment(folder), **(more or {})}
    completed = subprocess.run(command, cwd=folder, env=values, input=stdin, capture_output=True, check=False)
    if completed.returncode:
        stderr = completed.stderr.decode(errors="replace").strip()[-500:]
        raise Refusal("testbed_failed", f"{failure_message}: {stderr}", status=500)
    return completed.stdout
