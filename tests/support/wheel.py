"""The wheel of this checkout, and the versions of its lock files."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.require import ROOT, require


def wheel_build(folder: Path) -> Path:
    """Build the package into `folder` with the packages of the tests, and return its file."""
    require("assets")
    offline = ["--no-deps", "--no-index", "--no-build-isolation"]
    command = [sys.executable, "-m", "pip", "wheel", *offline, "--wheel-dir", str(folder), str(ROOT)]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-3000:]
    return next(folder.glob("*.whl"))


def locked_versions(*locks: str) -> dict[str, str]:
    """Return the version of each package that these lock files name for this machine."""
    lines = [line for lock in locks for line in (ROOT / lock).read_text().splitlines() if line[:1].isalnum()]
    wanted = [Requirement(line.removesuffix(" \\")) for line in lines]
    return {
        one.name: str(one.specifier).removeprefix("==")
        for one in wanted
        if one.marker is None or one.marker.evaluate()
    }


def listed_versions(listing: str) -> dict[str, str]:
    """Return the versions in the output of `pip list --format json`."""
    return {canonicalize_name(one["name"]): one["version"] for one in json.loads(listing)}
