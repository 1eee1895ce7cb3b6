"""Run the tests, after installing packages and browser libraries and starting a container engine."""

from __future__ import annotations

import importlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from capabilities.rules.product import ROOT
from dmsweb.launch.assets import assets
from dmsweb.launch.environment import ensure
from dmsweb.launch.optional import network_ensure
from dmsweb.launch.testing import packages
from dmsweb.launch.testing.engine import docker_engine
from dmsweb.launch.testing.newer.running import newer_engine

WORKERS_MAX = 4
NOTHING_TO_RUN = 5
# Tests read from it whether to try all examples (`tests.support.examples`).
LONG_VARIABLE = "DMS_TEST_LONG"


def databases(wanted: str) -> tuple[str, ...]:
    """Return the databases that an option of `./dms test` means."""
    return ("postgresql", "sqlite") if wanted == "all" else (wanted,)


def run_tests(
    arguments: Sequence[str],
    on: Sequence[str] = ("sqlite",),
    *,
    long: bool = False,
    engine: str | None = None,
) -> int:
    """Run pytest with `arguments` on each database, until a run fails; return the exit code.

    The last line of the output is pytest's summary. On PostgreSQL only tests run that use the database of their
    process. `long`: run the long tests, too, and try all examples. `engine`: the newer container engine that the
    tests use instead of the machine's.
    """
    if long:
        os.environ[LONG_VARIABLE] = "1"
    folder = Path(tempfile.mkdtemp(prefix="dms-tests-"))
    code = 0
    try:
        with _newer(engine) if engine else docker_engine(folder):
            for name in on:
                _say(f"== tests on {name}")
                with _database(name) as environment:
                    if not _chosen(arguments):
                        _compile_tests(environment)
                    done = subprocess.run(
                        command(arguments, long=long), cwd=ROOT, env=environment, check=False
                    )
                # Exit code 5 means that none of the selected tests uses this database.
                code = 0 if done.returncode == NOTHING_TO_RUN and len(on) > 1 else done.returncode
                if code:
                    break
        return code
    finally:
        if not os.environ.get("DMS_KEEP_TEST_HOME"):
            shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def _newer(name: str) -> Iterator[None]:
    with newer_engine(name) as engine, engine.entered():
        _say(f"== engine: {name}")
        yield


@contextmanager
def _database(name: str) -> Iterator[dict[str, str]]:
    """Return the environment of a run, and start a PostgreSQL if it needs one."""
    # With PYTHONDONTWRITEBYTECODE, each of pytest's processes would compile all tests again.
    left_out = {"DMS_TEST_DATABASE_URL", "PYTHONDONTWRITEBYTECODE"}
    kept = {key: value for key, value in os.environ.items() if key not in left_out}
    if name == "sqlite":
        yield kept
        return
    sys.path.insert(0, str(ROOT))
    services: Any = importlib.import_module(
        "tests.support.services"
    )  # the tests are not a part of the program
    with services.postgres_cluster() as url:
        yield {**kept, "DMS_TEST_DATABASE_URL": url}


def _compile_tests(environment: Mapping[str, str]) -> None:
    """Compile all tests once, before several processes do so at the same time. What fails is reported by the run."""
    compile_all = [sys.executable, "-m", "tests.support.compiling"]
    subprocess.run(compile_all, cwd=ROOT, env=environment, stderr=subprocess.DEVNULL, check=False)


def _chosen(arguments: Sequence[str]) -> bool:
    """Say whether the arguments choose tests, by a path or an expression."""
    return any(argument.startswith(("-m", "-k", "tests")) for argument in arguments)


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)  # noqa: T201


def set_up_checks() -> None:
    """Install what the checks of the code need, except for the type checker."""
    ensure(Path(sys.prefix), ROOT, "requirements-dev.txt")


def set_up() -> None:
    """Install what the tests and the type checker need."""
    set_up_checks()
    packages.install()
    network_ensure(Path(sys.prefix), ROOT)
    assets(lambda text: print(text, file=sys.stderr, flush=True))  # noqa: T201


def command(arguments: Sequence[str], *, long: bool = False) -> list[str]:
    """Return pytest's command line. It uses several processes, and keeps modules with expensive fixtures together.

    There is one process more than processors, because many tests wait. The long tests are left out unless they are
    asked for, by `long`, a path or an expression.
    """
    spread = ["--dist", "loadgroup"]
    if any(argument.startswith(("-p no:xdist", "--pdb")) for argument in arguments):
        spread = []
    elif not any(argument.startswith(("-n", "--numprocesses")) for argument in arguments):
        spread = ["-n", str(min(WORKERS_MAX, (os.cpu_count() or 1) + 1)), *spread]
    chosen = long or any(argument.startswith(("-m", "tests")) for argument in arguments)
    return [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        *spread,
        *([] if chosen else ["-m", "not long"]),
        *arguments,
    ]
