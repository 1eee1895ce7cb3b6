"""docs/development/architecture.md names every folder, and modules import each other as it says."""

import re
from graphlib import TopologicalSorter

import grimp
import pytest

from tests.support.require import ROOT
from tests.support.source_packages import SOURCE_PACKAGES

PAGE = (ROOT / "docs/development/architecture.md").read_text(encoding="utf-8")
# The import linter cannot match the end of a name.
ENTRY_POINT = re.compile(r"\.(admin|apps|urls|pages|comparisons|\w*api|\w*behaviors|\w*forms|\w*views)(\.|$)")
ENGINE = re.compile(r"deployments\.engine\b")
BUILT_ON_ENGINE = re.compile(r"deployments\.(engine|plans\.preview|updates|moves|schedules|sleep|scaling)\b")


def read_imports(package):
    """Return the modules of a package that each of them imports."""
    graph = grimp.build_graph(package, exclude_type_checking_imports=True, cache_dir=None)
    return {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}


@pytest.fixture(scope="module")
def imports():
    return read_imports("deployments")


def list_importers(imports, pattern):
    return {module for module, imported in imports.items() if any(map(pattern.search, imported))}


@pytest.mark.parametrize("room", SOURCE_PACKAGES)
def test_architecture_page_names_every_folder(room):
    folders = {file.parent.name for file in (ROOT / room).glob("*/__init__.py")} - {"migrations"}
    assert folders - set(re.findall(r"`(\w+)`", PAGE)) == set()


@pytest.mark.parametrize("room", SOURCE_PACKAGES)
def test_modules_lie_at_most_three_folders_deep(room):
    deeper = {file.parent.relative_to(ROOT).as_posix() for file in (ROOT / room).glob("*/*/*/**/*.py")}
    assert deeper <= {"dmsweb/setup/management/commands"}  # Django's convention


@pytest.mark.parametrize("room", SOURCE_PACKAGES)
def test_unit_test_folders_mirror_source_folders(room):
    tests = ROOT / "tests" / "unit" / room
    folders = {one.parent.relative_to(tests) for one in tests.rglob("test_*.py")}
    assert {str(folder) for folder in folders if not (ROOT / room / folder).is_dir()} == set()


@pytest.mark.parametrize("package", SOURCE_PACKAGES)
def test_package_has_no_import_cycle(package):
    """Lazy imports and those inside functions count. The import linter excludes cycles between packages."""
    assert list(TopologicalSorter(read_imports(package)).static_order())  # it raises an error with a circle


def test_only_entry_points_import_entry_points(imports):
    assert {
        module for module in list_importers(imports, ENTRY_POINT) if not ENTRY_POINT.search(module)
    } == set()


def test_services_wake_the_engine_and_never_import_it(imports):
    importers = {module for module in list_importers(imports, ENGINE) if not ENTRY_POINT.search(module)}
    assert {module for module in importers if not BUILT_ON_ENGINE.match(module)} == set()


def test_only_listed_modules_check_budget_quota_consent_and_allowances():
    checks = re.compile(
        r"(?<!def )\b(require_budget|require_quota|require_allowed_sites|require_allowed_options)\("
    )
    files = (ROOT / "deployments").rglob("*.py")
    assert {str(one.relative_to(ROOT)) for one in files if checks.search(one.read_text("utf-8"))} == {
        "deployments/submission/gate.py",
        "deployments/plans/plan.py",  # a plan lists what the gate would refuse
        "deployments/engine/admission.py",  # a provider admits the jobs of other sites
        "deployments/remote/services/bids.py",
    }
