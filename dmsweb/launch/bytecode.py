"""Compile the site's own code once, as pip does for installed packages.

Many container images set PYTHONDONTWRITEBYTECODE. Then each process and each command would compile some four hundred
files again, which takes longer than the rest of its start.

Standard library only.
"""

import compileall
import os
import subprocess
import sys
from pathlib import Path

from capabilities.rules.product import INSTALLED, ROOT

PACKAGES = ("capabilities", "node", "deployments", "workers", "dmsweb")


def ensure_bytecode(checkout: Path = ROOT) -> None:
    """Compile changed files if Python does not do so itself, and the checkout is writable."""
    if INSTALLED or not sys.dont_write_bytecode or not os.access(checkout, os.W_OK):
        return
    if not (checkout / "dmsweb" / "__pycache__").exists():
        # The first time, there is enough work for all processors.
        subprocess.run(
            [sys.executable, "-m", "compileall", "-qq", "-j0", *PACKAGES], cwd=checkout, check=False
        )
        return
    for package in PACKAGES:
        # A file that does not compile raises its error when it is imported.
        compileall.compile_dir(checkout / package, quiet=2)
