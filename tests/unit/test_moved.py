"""Python names that the documentation of earlier releases gives import from where they were."""

from __future__ import annotations

import csv
import subprocess
import sys
from importlib import import_module
from operator import attrgetter

import pytest

from capabilities.moved import LAST_RELEASE, MOVED
from tests.support.require import ROOT

pytestmark = pytest.mark.slow

with (ROOT / "tests" / "unit" / "documented_names.csv").open(encoding="utf-8") as file:
    DOCUMENTED = [tuple(row.values()) for row in csv.DictReader(file)]


@pytest.mark.parametrize("old", sorted(MOVED))
def test_moved_module_is_the_same_object_under_its_old_name(old):
    sys.modules.pop(old, None)
    with pytest.warns(
        DeprecationWarning, match=f"{old} is now {MOVED[old]}; {LAST_RELEASE} is the last release"
    ):
        found = import_module(old)
    assert found is import_module(MOVED[old])


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_every_documented_name_imports_from_its_old_location():
    missing = []
    for module, name in DOCUMENTED:
        try:
            attrgetter(name)(import_module(module))
        except (AttributeError, ImportError):
            missing.append(f"{module}.{name}")
    assert missing == []


def test_a_documented_name_imports_in_a_new_process():
    program = (
        "import django; django.setup(); from node.services.ports import PortAllocator; print(PortAllocator)"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, timeout=120
    )
    assert (done.returncode, done.stdout) == (0, "<class 'node.machine.services.ports.PortAllocator'>\n"), (
        done.stderr
    )


def test_no_file_shadows_an_old_module_name():
    hidden = [old for old in MOVED if (ROOT / old.replace(".", "/")).with_suffix(".py").exists()]
    assert hidden == []
