"""The reference of retention, from the rules by which the worker deletes rows."""

import ast
import inspect
import re
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec

from django.apps import apps

from capabilities.retention import (
    CascadeRule,
    CustomSweepRule,
    KeepForeverRule,
    MaxAgeRule,
    MaxCountRule,
    RetentionRule,
)
from devtools.references.tables import amount, page, table, variable

INTRODUCTION = """\
# Retention of tables

Every table has a rule that keeps it from growing without limit.
[What is deleted when](../trust/who-can-read-what.md#what-is-deleted-when) says what that means for users.

The worker deletes expired rows once an hour (`DMS_RETENTION_SWEEP_S`). An SQLite file reuses the freed space, but does
not shrink. To shrink the file, stop the site and run SQLite's `VACUUM` on it."""
NUMBER = re.compile(r"NUMBERS\.(\w+)")


def render_tables_page() -> str:
    """Return the developers' page on the retention of each table, in Markdown."""
    declared = sorted(_rules(), key=lambda pair: pair[0].model)
    expiring = [
        (f"`{rule.model}`", rule.why, _kept(rule, source))
        for rule, source in declared
        if not isinstance(rule, CascadeRule | KeepForeverRule)
    ]
    rules = [rule for rule, _ in declared]
    following = [(f"`{rule.model}`", f"`{rule.parent}`") for rule in rules if isinstance(rule, CascadeRule)]
    staying = [(f"`{rule.model}`", rule.why) for rule in rules if isinstance(rule, KeepForeverRule)]
    return page(
        INTRODUCTION,
        "## Rows that expire",
        table(("table", "rule", "default"), expiring),
        "## Rows that are deleted with their parent",
        table(("table", "parent"), following),
        "## Rows that do not expire",
        table(("table", "what limits its size"), staying),
    )


def list_rule_settings() -> set[str]:
    """Return the fields of `Numbers` that the retention rules read."""
    return {name for rule, source in _rules() for name in _list_settings(rule, source)}


def _rules() -> Iterator[tuple[RetentionRule, str]]:
    """Yield each rule with the source that declares it. Only that has the names of its settings."""
    for config in apps.get_app_configs():
        if find_spec(name := f"{config.name}.retention"):
            module = import_module(name)
            calls = [
                ast.unparse(node) for node in ast.walk(ast.parse(inspect.getsource(module))) if _is_rule(node)
            ]
            for rule in module.RULES:
                source = next((call for call in calls if call.startswith(_beginning(rule))), "")
                calls = [call for call in calls if call is not source]
                yield rule, source


def _is_rule(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and any(keyword.arg == "why" for keyword in node.keywords)


def _beginning(rule: RetentionRule) -> str:
    return f"{type(rule).__name__}(model={rule.model!r}"


def _list_settings(rule: RetentionRule, source: str) -> list[str]:
    return NUMBER.findall(inspect.getsource(rule.by) if isinstance(rule, CustomSweepRule) else source)


def _kept(rule: RetentionRule, source: str) -> str:
    names = _list_settings(rule, source)
    if not names and isinstance(rule, MaxAgeRule | MaxCountRule):
        return f"{rule.most:,}" if isinstance(rule, MaxCountRule) else ""
    return "; ".join(f"{amount(name)} ({variable(name)})" for name in dict.fromkeys(names))
