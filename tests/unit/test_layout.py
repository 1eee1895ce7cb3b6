"""Whoever has read docs/architecture.md finds a file: folders are small, and behaviors lie where the page says."""

from __future__ import annotations

import re

import pytest

from node.actors.registry import REGISTRY
from tests.support.require import ROOT

ROOMS = ("workers", "deployments", "node", "capabilities", "dmsweb")
FILES_MAX = 20
PAGE = (ROOT / "docs" / "architecture.md").read_text(encoding="utf-8")
# | `/dms/deployment`, `/dms/ensemble` | `deployments/remote` |
ROW = re.compile(r"^\| ((?:`/[^`]+`(?:, )?)+) \| `([^`]+)` \|$", re.MULTILINE)
FOLDERS = {path: folder for paths, folder in ROW.findall(PAGE) for path in re.findall(r"`([^`]+)`", paths)}


def test_a_folder_has_at_most_twenty_files():
    folders = [folder for room in ROOMS for folder in (ROOT / room, *(ROOT / room).rglob("*/"))]
    sizes = {str(folder.relative_to(ROOT)): len(list(folder.glob("*.py"))) for folder in folders}
    assert len(sizes) > len(ROOMS)
    assert {name: size for name, size in sizes.items() if size > FILES_MAX and "migrations" not in name} == {}


@pytest.mark.parametrize("room", ROOMS)
def test_the_page_names_every_topic(room):
    row = re.search(rf"^\| `{room}` \| (.*`.*) \|$", PAGE, re.MULTILINE)
    assert row, f"docs/architecture.md has no topics of {room}"
    topics = {one.parent.name for one in (ROOT / room).glob("*/__init__.py")} - {
        "migrations",
        "rules",
        "services",
    }
    assert topics - set(re.findall(r"`(\w+)`", row[1])) == set()


def test_a_behavior_lies_where_its_path_says():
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


def test_the_unit_tests_of_deployments_lie_in_folders_like_its_own():
    tests = ROOT / "tests" / "unit" / "deployments"
    folders = {one.parent.relative_to(tests) for one in tests.rglob("test_*.py")}
    assert {str(folder) for folder in folders if not (ROOT / "deployments" / folder).is_dir()} == set()


def test_only_the_gate_asks_for_budget_quota_consent_and_allowances():
    checks = re.compile(r"(?<!def )\b(demand_budget|enforce|demand_allowed|refuse_forbidden)\(")
    files = (ROOT / "deployments").rglob("*.py")
    assert {str(one.relative_to(ROOT)) for one in files if checks.search(one.read_text("utf-8"))} == {
        "deployments/gate.py",
        "deployments/placement/plan/services.py",  # a plan lists what the gate would refuse
        "deployments/engine/admission.py",  # a provider admits the jobs of other sites
        "deployments/remote/services/bids.py",
    }
