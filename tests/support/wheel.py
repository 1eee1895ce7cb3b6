"""The wheel of this checkout, and the versions of its lock files."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.builds import build_once
from tests.support.require import ROOT, require


def build_wheel(folder: Path) -> Path:
    """Copy the wheel into `folder` and return the copy. A run builds it once, with the packages of the tests."""
    require("assets")
    (wheel,) = build_once("wheel", _build_wheel).glob("*.whl")
    return Path(shutil.copy(wheel, folder / wheel.name))


def _build_wheel(folder: Path) -> None:
    offline = ["--no-deps", "--no-index", "--no-build-isolation"]
    command = [sys.executable, "-m", "pip", "wheel", *offline, "--wheel-dir", str(folder), str(ROOT)]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-3000:]


def read_locked_versions(*locks: str) -> dict[str, str]:
    """Return the version of each package that these lock files name for this machine."""
    lines = [line for lock in locks for line in (ROOT / lock).read_text().splitlines() if line[:1].isalnum()]
    wanted = [Requirement(line.removesuffix(" \\")) for line in lines]
    return {
        one.name: str(one.specifier).removeprefix("==")
        for one in wanted
        if one.marker is None or one.marker.evaluate()
    }


def parse_pip_list(listing: str) -> dict[str, str]:
    """Return the versions in the output of `pip list --format json`."""
    return {canonicalize_name(one["name"]): one["version"] for one in json.loads(listing)}
