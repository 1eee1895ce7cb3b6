"""The packages of the libp2p network, which are installed only on demand because some of them must be compiled.

Standard library only. No attempt is made while a compiler or a header is missing. If an attempt fails,
it is repeated after a while, or when the lock file changes. The reason is stored in the environment.

pip alone cannot install them. `python -m dmsweb.launch.p2p_packages` does, in any environment.
"""

import hashlib
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import time
from collections.abc import Callable
from functools import partial
from importlib import invalidate_caches
from importlib.util import find_spec
from pathlib import Path

from capabilities.rules.product import INSTALLED, ROOT
from dmsweb.home import Home
from dmsweb.launch.environment import (
    SetupError,
    ensure_requirements,
    get_venv_folder,
    has_requirements,
    install_locked_packages,
    make_die_with_parent_hook,
    print_setup_progress,
)
from node.peers.rules.hosting import WITHOUT_LIBP2P_TEXT
lazy from capabilities.config.numbers import NUMBERS

LOCK = "requirements/p2p.txt"
HINT = (
    "install gcc, make and libgmp-dev (apt-get install gcc make libc6-dev libgmp-dev), "
    f"and for a Python from apt also python{sysconfig.get_python_version()}-dev"
)
COINCURVE_LOCK = "requirements/coincurve.txt"
_CFFI_ALIAS = "import sys, _cffi_backend; sys.modules[__name__] = _cffi_backend\n"
_HEADERS = ("usr/include/gmp.h", "usr/include/*/gmp.h", "usr/local/include/gmp.h", "opt/*/include/gmp.h")


def ensure_installed(folder: Path, checkout: Path, *, again: bool = True, quiet: bool = False) -> str:
    """Install the network's packages; return why that failed, or an empty text.

    `again` allows another attempt after a failure without a visible cause, which takes a while. Unless `quiet`, a new
    reason is printed in one line.
    """
    lock = checkout / LOCK
    if not lock.exists():
        return ""
    failed, obstacle = get_failure_path(folder), _find_obstacle(folder)
    attempt = f"{hashlib.sha256(lock.read_bytes()).hexdigest()} {obstacle}"
    previous_attempt, _, reason = _read(failed).partition("\n\n")
    if previous_attempt == attempt and (not again or obstacle or _has_failed_recently(failed)):
        return reason.strip()
    if obstacle:
        reason, summary = obstacle, f"{obstacle}; {describe_how_to_install()}"
    else:
        try:
            _install_packages(folder, partial(ensure_requirements, folder, checkout))
        except SetupError as error:
            reason, summary = str(error), f"its installation failed; {failed} has the details"
        else:
            failed.unlink(missing_ok=True)
            return ""
    _write(failed, f"{attempt}\n\n{reason}\n")
    if not quiet:
        print_setup_progress(f"no libp2p, so {WITHOUT_LIBP2P_TEXT}: {summary}")
    return reason


def _install_packages(folder: Path, install_lock: Callable[..., object]) -> None:
    """Install all packages into the environment `folder`. `install_lock` takes a lock file and options."""
    _install_coincurve(folder, install_lock)
    install_lock(LOCK)


def _install_coincurve(folder: Path, install_lock: Callable[..., object]) -> None:
    """Install the version of coincurve that libp2p pins, from its wheel for Python 3.13.

    It has no wheel for a later Python, and its sources do not build there. Its extension uses only the stable ABI,
    so it runs on every later version once its name says so. The installed cffi replaces its own copy, which does not.
    """
    packages = max(folder.glob("lib/python*/site-packages"))
    options = ("--target", str(packages), "--python-version", "3.13", "--only-binary", ":all:", "--upgrade")
    install_lock(COINCURVE_LOCK, *options)
    package = packages / "coincurve"
    for extension in package.glob("_libsecp256k1.cpython-313-*.so"):
        (package / "_cffi_backend.py").write_text(_CFFI_ALIAS)
        stable = extension.with_name("_libsecp256k1.abi3.so")
        # A service's copy of the environment has the files that RECORD lists.
        with next(packages.glob("coincurve-*.dist-info/RECORD")).open("a") as record:
            record.write(f"coincurve/_cffi_backend.py,,\ncoincurve/{stable.name},,\n")
        extension.replace(stable)


class BackgroundInstaller:
    """Installs the packages for a running site, in a process of its own and at most once."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None

    def poll(self) -> str:
        """Begin the installation if it is due. Return why the packages cannot be used yet, or an empty text."""
        reason = describe_why_missing(ROOT)
        if reason and self._process is None and is_managed_environment():
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", __name__],
                preexec_fn=make_die_with_parent_hook(),  # noqa: PLW1509 - the supervisor has one thread
            )
        if self._process is not None and self._process.poll() is None:
            return "its packages are being installed"
        return reason


def install_if_managed() -> None:
    """Install the packages into this process's environment, if `./dms` maintains it."""
    if is_managed_environment():
        ensure_installed(Path(sys.prefix), ROOT)


def is_managed_environment() -> bool:
    """Say whether this process runs in the environment that `./dms` maintains. Any other is the user's."""
    return not INSTALLED and Path(sys.prefix) == get_venv_folder(ROOT)


def _find_obstacle(folder: Path) -> str:
    """Return why an installation is certain to fail, or an empty text."""
    # An update of the other packages needs no compiler.
    compiled = any(folder.glob("lib/python*/site-packages/fastecdsa"))
    if not compiled and (tools := _list_missing_build_tools()):
        return f"its dependencies cannot be compiled without {', '.join(tools)}"
    return ""


def get_failure_path(folder: Path) -> Path:
    """Return the file with the reason why the network's packages are not installed."""
    return folder / ".dms-requirements-p2p.failed"


def describe_how_to_install() -> str:
    """Return how the network's packages can be installed."""
    if os.environ.get("DMS_IN_CONTAINER"):
        return "set DMS_P2P=on in deploy/.env, and build the image again"
    if Home.from_environment().is_service_home:
        return "in a checkout, run sudo DMS_P2P=on ./dms site upgrade"
    if not is_managed_environment():
        return f"run {shlex.quote(sys.executable)} -m dmsweb.launch.p2p_packages, which needs gcc, make and libgmp-dev"
    return HINT


def describe_why_missing(checkout: Path) -> str:
    """Return why the environment lacks the network's packages, or an empty text if it has them."""
    if not is_managed_environment():
        invalidate_caches()  # they may have been installed since this process began
        return "" if find_spec("libp2p") else "its packages are not installed"
    folder = get_venv_folder(checkout)
    if has_requirements(folder, checkout, LOCK):
        return ""
    if reason := _read(get_failure_path(folder)).partition("\n\n")[2].strip():
        return f"its packages cannot be installed: {reason.splitlines()[-1].strip()[:300]}"
    return "its packages are not installed"


def _list_missing_build_tools() -> list[str]:
    """Return the tools and headers that compiling needs and this machine lacks."""
    # With these variables, as conda and Nix set them, only the compiler knows where headers are.
    custom_paths = any(
        os.environ.get(name) for name in ("CC", "CFLAGS", "CPPFLAGS", "CPATH", "C_INCLUDE_PATH")
    )
    available = {
        "gcc": bool(os.environ.get("CC") or shutil.which("gcc") or shutil.which("cc")),
        "make": bool(shutil.which("make")),  # for miniupnpc
        "gmp.h": custom_paths
        or Path(sys.base_prefix, "include", "gmp.h").exists()
        or any(path.exists() for pattern in _HEADERS for path in Path("/").glob(pattern)),
        "Python.h": custom_paths or Path(sysconfig.get_path("include"), "Python.h").exists(),
    }
    return [name for name, present in available.items() if not present]


def _has_failed_recently(failed: Path) -> bool:
    """Say whether the last attempt was recent. A failure because of the registry or the disk may go away later."""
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


def main() -> None:
    """Install the packages into this process's environment, such as that of pipx, of an image, or the user's own."""
    folder = Path(sys.prefix)
    if is_managed_environment():
        sys.exit(1 if ensure_installed(folder, ROOT) else 0)
    if not any(os.access(path, os.W_OK) for path in folder.glob("lib/python*/site-packages")):
        sys.exit(f"cannot install into {folder}; run this as the owner of dmsweb's virtual environment")
    if obstacle := _find_obstacle(folder):
        sys.exit(f"no libp2p: {obstacle}; {HINT}")
    try:
        _install_packages(folder, partial(install_locked_packages, Path(sys.executable), ROOT))
    except (SetupError, OSError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
