"""Run a command in a Python that looks like that of macOS."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.require import ROOT
from tests.support.site import Site

# Python has no command line on another system here. It runs with a Python that lacks what only Linux has.
MACOS = ROOT / "tests" / "support" / "macos"


def run_as_on_macos(home: Path, *words: str, site: Site | None = None) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.defpath, "HOME": str(home), "PYTHONPATH": f"{MACOS}:{ROOT}"}
    if site is not None:
        environment |= {"DMS_URL": site.url, "DMS_TOKEN": site.token}
    command = [sys.executable, "-m", "dmsweb.cli", *words]
    return subprocess.run(
        command,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        cwd=home,
        stdin=subprocess.DEVNULL,
    )
