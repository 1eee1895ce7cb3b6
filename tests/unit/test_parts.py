"""Each test is in a run, and `tests/parts.toml` names only what exists."""

from __future__ import annotations

import importlib
import re
from fnmatch import fnmatchcase

import pytest

from capabilities.rules.refusal import Refusal
from tests.launcher.parts import GUARDS, QUICK, TESTS, UNIT, Parts, Suite, parts

MODULES = sorted(
    str(path.relative_to(TESTS)) for path in TESTS.rglob("test_*.py") if "node_modules" not in path.parts
)
SMALL = Parts(
    guards=["unit/test_docs.py"],
    real=["e2e/test_run.py::test_a"],
    release={
        "first": Suite("first", "", ["e2e/test_run.py"]),
        "second": Suite("second", "", ["e2e/*", "unit/*"]),
        "again": Suite("again", "", ["e2e/test_run.py"], engine="podman"),
    },
)


def test_each_module_belongs_to_a_part():
    assert [module for module in MODULES if parts().subject_of(module) is None] == [], (
        "add it to tests/parts.toml"
    )


def test_the_modules_of_the_parts_import_only_what_exists():
    """Nothing else imports them between two releases, so a name that has gone would show only then."""
    for module in (one for one in MODULES if not one.startswith(UNIT)):
        assert importlib.import_module(f"tests.{module.removesuffix('.py').replace('/', '.')}")


def test_each_pattern_gives_its_part_a_module():
    idle = [
        f"{part.name}: {pattern}"
        for part in parts().release.values()
        for pattern in part.modules
        if not any(fnmatchcase(one, pattern) and parts().has_module(part.name, one) for one in MODULES)
    ]
    assert idle == []


@pytest.mark.parametrize("name", [*parts().guards, *parts().real])
def test_a_named_test_exists(name):
    module, _, test = name.partition("::")
    function = test.partition("[")[0] or r"test_\w+"
    assert re.search(rf"def {function}\(", (TESTS / module).read_text("utf-8"))


def test_only_unit_tests_are_marked_as_long():
    """The others are in a part unless the file names them, so the mark would mislead."""
    others = (module for module in MODULES if not module.startswith(UNIT))
    assert [module for module in others if "mark.long" in (TESTS / module).read_text("utf-8")] == []


@pytest.mark.parametrize(
    ("module", "test", "kind", "runs"),
    [
        ("unit/test_docs.py", "test_a", "", [GUARDS]),
        ("unit/test_docs.py", "test_a", "long", ["second"]),
        ("unit/test_keys.py", "test_a", "", [QUICK]),
        ("unit/test_keys.py", "test_a", "sampled", [QUICK, "second"]),
        ("unit/test_keys.py", "test_a", "long", ["second"]),
        ("e2e/test_run.py", "test_a[docker]", "", [QUICK, "first", "again"]),
        ("e2e/test_run.py", "test_another", "", ["first", "again"]),
        ("e2e/test_open.py", "test_a", "", ["second"]),
    ],
)
def test_a_test_is_in_its_runs(module, test, kind, runs):
    found = [
        run
        for run in (GUARDS, QUICK, *SMALL.release)
        if SMALL.has_module(run, module)
        and SMALL.has_test(run, module, test, long=kind == "long", sampled=kind == "sampled")
    ]
    assert found == runs


def test_parts_are_chosen_by_name():
    assert [part.name for part in SMALL.named(["all"])] == ["first", "second", "again"]
    assert [part.name for part in SMALL.named(["second", "first"])] == ["second", "first"]
    with pytest.raises(Refusal) as refusal:
        SMALL.named(["third"])
    assert refusal.value.code == "unknown_part"
