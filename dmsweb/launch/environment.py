"""The virtual environment: created at the first use from the lock file, and checked within a millisecond later.

Standard library only. The environment is in the checkout (`.venv`), or in DMS_HOME if the checkout is read-only. A
stamp file names the lock file and the Python version. If either changes, the environment is updated.

An installation can be interrupted at any point. Its processes end with the start that needed them, and the next start
waits for them and repeats what is incomplete.
"""

import hashlib
import os
import shutil
import subprocess
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from capabilities.rules.file_locks import acquire_lock
from capabilities.rules.product import INSTALLED
from dmsweb.home import Home
from dmsweb.launch import installer
lazy from dmsweb.launch.processes.forking import die_with_parent

OLDEST_PYTHON = (3, 15)
LOCK = ".dms-lock"
UNFINISHED = ".dms-unfinished"
CLEARING_S = 20.0


class SetupError(Exception):
    """The environment cannot be created; the text says why and what to do."""


def ensure_interpreter(root: str | os.PathLike[str]) -> str:
    """Return the environment's Python after installing the locked packages; raise SetupError if that fails."""
    checkout = Path(root)
    folder = get_venv_folder(checkout)
    ensure_requirements(folder, checkout, "requirements.txt")
    return str(folder / "bin" / "python")


def get_venv_folder(checkout: Path) -> Path:
    """Return the folder of the environment that `./dms` maintains."""
    return get_generated_files_root(checkout) / (".venv" if os.access(checkout, os.W_OK) else "venv")


def get_generated_files_root(checkout: Path) -> Path:
    """Return the folder of generated files: the checkout, or DMS_HOME if the checkout is read-only.

    An installed package has them from its build.
    """
    if INSTALLED or os.access(checkout, os.W_OK):
        return checkout
    return Home.from_environment().root


def has_requirements(folder: Path, checkout: Path, lock: str) -> bool:
    """Say whether the environment is up to date with one lock file."""
    return _is_up_to_date(folder, _get_stamp_path(folder, lock), _compute_stamp(checkout, checkout / lock))


def ensure_requirements(folder: Path, checkout: Path, lock: str, *options: str) -> bool:
    """Bring the environment up to date with one lock file; return False if it already was.

    Both uv and pip must know the `options`.
    """
    if has_requirements(folder, checkout, lock):
        return False
    requirements, stamp = checkout / lock, _get_stamp_path(folder, lock)
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with hold_install_lock(folder, print_setup_progress):
            if not _is_usable(folder):
                _create_venv(folder)
            expected = _compute_stamp(checkout, requirements)
            if not _is_up_to_date(folder, stamp, expected):
                _install(folder, checkout, requirements, options)
                stamp.write_text(expected)
    except OSError as error:
        raise SetupError(
            f"cannot write {folder} ({error.strerror or error}); choose another DMS_HOME"
        ) from None
    return True


@contextmanager
def hold_install_lock(folder: Path, report: Callable[[str], object]) -> Iterator[None]:
    """Install into `folder` alone: a second start says that it waits for the first."""
    with (folder / LOCK).open("w") as guard:
        if not acquire_lock(guard, wait=False):
            report(f"waiting for another start, which installs into {folder}")
            acquire_lock(guard)
        yield


def make_die_with_parent_hook() -> Callable[[], None] | None:
    """Return the `preexec_fn` of a process that must not outlive this one: its files would be in the next one's way."""
    if sys.platform != "linux":
        return None
    parent = os.getpid()
    return lambda: die_with_parent(parent)


def _get_stamp_path(folder: Path, lock: str) -> Path:
    return folder / f".dms-{lock.removesuffix('.txt').replace('/', '-')}"


def _compute_stamp(checkout: Path, requirements: Path) -> str:
    digest = hashlib.sha256(requirements.read_bytes()).hexdigest()
    # The text is ASCII because the next command may read it with another locale.
    return f"{str(checkout).encode('ascii', 'backslashreplace').decode()}\n{digest}\n"


def _is_up_to_date(folder: Path, stamp: Path, expected: str) -> bool:
    try:
        return stamp.read_text() == expected and _is_usable(folder)
    except OSError:
        return False


def _read_version(folder: Path) -> tuple[int, ...]:
    # uv writes `version_info`. An environment that the user has made with it must not be taken for a broken one.
    text = (folder / "pyvenv.cfg").read_text().replace("version_info = ", "version = ")
    return tuple(map(int, text.partition("version = ")[2].partition("\n")[0].split(".")[:2]))


def _is_usable(folder: Path) -> bool:
    """Say whether the environment's Python exists, is new enough, and still has the version of its packages."""
    python = folder / "bin" / "python"
    try:
        made_for = _read_version(folder)
    except OSError, ValueError:
        return False
    if (folder / UNFINISHED).exists() or made_for < OLDEST_PYTHON:
        return False
    if not os.access(python, os.X_OK) or not (folder / "lib" / "python{}.{}".format(*made_for)).is_dir():
        return False
    if Path(os.path.realpath(python)) == Path(os.path.realpath(sys.executable)):
        return made_for == sys.version_info[:2]
    return True


def _create_venv(folder: Path) -> None:
    print_setup_progress(f"creating the virtual environment {folder}")
    _clear(folder)
    (folder / UNFINISHED).touch()
    if wheel := _find_pip_wheel():
        # As ensurepip does it, but without setuptools and without compiling, which take most of its time.
        _run_creation_step(folder, sys.executable, "-m", "venv", "--without-pip", folder)
        options = ("--isolated", "--no-index", "--no-compile", "--ignore-installed")
        _run_creation_step(folder, folder / "bin" / "python", "-I", wheel / "pip", "install", *options, wheel)
    else:
        _run_creation_step(folder, sys.executable, "-m", "venv", folder)
    (folder / UNFINISHED).unlink()


def _find_pip_wheel() -> Path | None:
    """Return the wheel of pip that comes with this Python. Distributions keep it in a folder of their own."""
    bundled = Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled")
    return max(Path(sysconfig.get_config_var("WHEEL_PKG_DIR") or bundled).glob("pip-*.whl"), default=None)


def _run_creation_step(folder: Path, *command: str | Path) -> None:
    completed = subprocess.run(
        command,
        env={**os.environ, "PIP_CONFIG_FILE": os.devnull},
        capture_output=True,
        text=True,
        check=False,
        preexec_fn=make_die_with_parent_hook(),  # noqa: PLW1509 - this process has one thread
    )
    if completed.returncode:
        if "ensurepip" in completed.stdout + completed.stderr:
            package = f"python{sysconfig.get_python_version()}-venv"
            raise SetupError(f"this Python cannot create virtual environments; run apt-get install {package}")
        raise SetupError(f"creating {folder} failed: {(completed.stderr or completed.stdout).strip()}")


def _clear(folder: Path) -> None:
    """Delete everything in the folder but its lock, which this process holds."""
    until = time.monotonic() + CLEARING_S
    while rest := [path for path in folder.iterdir() if path.name != LOCK]:
        for path in rest:
            if path.is_dir() and not path.is_symlink():
                # The last process of an interrupted start may still write here for a moment.
                shutil.rmtree(path, ignore_errors=time.monotonic() < until)
            else:
                path.unlink(missing_ok=True)


def _install(folder: Path, checkout: Path, requirements: Path, options: Sequence[str]) -> None:
    python = folder / "bin" / "python"
    installer.bootstrap_uv(python, checkout, make_die_with_parent_hook())
    install_locked_packages(python, checkout, str(requirements.relative_to(checkout)), *options)
    for site in folder.glob("lib/python*/site-packages"):
        (site / "dmsweb.pth").write_text(format_pth_line(checkout))


def install_locked_packages(python: Path, checkout: Path, lock: str, *options: str) -> None:
    """Install the packages of a lock file for any Python; raise SetupError if that fails."""
    requirements = checkout / lock
    count = sum(1 for line in requirements.read_text().splitlines() if line[:1].isalnum())
    print_setup_progress(f"installing {count} locked packages from {lock}")
    if not installer.install_with_uv(python, requirements, make_die_with_parent_hook(), options):
        _install_with_pip(python, requirements, count, options)


def _build_pip_command(python: Path) -> list[str]:
    """Return the command that runs pip. An environment that uv has made has no pip of its own."""
    probe = subprocess.run([python, "-c", "import pip"], capture_output=True, check=False)
    if probe.returncode and (wheel := _find_pip_wheel()):
        return [str(python), str(wheel / "pip")]
    return [str(python), "-m", "pip"]


def _install_with_pip(python: Path, requirements: Path, count: int, options: Sequence[str]) -> None:
    command = [*_build_pip_command(python), "install", "--disable-pip-version-check", "--no-deps", *options]
    with subprocess.Popen(
        [*command, "--require-hashes", "--progress-bar", "off", "-r", str(requirements)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        preexec_fn=make_die_with_parent_hook(),  # noqa: PLW1509 - this process has one thread
    ) as pip:
        tail: list[str] = []
        seen = 0
        for line in pip.stdout or ():
            tail = [*tail[-20:], line.rstrip()]
            word = (
                line.partition(": ")[2]
                if line.startswith("Requirement")
                else line.removeprefix("Collecting ")
            )
            if line.startswith(("Collecting ", "Requirement already satisfied: ")):
                seen += 1
                _print_install_progress(seen, count, word.split("=")[0].split()[0])
            elif line.startswith("Installing collected"):
                _print_install_progress(count, count, "installing")
    _print_install_progress(0, 0, "")
    if pip.returncode:
        raise SetupError("installing the packages failed:\n  " + "\n  ".join(tail[-8:]))


def format_pth_line(checkout: Path) -> str:
    """Return the line of a .pth file that makes the checkout importable, in ASCII for any path.

    Python reads such files in the encoding of the locale, even in its UTF-8 mode. With LC_ALL=C it would not find a
    plain path with an ë.
    """
    return f"import sys; sys.path.append({ascii(str(checkout))})\n"


def _print_install_progress(done: int, total: int, what: str) -> None:
    if sys.stderr.isatty():
        text = f"  {done}/{total} {what}"[:78] if total else ""
        sys.stderr.write(f"\r\033[K{text}")
        sys.stderr.flush()
    elif total and (done % 10 == 0 or done == total):
        print_setup_progress(f"  {done}/{total} {what}")


def print_setup_progress(text: str) -> None:
    """Tell the person who waits what happens now."""
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()
