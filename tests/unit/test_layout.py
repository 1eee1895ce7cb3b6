"""docs/development/architecture.md names every topic, and behaviors lie where it says."""

import re
from graphlib import TopologicalSorter

import grimp
import pytest

from node.actors.registry import REGISTRY
from tests.support.require import ROOT
from tests.support.source_packages import SOURCE_PACKAGES

PAGE = (ROOT / "docs/development/architecture.md").read_text(encoding="utf-8")
GUIDE = (ROOT / "docs/development/contributing.md").read_text(encoding="utf-8")
# | `/dms/deployment`, `/dms/ensemble` | `deployments/remote` |
ROW = re.compile(r"^\| ((?:`/[^`]+`(?:, )?)+) \| `([^`]+)` \|$", re.MULTILINE)
FOLDERS = {path: folder for paths, folder in ROW.findall(GUIDE) for path in re.findall(r"`([^`]+)`", paths)}


@pytest.mark.parametrize("room", SOURCE_PACKAGES)
def test_architecture_page_names_every_topic(room):
    section = PAGE.partition(f"### `{room}`")[2].partition("\n#")[0]
    topics = {one.parent.name for one in (ROOT / room).glob("*/__init__.py")} - {
        "migrations",
        "rules",
        "services",
    }
    assert topics - set(re.findall(r"`(\w+)`", section)) == set()


def test_each_behavior_is_defined_in_the_package_for_its_path():
    astray = []
    for entry in REGISTRY:
        named = max(
            (path for path in FOLDERS if f"{entry.path}/".startswith(f"{path}/")), key=len, default=""
        )
        folder = entry.handler.__module__.partition(".behaviors")[0].replace(".", "/")
        words = entry.path.removeprefix("/dms/").removeprefix("node/").split("/")
        if folder != FOLDERS[named] if named else folder.rpartition("/")[2] != words[0]:
            astray.append(f"{entry.path}: {folder}")
    assert astray == []


@pytest.mark.parametrize("room", SOURCE_PACKAGES)
def test_unit_test_folders_mirror_source_folders(room):
    tests = ROOT / "tests" / "unit" / room
    folders = {one.parent.relative_to(tests) for one in tests.rglob("test_*.py")}
    assert {str(folder) for folder in folders if not (ROOT / room / folder).is_dir()} == set()


def test_deployments_package_has_no_import_cycle():
    graph = grimp.build_graph(*SOURCE_PACKAGES, exclude_type_checking_imports=True, cache_dir=None)
    imported = {
        module: {
            other
            for other in graph.find_modules_directly_imported_by(module)
            if other.split(".")[0] == "deployments"
        }
        for module in graph.find_descendants("deployments")
    }
    assert list(TopologicalSorter(imported).static_order())  # it raises an error with a circle


def test_only_listed_modules_check_budget_quota_consent_and_allowances():
    checks = re.compile(
        r"(?<!def )\b(require_budget|require_quota|require_allowed_sites|require_allowed_options)\("
    )
    files = (ROOT / "deployments").rglob("*.py")
    assert {str(one.relative_to(ROOT)) for one in files if checks.search(one.read_text("utf-8"))} == {
        "deployments/submission/gate.py",
        "deployments/placement/plan/services.py",  # a plan lists what the gate would refuse
        "deployments/engine/admission.py",  # a provider admits the jobs of other sites
        "deployments/remote/services/bids.py",
    }
