"""Runs pytest once, with the database and the container engine that were asked for."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

from capabilities.rules.product import ROOT
from dmsweb.launch.assets import try_update_static_assets
from tests.launcher.engine import docker_engine
from tests.launcher.newer.running import newer_engine

DATABASE_VARIABLE = "DMS_TEST_DATABASE_URL"
# It names a folder that all processes of a run share. They also recognise each other by it.
ROOT_VARIABLE = "DMS_TEST_ROOT"
PROCESSES_MAX = 4


def run_pytest(arguments: Sequence[str], *, database: str = "sqlite", engine: str | None = None) -> int:
    """Run pytest and return its exit code. Without `engine`, the tests use the one that runs, if any."""
    with ExitStack() as stack:
        if engine == "docker":
            stack.enter_context(docker_engine())
        elif engine:
            try_update_static_assets()  # a newer engine's network has no way out
            stack.enter_context(stack.enter_context(newer_engine(engine)).entered())
        environment = dict(os.environ)
        environment.pop(DATABASE_VARIABLE, None)
        if database == "postgresql":
            # Imported here because it needs pytest, which the launcher may just have installed.
            from tests.support.services import run_postgres

            environment[DATABASE_VARIABLE] = stack.enter_context(run_postgres())
        with _leave_ctrl_c_to_child():
            return subprocess.call([sys.executable, "-m", "pytest", *arguments], cwd=ROOT, env=environment)


def count_test_processes() -> int:
    """Return how many tests run at once. It is one more than the processors, because many tests wait."""
    return min(PROCESSES_MAX, len(os.sched_getaffinity(0)) + 1)


@contextmanager
def _leave_ctrl_c_to_child() -> Iterator[None]:
    """Keep waiting after Ctrl-C. `subprocess` would kill pytest before it has stopped its sites."""
    # The child would inherit SIG_IGN, but does not inherit a handler.
    previous = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, previous)
