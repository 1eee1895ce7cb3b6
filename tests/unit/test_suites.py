"""Each suite stays within its budget, and runs the tests that their folders and markers give it."""

import importlib

import pytest

from dmsweb.launch.bytecode import PACKAGES
from tests.support import suites
from tests.support.scheduling import USES_TESTBED
from tests.support.suites import (
    CI,
    ENGINES,
    POSTGRESQL,
    QUICK,
    RELEASE,
    find_suites,
    get_module,
    read_source,
)
from tests.support.times import TESTS, load_times

MODULES = sorted(get_module(path) for path in TESTS.rglob("test_*.py"))
# Installing, linting and collecting. On two cores, two processes share the quick suite, and three the others.
QUICK_SETUP_S, CI_SETUP_S, RELEASE_SETUP_S = 20, 180, 300
over_budget = pytest.mark.xfail(reason="the suite is not short enough yet")


def sum_seconds(suite, modules=MODULES):
    times = load_times()
    return sum(times.get((suite, module), 0) for module in modules if suite in find_suites(module))


def estimate_quick_seconds():
    return QUICK_SETUP_S + sum_seconds(QUICK) / 2


def estimate_ci_seconds():
    return CI_SETUP_S + estimate_quick_seconds() + sum_seconds(CI) / 3


def estimate_release_seconds():
    testbed_modules = [module for module in MODULES if USES_TESTBED.search(read_source(module))]
    main_run = max(sum_seconds(RELEASE) / 3, sum_seconds(RELEASE, testbed_modules))
    repeats = (sum_seconds(POSTGRESQL) + 2 * sum_seconds(ENGINES)) / 3
    return RELEASE_SETUP_S + main_run + repeats


@pytest.mark.parametrize(
    ("estimate_seconds", "budget_minutes"),
    [
        (estimate_quick_seconds, 2),
        (estimate_ci_seconds, 20),
        pytest.param(estimate_release_seconds, 60, marks=over_budget),
    ],
)
def test_suite_is_within_its_budget(estimate_seconds, budget_minutes):
    assert estimate_seconds() / 60 <= budget_minutes, (
        "shorten or delete the tests that find least for their time"
    )


def test_each_module_has_a_recorded_time():
    recorded = {module for suite, module in load_times() if suite in find_suites(module)}
    unmeasured = [f"tests/{module}" for module in MODULES if module not in recorded]
    assert not unmeasured, f"record them with: ./dms test --times {' '.join(unmeasured)}"


def test_the_quick_suite_has_unit_tests_of_every_package():
    folders = {module.split("/")[1] for module in MODULES if QUICK in find_suites(module)}
    assert folders >= set(PACKAGES)


@pytest.mark.ci
def test_all_modules_import_only_what_exists():
    """Nothing else imports the release tests between two releases, so a name that has gone would show only then."""
    for module in MODULES:
        assert importlib.import_module(f"tests.{module.removesuffix('.py').replace('/', '.')}")


@pytest.mark.parametrize(
    ("folder", "module_marker", "test_marker", "expected"),
    [
        ("unit", "sqlite", "django_db", {QUICK}),
        ("unit", "sqlite", "ci", {QUICK, CI}),
        ("unit", "ci", "postgresql", {CI, POSTGRESQL}),
        ("unit", "ci", "release", {CI, RELEASE}),
        ("simulation", "timeout", "django_db", {CI}),
        ("integration", "engines", "django_db", {RELEASE, ENGINES}),
        ("e2e", "timeout", "ci", {CI, RELEASE}),
        ("e2e", "quick", "timeout", {QUICK}),
    ],
)
def test_folder_and_markers_choose_the_suites(monkeypatch, folder, module_marker, test_marker, expected):
    source = f"pytestmark = [\n    pytest.mark.{module_marker},\n]\n@pytest.mark.{test_marker}\ndef test_a(): ...\n"
    monkeypatch.setattr(suites, "read_source", lambda module: source)
    assert find_suites(f"{folder}/test_a.py") == expected
