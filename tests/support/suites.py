"""A plugin of pytest that gives each test the marker of one suite, and makes `quick` the default.

A test's own marker counts first, then its module's, and then its folder. `.ci/release` runs tests with the markers
`postgresql` and `engines` once more, on that database and on the newer container engines.
"""

import os
import re
from functools import cache
from pathlib import Path

import pytest

from tests.launcher.newer.running import ENGINE_VARIABLE
from tests.support.examples import is_soak
from tests.support.home import on_postgresql
from tests.support.times import TESTS, TimeRecorder

SUITES = QUICK, CI, RELEASE = "quick", "ci", "release"
REPEATS = POSTGRESQL, ENGINES = "postgresql", "engines"
SUITES_BY_FOLDER = {"unit": QUICK, "simulation": CI}
MODULE_MARKERS = re.compile(r"^pytestmark = (\[\n.*?^\]|[^\n]*)", re.MULTILINE | re.DOTALL)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--times", action="store_true", help="record the modules' times in tests/times.csv")


def pytest_configure(config: pytest.Config) -> None:
    # `-m quick` in addopts would also deselect the tests of a file that somebody names.
    if not config.option.markexpr and not has_chosen_paths(config):
        config.option.markexpr = QUICK
    if config.getoption("times") and not hasattr(config, "workerinput"):
        if is_soak() or config.option.keyword or any("::" in argument for argument in config.args):
            raise pytest.UsageError("--times records whole modules: name files, and leave out -k and --soak")
        config.pluginmanager.register(TimeRecorder())


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import the modules of other suites, which would take a large share of a suite's time."""
    # False would overrule the other plugins.
    return is_outside_suite(collection_path, config.option.markexpr) or None


def pytest_itemcollected(item: pytest.Item) -> None:
    named = (marker.name for marker in item.iter_markers() if marker.name in SUITES)
    suite = next(named, get_folder_suite(get_module(item.path)))
    item.add_marker(suite)
    item.user_properties.append(("suite", _get_repeat() or suite))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    unwanted = {item for item in items if not _is_wanted(item, config.option.markexpr)}
    config.hook.pytest_deselected(items=list(unwanted))
    items[:] = [item for item in items if item not in unwanted]


def _is_wanted(item: pytest.Item, selected: str) -> bool:
    markers = [marker.name for marker in item.iter_markers()]
    if "soak" in markers and not is_soak():
        return False
    if on_postgresql() and ("sqlite" in markers or not _uses_database(item)):
        return False
    # `-m` alone would also select a test that overrules its module's marker.
    return selected not in SUITES or selected == next(name for name in markers if name in SUITES)


def _uses_database(item: pytest.Item) -> bool:
    return bool(item.get_closest_marker("django_db")) or "db" in getattr(item, "fixturenames", ())


def _get_repeat() -> str | None:
    if on_postgresql():
        return POSTGRESQL
    return ENGINES if ENGINE_VARIABLE in os.environ else None


def get_folder_suite(module: str) -> str:
    """Return the suite of the tests that no marker puts elsewhere."""
    return SUITES_BY_FOLDER.get(module.partition("/")[0], RELEASE)


def find_suites(module: str) -> set[str]:
    """Return the suites and repeats in which a module may have tests, from its text."""
    source = read_source(module)
    module_suites = _find_markers("".join(MODULE_MARKERS.findall(source))) & set(SUITES)
    return (module_suites or {get_folder_suite(module)}) | (_find_markers(source) & {*SUITES, *REPEATS})


def is_outside_suite(path: Path, suite: str) -> bool:
    """Say whether the path is a test module that a run with `-m suite` does not need."""
    if suite not in (*SUITES, *REPEATS) or not path.match("test_*.py"):
        return False
    return suite not in find_suites(get_module(path))


def has_chosen_paths(config: pytest.Config) -> bool:
    """Say whether the command line names less than all tests."""
    paths = {(config.invocation_params.dir / argument).resolve() for argument in config.args}
    return not paths <= {TESTS, TESTS.parent}


def get_module(path: Path) -> str:
    """Return the name of a module in `times.csv`."""
    return str(path.relative_to(TESTS) if path.is_relative_to(TESTS) else path)


@cache
def read_source(module: str) -> str:
    """Return the text of a test module."""
    return (TESTS / module).read_text(encoding="utf-8")


def _find_markers(source: str) -> set[str]:
    return set(re.findall(r"\bmark\.(\w+)", source))
