"""A plugin of pytest that spreads the tests over xdist's workers, slowest first."""

import os
import re
import subprocess
import sys
from collections import Counter

import pytest

from capabilities.rules.product import ROOT
from tests.launcher.pytest_run import PROCESSES_MAX, count_test_processes
from tests.support.progress import Progress
from tests.support.suites import QUICK, get_module, has_chosen_paths, read_source
from tests.support.times import load_times

USES_TESTBED = re.compile(r"^from tests\.support\.(testbed|homes|workers) import", re.MULTILINE)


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
    """Keep the tests of a module in one worker, and those of all modules that share a site.

    Test-beds take turns, too: with two at once, their sites answer so late that they take each other for lost.
    """
    module = get_module(item.path)
    if "shared_testbed" in item.fixturenames or USES_TESTBED.search(read_source(module)):
        item.add_marker(pytest.mark.xdist_group("testbed"))
    elif "shared_site" in item.fixturenames:
        item.add_marker(pytest.mark.xdist_group("site"))
    elif not item.get_closest_marker("xdist_group"):
        item.add_marker(pytest.mark.xdist_group(module))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Order the groups by their recorded times, so that no slow one begins when the other workers are done."""
    times = load_times()
    modules = {
        (_get_group(item), dict(item.user_properties)["suite"], get_module(item.path)) for item in items
    }
    seconds: Counter[str] = Counter()
    for group, suite, module in sorted(modules):
        seconds[group] += times.get((suite, module), 0)
    # The shared test-bed ends when a test does not want it, so its tests follow each other.
    items.sort(
        key=lambda item: (-seconds[_get_group(item)], _get_group(item), "shared_testbed" in item.fixturenames)
    )


def _get_group(item: pytest.Item) -> str:
    return "_".join(sorted({mark.args[0] for mark in item.iter_markers("xdist_group")}))
