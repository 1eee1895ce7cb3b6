"""A plugin of pytest that spreads the tests over xdist's workers, slowest first."""

import os
import subprocess
import sys
from collections import Counter

import pytest

from capabilities.rules.product import ROOT
from tests.launcher.pytest_run import PROCESSES_MAX, count_test_processes
from tests.launcher.times import load_times
from tests.support.progress import Progress
from tests.support.suites import CI, QUICK, get_module, has_chosen_paths

UNMEASURED_S = 200.0


@pytest.hookimpl(tryfirst=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Return the number of workers. A single file gets none, which starts sooner and lets `-s` show output."""
    if not has_chosen_paths(config) and config.option.markexpr in ("", QUICK):
        # These tests hardly wait, and each further worker must import them all.
        return min(PROCESSES_MAX, len(os.sched_getaffinity(0)))
    paths = {argument.partition("::")[0] for argument in config.args}
    return 0 if len(paths) == 1 and paths.pop().endswith(".py") else count_test_processes()


def pytest_configure(config: pytest.Config) -> None:
    if has_chosen_paths(config) or hasattr(config, "workerinput") or config.option.help:
        return
    # Otherwise each worker would compile the same files. The run itself reports a file that does not compile.
    compile_tests = [sys.executable, "-m", "tests.support.compiling", config.option.markexpr]
    subprocess.run(compile_tests, cwd=ROOT, stderr=subprocess.DEVNULL, check=False)
    if config.get_verbosity() < 0:
        config.pluginmanager.register(Progress(config))


def pytest_itemcollected(item: pytest.Function) -> None:
    """Keep tests in one worker where they share a fixture, or where to spread them would cost more."""
    module = get_module(item.path)
    is_short = module.startswith("unit/") and not item.get_closest_marker("long")
    if "shared_testbed" in item.fixturenames:
        item.add_marker(pytest.mark.xdist_group("testbed"))
    elif "shared_site" in item.fixturenames:
        item.add_marker(pytest.mark.xdist_group("site"))
    elif (is_short or _shares_a_fixture(item)) and not item.get_closest_marker("xdist_group"):
        item.add_marker(pytest.mark.xdist_group(module))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    """Order the groups by their recorded times, so that no slow one begins when the other workers are done."""
    suite = config.option.markexpr
    if suite not in (QUICK, CI):
        return
    times = load_times()
    test_counts = Counter(item.path for item in items)
    seconds: Counter[str] = Counter()
    for item in items:
        module_seconds = times.get((suite, get_module(item.path)), UNMEASURED_S)
        seconds[_get_group(item)] += module_seconds / test_counts[item.path]
    items.sort(key=lambda item: (-seconds[_get_group(item)], _get_group(item)))


def _get_group(item: pytest.Item) -> str:
    return "_".join(sorted({mark.args[0] for mark in item.iter_markers("xdist_group")})) or item.nodeid


def _shares_a_fixture(item: pytest.Function) -> bool:
    """Say whether the test uses a fixture of its module: each worker would make it again, without the earlier tests."""
    return any(fixtures[-1].scope == "module" for fixtures in item._fixtureinfo.name2fixturedefs.values())
