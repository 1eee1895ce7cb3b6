"""Install locked packages with uv, which takes a fifth of pip's time; pip brings uv, and helps out where it fails.

uv does not read pip's settings. What people set there to reach their packages (an index of their own, a proxy, a
certificate) is passed on.

Standard library only.
"""

import ast
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

LOCK = "requirements/uv.txt"
PreexecHook = Callable[[], None] | None

# pip's setting, and the option of uv for each of its values.
OPTIONS = {
    "index-url": "--default-index",
    "extra-index-url": "--index",
    "find-links": "--find-links",
    "trusted-host": "--allow-insecure-host",
}
VARIABLES = {"cert": "SSL_CERT_FILE", "proxy": "ALL_PROXY", "default-timeout": "UV_HTTP_TIMEOUT"}


def install_with_uv(
    python: Path, requirements: Path, preexec: PreexecHook, options: Sequence[str] = ()
) -> bool:
    """Install the packages of a lock file; return False if that did not work, so that pip can tell why.

    `preexec` runs in the new process before its program starts.
    """
    program = shutil.which("uv") or shutil.which("uv", path=python.parent)
    if not program:
        return False
    settings = _read_pip_settings(python)
    command = [program, "pip", "install", "--quiet", "--python", str(python), "--no-deps", "--require-hashes"]
    # pip, too, takes the fitting file from whatever index has it, and compiles what it installs.
    command += ["--index-strategy", "unsafe-best-match", "--compile-bytecode", *build_uv_options(settings)]
    environment = {**build_uv_environment(settings), **os.environ}
    return _run([*command, *options, "-r", str(requirements)], environment, preexec)


def build_uv_options(settings: Mapping[str, str]) -> Iterator[str]:
    """Return uv's options for pip's settings. A value can have several items; folders that are missing are left out."""
    for name, option in OPTIONS.items():
        for item in settings.get(name, "").split():
            if name != "find-links" or "://" in item or Path(item).exists():
                yield from (option, item)
    if settings.get("no-index", "").lower() in {"1", "true", "yes", "on"}:
        yield "--no-index"


def build_uv_environment(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of uv's environment for pip's settings."""
    return {variable: settings[name] for name, variable in VARIABLES.items() if name in settings}


def parse_pip_settings(listing: str) -> dict[str, str]:
    """Read the output of `pip config list`, lines such as `global.index-url='https://..'`.

    As in pip, the environment is stronger than settings for `install`, and these than those for all commands.
    """
    levels: dict[str, dict[str, str]] = {"global": {}, "install": {}, ":env:": {}}
    for line in listing.splitlines():
        key, _, value = line.partition("=")
        level, _, name = key.partition(".")
        if level in levels:
            try:
                levels[level][name] = str(ast.literal_eval(value))
            except SyntaxError, ValueError:
                continue
    return {name: value for level in levels.values() for name, value in level.items()}


def bootstrap_uv(python: Path, checkout: Path, preexec: PreexecHook) -> None:
    """Let pip install uv beside `python`, unless there is one."""
    lock = checkout / LOCK
    if not shutil.which("uv") and not (python.parent / "uv").exists() and lock.exists():
        # Without a connection, pip shall say so soon, for the installation itself.
        command = [
            str(python),
            "-m",
            "pip",
            "install",
            "--quiet",
            "--disable-pip-version-check",
            "--retries",
            "1",
        ]
        # pip is installed without bytecode. Let it keep what it compiles, for its next calls.
        environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
        _run([*command, "--no-deps", "--require-hashes", "-r", str(lock)], environment, preexec)


def _read_pip_settings(python: Path) -> dict[str, str]:
    completed = subprocess.run(
        [str(python), "-m", "pip", "config", "list"], capture_output=True, text=True, check=False
    )
    return parse_pip_settings(completed.stdout)


def _run(command: list[str], environment: Mapping[str, str], preexec: PreexecHook) -> bool:
    completed = subprocess.run(command, env=environment, capture_output=True, check=False, preexec_fn=preexec)  # noqa: PLW1509
    return completed.returncode == 0
