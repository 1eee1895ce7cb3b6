"""Run the tests, after installing packages and browser libraries and starting a container engine."""

from __future__ import annotations

import importlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from capabilities.rules.product import ROOT
from dmsweb.launch.assets import assets
from dmsweb.launch.environment import ensure, say
from dmsweb.launch.optional import network_ensure
from tests.launcher import packages
from tests.launcher.engine import docker_engine
from tests.launcher.newer.running import newer_engine
from tests.launcher.parts import GUARDS, QUICK, TESTS

WORKERS_MAX = 4
NOTHING_TO_RUN = 5
# Tests read from it whether to try all examples (`tests.support.examples`).
LONG_VARIABLE = "DMS_TEST_EFFORT"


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

    Unless the arguments choose tests, the guards run first, and then the other tests for every change. The last line of
    the output is pytest's summary. On PostgreSQL only tests run that use the database of their process. `long`:
    property tests try all their examples. `engine`: the newer container engine to use instead of the machine's.
    """
    if long:
        os.environ[LONG_VARIABLE] = "release"
    # A shell starts a background job with SIGINT ignored. Its children inherit that, and tests press Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="dms-tests-"))
    try:
        with _newer(engine) if engine else docker_engine(folder):
            for name in on:
                with _database(name) as environment:
                    code = _run_on(name, arguments, environment)
                # Exit code 5 means that none of the selected tests uses this database.
                if code and (code != NOTHING_TO_RUN or len(on) == 1):
                    return code
        return 0
    finally:
        if not os.environ.get("DMS_KEEP_TEST_HOME"):
            shutil.rmtree(folder, ignore_errors=True)


def _run_on(database: str, arguments: Sequence[str], environment: Mapping[str, str]) -> int:
    def pytest(what: str, *more: str) -> int:
        say(f"== {what} on {database}")
        return subprocess.run(command([*more, *arguments]), cwd=ROOT, env=environment, check=False).returncode

    if _chosen(arguments):
        return pytest("tests")
    _compile_tests(environment)
    # The guards say nothing about a database.
    if database == "sqlite" and (code := pytest("guards", f"--part={GUARDS}")):
        return code
    return pytest("unit tests and real things", f"--part={QUICK}")


@contextmanager
def _newer(name: str) -> Iterator[None]:
    with newer_engine(name) as engine, engine.entered():
        say(f"== engine: {name}")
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
    """Say whether the arguments choose tests, by a path, an expression or a part."""
    return any(
        argument.startswith(("-m", "-k", "--part", "--lf", "tests", "./tests", str(TESTS)))
        for argument in arguments
    )


def set_up_checks() -> None:
    """Install what the checks of the code need, except for the type checker."""
    ensure(Path(sys.prefix), ROOT, "requirements-dev.txt")


def set_up() -> None:
    """Install what the tests and the type checker need."""
    set_up_checks()
    packages.install()
    network_ensure(Path(sys.prefix), ROOT)
    assets(say)


def processes_for(sites: int) -> int:
    """Return how many tests run at once if each has so many sites.

    There is one more than processors, because many tests wait. With more than three sites for each processor, the
    sites take each other for lost.
    """
    processors = os.cpu_count() or 1
    return max(1, min(WORKERS_MAX, processors + 1, 3 * processors // sites))


def command(arguments: Sequence[str]) -> list[str]:
    """Return pytest's command line. Its processes get groups of tests in the order of `tests.support.selection`."""
    spread = ["--dist", "loadgroup", "--no-loadscope-reorder"]
    if any(argument.startswith(("-p no:xdist", "--pdb")) for argument in arguments):
        spread = []
    elif not any(argument.startswith(("-n", "--numprocesses")) for argument in arguments):
        spread = ["-n", str(processes_for(sites=1)), *spread]
    return [sys.executable, "-m", "pytest", "-q", *spread, *arguments]
