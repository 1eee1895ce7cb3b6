"""A plugin of pytest that gives each test the marker of its suite, and makes `quick` the default.

A unit test is `quick` unless it is marked `slow`, which makes it `ci`, or `long`. Other tests are marked by hand.
`.ci/release` runs the rest, and the randomized tests once more, with more examples and another seed.
"""

import re
from collections import Counter
from pathlib import Path

import pytest

from tests.launcher.parts import TESTS, read_source
from tests.launcher.times import save_times
from tests.support.examples import is_soak

QUICK, CI = "quick", "ci"
MODULE_MARKERS = re.compile(r"^pytestmark = (\[\n.*?^\]|[^\n]*)", re.MULTILINE | re.DOTALL)
IS_RANDOMIZED = re.compile(
    r"\b(count_examples|get_search_length|get_search_seed|is_soak|support\.rotation)\b"
)
LARGER_SUITES = """\
This was the quick suite. The larger ones need root, and install Debian packages (see CONTRIBUTING.md):
  .ci/run              adds linters, types, the slower unit tests, a browser and several sites
  .ci/release          runs the remaining tests, and resumes after an interruption
  .ci/release --soak   runs the random searches at their full length"""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--times", action="store_true", help="record the modules' times in tests/times.csv")
    parser.addoption("--beyond-ci", action="store_true", help="leave out what .ci/run runs in the same way")


def pytest_configure(config: pytest.Config) -> None:
    # `-m quick` in addopts would also deselect the tests of a file that somebody names.
    if not config.option.markexpr and not has_chosen_paths(config):
        config.option.markexpr = QUICK
    if config.getoption("times") and not hasattr(config, "workerinput"):
        if config.option.keyword or any("::" in argument for argument in config.args):
            raise pytest.UsageError("--times records whole modules: name files, and leave out -k")
        config.pluginmanager.register(TimeRecorder())


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import the modules of other suites, which would take a large share of the quick suite's time."""
    # False would overrule the other plugins.
    return is_outside_suite(collection_path, config.option.markexpr) or None


def pytest_itemcollected(item: pytest.Item) -> None:
    markers = {marker.name for marker in item.iter_markers()}
    if suite := choose_suite(get_module(item.path), markers):
        item.add_marker(suite)
        item.user_properties.append(("suite", suite))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    unwanted = set() if is_soak() else {item for item in items if item.get_closest_marker("soak")}
    if config.getoption("beyond_ci"):
        unwanted.update(filter(_repeats_ci_run, items))
    config.hook.pytest_deselected(items=list(unwanted))
    items[:] = [item for item in items if item not in unwanted]


def _repeats_ci_run(item: pytest.Item) -> bool:
    if not (item.get_closest_marker(QUICK) or item.get_closest_marker(CI)):
        return False
    is_property_test = getattr(getattr(item, "obj", None), "is_hypothesis_test", False)
    return not (is_property_test or IS_RANDOMIZED.search(read_source(get_module(item.path))))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config):
    yield
    if config.option.markexpr == QUICK and not has_chosen_paths(config):
        terminalreporter.line(LARGER_SUITES)


def choose_suite(module: str, markers: set[str]) -> str | None:
    """Return the suite of a test with these markers, or None if only `.ci/release` runs it."""
    if QUICK in markers:
        return QUICK
    if CI in markers:
        return CI
    if not module.startswith("unit/") or "long" in markers:
        return None
    return CI if "slow" in markers else QUICK


def may_have_tests(suite: str, module: str) -> bool:
    """Say from its text whether a module may have tests of the suite."""
    source = read_source(module)
    module_markers = _find_markers("".join(MODULE_MARKERS.findall(source)))
    combinations = [module_markers, *(module_markers | {marker} for marker in _find_markers(source))]
    return any(choose_suite(module, markers) == suite for markers in combinations)


def is_outside_suite(path: Path, suite: str) -> bool:
    """Say whether the path is a test module that a run with `-m suite` does not need."""
    return suite in (QUICK, CI) and path.match("test_*.py") and not may_have_tests(suite, get_module(path))


def has_chosen_paths(config: pytest.Config) -> bool:
    """Say whether the command line names less than all tests."""
    paths = {(config.invocation_params.dir / argument).resolve() for argument in config.args}
    return not paths <= {TESTS, TESTS.parent}


def get_module(path: Path) -> str:
    """Return the name of a module in `times.csv` and `parts.toml`."""
    return str(path.relative_to(TESTS) if path.is_relative_to(TESTS) else path)


def _find_markers(source: str) -> set[str]:
    return set(re.findall(r"\bmark\.(\w+)", source))


class TimeRecorder:
    """The plugin of `--times`. A fixture's time counts for the module that needs it first."""

    def __init__(self) -> None:
        self._seconds: Counter[tuple[str, str]] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if suite := dict(report.user_properties).get("suite"):
            self._seconds[suite, report.fspath.removeprefix("tests/")] += report.duration

    def pytest_sessionfinish(self) -> None:
        save_times(self._seconds)
