"""A plugin of pytest: `--part` chooses the tests of one run, and the slowest groups of tests begin first."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import hypothesis
import pytest

from tests.launcher.parts import GUARDS, QUICK, TESTS, UNIT, parts
from tests.support import times
from tests.support.examples import examples, tries_all
from tests.support.progress import Progress

UNMEASURED_S = 200.0


def pytest_addoption(parser: pytest.Parser) -> None:
    runs = (GUARDS, QUICK, *parts().release)
    parser.addoption("--part", choices=runs, help="run what tests/parts.toml has in this run")
    parser.addoption("--times", action="store_true", help="with --part: write tests/times.csv anew for it")


def pytest_configure(config: pytest.Config) -> None:
    run = config.getoption("part")
    if config.getoption("times"):
        if not run:
            raise pytest.UsageError("--times measures a whole run: name one with --part")
        config.pluginmanager.register(times.Measuring(config, run))
    if run and config.get_verbosity() < 0 and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Progress(config))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even import the modules of other runs."""
    run = config.getoption("part")
    if run and collection_path.match("test_*.py") and not parts().has_module(run, module_of(collection_path)):
        return True
    return None


def pytest_itemcollected(item: pytest.Function) -> None:
    """Keep tests in one of xdist's workers where they share a fixture, or where to spread them would cost more."""
    module = module_of(item.path)
    short = module.startswith(UNIT) and not _is_long(item)
    if "shared_testbed" in item.fixturenames:
        item.add_marker(pytest.mark.xdist_group("testbed"))
    elif "shared_site" in item.fixturenames:
        item.add_marker(pytest.mark.xdist_group("site"))
    elif (short or _shares_a_fixture(item)) and not item.get_closest_marker("xdist_group"):
        item.add_marker(pytest.mark.xdist_group(module))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if run := config.getoption("part"):
        chosen = {item for item in items if _is_in(run, item)}
        config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
        items[:] = slowest_first([item for item in items if item in chosen], times.seconds_in(run))


def slowest_first(items: list[pytest.Function], seconds: dict[str, float]) -> list[pytest.Function]:
    """Order the groups by the times of their modules, so that no slow one begins when the other workers are done.

    A module that has not been measured counts as slow.
    """
    sizes = Counter(item.path for item in items)
    weights: Counter[str] = Counter()
    for item in items:
        weights[_group(item)] += seconds.get(module_of(item.path), UNMEASURED_S) / sizes[item.path]
    return sorted(items, key=lambda item: (-weights[_group(item)], _group(item)))


def module_of(path: Path) -> str:
    return str(path.relative_to(TESTS) if path.is_relative_to(TESTS) else path)


def _group(item: pytest.Item) -> str:
    return "_".join(sorted({mark.args[0] for mark in item.iter_markers("xdist_group")})) or item.nodeid


def _is_in(run: str, item: pytest.Function) -> bool:
    counts = any(getattr(item.module, one.__name__, None) is one for one in (examples, tries_all))
    sampled = counts or hypothesis.is_hypothesis_test(item.obj)
    return parts().has_test(run, module_of(item.path), item.name, long=_is_long(item), sampled=sampled)


def _is_long(item: pytest.Item) -> bool:
    return item.get_closest_marker("long") is not None


def _shares_a_fixture(item: pytest.Function) -> bool:
    """Say whether the test uses a fixture of its module: each worker would make it again, without the earlier tests."""
    return any(found[-1].scope == "module" for found in item._fixtureinfo.name2fixturedefs.values())
