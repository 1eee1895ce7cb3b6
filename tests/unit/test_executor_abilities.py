"""Packages add executors, and our code knows an executor only by its abilities."""

import ast
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble
from node.machines.rules.executors import (
    BUILT_IN_EXECUTORS,
    ExecutorAbilities,
    get_abilities,
    list_executor_names,
)
from tests.support.executor_package import use_executor_package
from tests.support.require import ROOT
from workers.executors.registry import get_executors

PACKAGE = """
from node.machines.rules.executors import ExecutorAbilities
from workers.executors.null import NullExecutor

class Silent(NullExecutor):
    pass

class Commands(NullExecutor):
    abilities = ExecutorAbilities(execution_syntax="process", returns_results=True)

class Misspelt(NullExecutor):
    abilities = ExecutorAbilities(execution_syntax="proces")

class Crashing(NullExecutor):
    def __init__(self, node_did, home):
        raise OSError("no device")
"""
CLASSES = {
    "silent": "Silent",
    "commands": "Commands",
    "crashing": "Crashing",
    "misspelt": "Misspelt",
    "missing": "Missing",
    "docker": "Silent",
    "longer-than-the-column": "Silent",
}


@pytest.fixture
def installed_package(tmp_path: Path) -> Iterator[None]:
    with use_executor_package(tmp_path, PACKAGE, CLASSES):
        yield


def parse_task(executor: str, execution: dict[str, object], **fields: object) -> EnsembleParseResult:
    resources = {"cpu": {"cores": 1}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}}
    task = {"type": "task", "executor": executor, "resources": resources, **fields}
    allocations = {"job": task | {"execution": {"type": executor} | execution}}
    nodes = {"one": {"allocations": ["job"]}}
    return parse_ensemble(json.dumps({"version": "V1", "allocations": allocations, "nodes": nodes}))


@pytest.mark.usefixtures("installed_package")
def test_faulty_declarations_are_logged_and_left_out(caplog: pytest.LogCaptureFixture) -> None:
    assert list_executor_names() == [*BUILT_IN_EXECUTORS, "silent", "commands", "crashing"]
    ignored = re.findall(r"the executor (\S+) is ignored", caplog.text)
    assert ignored == ["misspelt", "missing", "docker", "longer-than-the-column"]


@pytest.mark.usefixtures("installed_package")
def test_executor_that_cannot_be_created_leaves_the_others_working() -> None:
    executors = get_executors("did:key:installed-package")
    assert {"docker", "silent", "commands"} <= executors.keys()
    assert "crashing" not in executors


@pytest.mark.usefixtures("installed_package")
def test_executor_without_a_declaration_is_treated_like_null() -> None:
    assert get_abilities("silent") == get_abilities("unknown") == get_abilities("null") == ExecutorAbilities()
    workload = parse_task("silent", {"anything": 1}).require_ensemble().allocations["job"].workload
    assert (workload.type, workload.other) == ("silent", {"anything": 1})
    assert [error.message for error in parse_task("silent", {}, results=["out"]).errors] == [
        "the executor silent keeps no results"
    ]


@pytest.mark.usefixtures("installed_package")
def test_reader_follows_the_declared_syntax_and_abilities() -> None:
    assert parse_task("commands", {"cmd": ["true"]}, results=["out"]).errors == ()
    assert [error.path for error in parse_task("commands", {}).errors] == ["allocations.job.execution.cmd"]


def is_executor_name(node: ast.AST) -> bool:
    if isinstance(node, ast.Constant):
        return node.value in BUILT_IN_EXECUTORS
    return isinstance(node, ast.Name) and node.id.isupper() and node.id.lower() in BUILT_IN_EXECUTORS


def holds_executor_name(node: ast.AST) -> bool:
    return any(map(is_executor_name, [node, *getattr(node, "elts", ())]))


def decides_by_executor_name(node: ast.AST) -> bool:
    """Recognise a comparison or a `match` of an executor with names, and a query for an executor's name."""
    if isinstance(node, ast.Compare):
        return any(map(holds_executor_name, [node.left, *node.comparators])) and mentions_executor(node)
    if isinstance(node, ast.Match):
        return mentions_executor(node.subject) and any(map(is_executor_name, ast.walk(node)))
    if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in {"filter", "exclude", "Q"}:
        return any(
            mentions_executor(keyword) and holds_executor_name(keyword.value) for keyword in node.keywords
        )
    return False


def mentions_executor(node: ast.AST) -> bool:
    return bool(re.search(r"executor|execution_type|workload\.type", ast.unparse(node)))


def list_name_decisions(source: str) -> list[int]:
    """Return the lines that decide by an executor's name, or that keep a list of such names."""
    lines = []
    for node in ast.walk(ast.parse(source)):
        elements = getattr(node.value, "elts", ()) if isinstance(node, ast.Assign | ast.AnnAssign) else ()
        if decides_by_executor_name(node) or sum(map(is_executor_name, elements)) > 1:
            lines.append(getattr(node, "lineno", 0))
    return lines


@pytest.mark.parametrize(
    "source",
    [
        'spec.executor != "docker"',
        "executor == VM",
        'row.executor in ("docker", "vm")',
        'rows.filter(executor="docker")',
        'Q(allocation__executor__in=["vm"])',
        'WITH_NETWORK: Final = ("docker", "vm")',
        'match spec.executor:\n case "vm": pass',
    ],
)
def test_guard_recognises_a_decision_by_name(source: str) -> None:
    assert list_name_decisions(source) == [1]


# These hold names as data, and decide nothing about an executor.
ALLOWED_FILES = {
    "deployments/ensemble/workload/model.py": "the fields of each execution syntax",
    "workers/docker/rules/container.py": "containers of docker have never had the label dms.executor",
}


def test_no_source_file_decides_by_the_name_of_an_executor() -> None:
    mention = re.compile(rf"""["'](?:{"|".join(BUILT_IN_EXECUTORS)})["']|\b(?:DOCKER|VM)\b""")
    packages = ("capabilities", "node", "deployments", "workers", "dmsweb")
    sources = {
        str(path.relative_to(ROOT)): path.read_text("utf-8")
        for package in packages
        for path in (ROOT / package).rglob("*.py")
        if "migrations" not in path.parts
    }
    decisions = {
        name: list_name_decisions(source) for name, source in sources.items() if mention.search(source)
    }
    offending = {name: lines for name, lines in decisions.items() if lines}
    assert offending.keys() == ALLOWED_FILES.keys(), f"ask for one of the ExecutorAbilities: {offending}"


def test_no_template_decides_by_the_name_of_an_executor() -> None:
    comparison = re.compile(r"""\.executor (?:[!=]=|in|not in) ["']""")
    templates = (ROOT / "templates").rglob("*.html")
    assert [str(path) for path in templates if comparison.search(path.read_text("utf-8"))] == []
