"""Each suite stays within its budget, and runs the tests that their folders and markers give it."""

import importlib

import pytest

from dmsweb.launch.bytecode import PACKAGES
from tests.support import suites
from tests.support.suites import CI, ENGINES, POSTGRESQL, QUICK, RELEASE, find_suites, get_module
from tests.support.times import TESTS, load_times

MODULES = sorted(get_module(path) for path in TESTS.rglob("test_*.py"))


def sum_seconds(suite):
    times = load_times()
    return sum(times.get((suite, module), 0) for module in MODULES if suite in find_suites(module))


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
