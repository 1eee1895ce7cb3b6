"""The packages of the libp2p network, which are optional because one of them must be compiled.

Standard library only. If the installation fails, the reason is stored in the environment. The installation is repeated
when the lock file changes or a missing compiler or header appears. If none is missing, it is repeated after a while.
"""

from __future__ import annotations

import hashlib
import shutil
import sys
import sysconfig
import time
from importlib.util import find_spec
from pathlib import Path

from capabilities.rules.product import INSTALLED
from dmsweb.launch.environment import SetUpFault, ensure, place
from node.peers.rules.hosting import WITHOUT, wanted

LOCK = "requirements/p2p.txt"
HINT = "install gcc, libgmp-dev and Python's headers (apt-get install gcc libgmp-dev python3-dev)"
_HEADERS = ("usr/include/gmp.h", "usr/include/*/gmp.h", "usr/local/include/gmp.h", "opt/*/include/gmp.h")


def network_ensure(folder: Path, checkout: Path, *, again: bool = True) -> str:
    """Install the network's packages; return why that failed, or an empty text.

    `again` allows another attempt after a failure without a visible cause, which takes a while.
    """
    lock = checkout / LOCK
    if not wanted() or not lock.exists():
        return ""
    failed = failed_file(folder)
    before, _, why = _read(failed).partition("\n\n")
    if before and before == _tried(lock) and (not again or _lacking() or _lately(failed)):
        return why.strip()
    try:
        ensure(folder, checkout, LOCK)
    except SetUpFault as fault:
        why = str(fault)
        _write(failed, f"{_tried(lock)}\n\n{why}\n")
        sys.stderr.write(f"the libp2p network cannot be installed: {why}\n{HINT}; until then {WITHOUT}\n")
        return why
    if before:
        failed.unlink(missing_ok=True)
    return ""


def failed_file(folder: Path) -> Path:
    """Return the file with the reason why the network's packages are not installed."""
    return folder / ".dms-requirements-p2p.failed"


def hint() -> str:
    """Return how the network's packages can be installed."""
    return "install the package with its extra p2p: pipx install 'dmsweb[p2p]'" if INSTALLED else HINT


def missing(checkout: Path) -> str:
    """Return why the environment lacks the network's packages, or an empty text if it has them."""
    if INSTALLED:
        return "" if find_spec("libp2p") else "its packages are not installed"
    for folder in (place(checkout) / ".venv", place(checkout) / "venv"):
        if why := _read(failed_file(folder)).partition("\n\n")[2].strip():
            return f"its packages cannot be installed: {why.splitlines()[-1].strip()[:300]}"
        if (folder / ".dms-requirements-p2p").exists():
            return ""
    return "its packages are not installed"


def _tried(lock: Path) -> str:
    """Return what an attempt depends on: the lock file, and the missing tools for compiling."""
    return " ".join([hashlib.sha256(lock.read_bytes()).hexdigest(), *_lacking()])


def _lacking() -> list[str]:
    """Return the tools and headers that compiling needs and this machine lacks."""
    there = {
        "gcc": bool(shutil.which("gcc") or shutil.which("cc")),
        "gmp.h": any(path.exists() for pattern in _HEADERS for path in Path("/").glob(pattern)),
        "Python.h": Path(sysconfig.get_path("include"), "Python.h").exists(),
    }
    return [name for name, found in there.items() if not found]


def _lately(failed: Path) -> bool:
    """Say whether the last attempt was recent. A failure because of the registry or the disk may go away later."""
    from capabilities.rules.numbers import NUMBERS  # imported here because most commands do not need it

    try:
        return time.time() - failed.stat().st_mtime < NUMBERS.packages_retry_s
    except OSError:
        return False


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""


def _write(path: Path, text: str) -> None:
    try:
        path.write_text(text)
    except OSError:
        return
