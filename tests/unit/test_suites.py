"""Each test is in a suite, the quick suite stays within its budget, and `tests/parts.toml` names only what exists."""

import importlib
import re
import subprocess
import sys
from fnmatch import fnmatchcase

import pytest

from capabilities.rules.product import ROOT
from dmsweb.launch.bytecode import PACKAGES
from tests.launcher.packages import GROUPS
from tests.launcher.parts import list_modules, load_parts, read_source
from tests.launcher.times import load_times
from tests.support import suites
from tests.support.suites import CI, QUICK, choose_suite, may_have_tests

MODULES = list_modules()
# Two processes share these seconds. The rest of five minutes is for installing, collecting and a slower machine.
QUICK_BUDGET_S = 240


@pytest.fixture(scope="module")
def quick_modules():
    return [module for module in MODULES if may_have_tests(QUICK, module)]


def test_each_module_of_the_quick_suite_has_a_recorded_time(quick_modules):
    times = load_times()
    unmeasured = [f"tests/{module}" for module in quick_modules if (QUICK, module) not in times]
    assert not unmeasured, (
        f"mark the module as slow, or record it with: ./dms test --times {' '.join(unmeasured)}"
    )


def test_the_quick_suite_is_within_its_budget(quick_modules):
    times = load_times()
    seconds = sum(times.get((QUICK, module), 0) for module in quick_modules)
    assert seconds <= QUICK_BUDGET_S, "make tests faster, or mark some as slow"


def test_the_quick_suite_has_unit_tests_of_every_package(quick_modules):
    assert {module.split("/")[1] for module in quick_modules if module.startswith("unit/")} >= set(PACKAGES)


def test_each_test_module_belongs_to_a_part_in_parts_toml():
    unlisted = [
        module for module in MODULES if all(part.is_repeat for part in load_parts().find_parts(module))
    ]
    assert unlisted == [], "add it to tests/parts.toml"


@pytest.mark.slow
def test_the_modules_of_the_parts_import_only_what_exists():
    """Nothing else imports them between two releases, so a name that has gone would show only then."""
    for module in MODULES:
        assert importlib.import_module(f"tests.{module.removesuffix('.py').replace('/', '.')}")


@pytest.mark.parametrize("part", load_parts().parts.values(), ids=lambda part: part.name)
def test_a_part_names_modules_and_packages_that_exist(part):
    for pattern in part.modules:
        matching = (module for module in MODULES if fnmatchcase(module, pattern))
        assert any(part in load_parts().find_parts(module) for module in matching), pattern
    assert set(part.packages) <= set(GROUPS)


@pytest.mark.slow
def test_release_run_repeats_only_the_randomized_tests_of_ci():
    modules = ["tests/unit/test_layout.py", "tests/unit/deployments/spec/ensemble/test_properties.py"]
    command = [sys.executable, "-m", "pytest", "-n0", "--collect-only", "--beyond-ci", *modules]
    listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert [module for module in modules if module in listed] == modules[1:]


def test_only_unit_tests_are_marked_as_slow_or_long():
    """The markers change nothing for other tests, so they would mislead."""
    others = (module for module in MODULES if not module.startswith("unit/"))
    assert [module for module in others if re.search(r"mark\.(slow|long)\b", read_source(module))] == []


@pytest.mark.parametrize(
    ("folder", "module_marker", "test_marker", "suite", "imported_by"),
    [
        ("unit", "sqlite", "django_db", QUICK, [QUICK]),
        ("unit", "sqlite", "slow", CI, [QUICK, CI]),
        ("unit", "slow", "django_db", CI, [CI]),
        ("unit", "slow", "quick", QUICK, [QUICK, CI]),
        ("unit", "slow", "long", None, [CI]),
        ("e2e", "timeout", "django_db", None, []),
        ("e2e", "timeout", "ci", CI, [CI]),
        ("e2e", "quick", "timeout", QUICK, [QUICK]),
    ],
)
def test_folder_and_markers_choose_the_suite(
    monkeypatch, folder, module_marker, test_marker, suite, imported_by
):
    module = f"{folder}/test_a.py"
    source = f"pytestmark = [\n    pytest.mark.{module_marker},\n]\n@pytest.mark.{test_marker}\ndef test_a(): ...\n"
    monkeypatch.setattr(suites, "read_source", lambda module: source)
    assert choose_suite(module, {module_marker, test_marker}) == suite
    assert [name for name in (QUICK, CI) if may_have_tests(name, module)] == imported_by
