"""The reference of retention, from the rules by which the worker deletes rows."""

from __future__ import annotations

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
# Data retention

The site deletes old records automatically, so that its database does not grow without limit. An ended deployment is
kept for {deployment}, with its versions and its timeline. To change a period, start the site with the variable from the
table below. This example keeps deployments until you delete them, and the audit log for two years:

    DMS_DEPLOYMENT_KEPT_S=0 DMS_AUDIT_KEPT_S=63072000 ./dms up

Logs, results, uploaded files and images have [their own retention periods](../reference/environment.md#data-retention).

The worker deletes expired rows once an hour (`DMS_RETENTION_SWEEP_S`). An SQLite file reuses the freed space, but does
not shrink. To shrink the file, stop the site and run SQLite's `VACUUM` on it.

Accounts, secrets, volumes, statements and [other rows](../development/tables.md) have no retention period."""
TABLES_INTRODUCTION = """\
# Tables without a retention period

Every table has a rule that keeps it from growing without limit. [Data retention](../operating/retention.md) lists the
rows that expire, and this page lists the others."""
NUMBER = re.compile(r"NUMBERS\.(\w+)")


def retention_page() -> str:
    """Return the operators' page on the rows that expire, in Markdown."""
    rules = sorted(_rules(), key=lambda pair: pair[0].model)
    expiring = [
        (f"`{rule.model}`", rule.why, _kept(rule, source))
        for rule, source in rules
        if not isinstance(rule, CascadeRule | KeepForeverRule)
    ]
    return page(
        INTRODUCTION.format(deployment=amount("deployment_kept_s")),
        "## Rows that expire",
        table(("table", "rule", "default"), expiring),
    )


def render_tables_page() -> str:
    """Return the developers' page on the rows without a retention period, in Markdown."""
    rules = sorted((rule for rule, _ in _rules()), key=lambda rule: rule.model)
    following = [(f"`{rule.model}`", f"`{rule.parent}`") for rule in rules if isinstance(rule, CascadeRule)]
    staying = [(f"`{rule.model}`", rule.why) for rule in rules if isinstance(rule, KeepForeverRule)]
    return page(
        TABLES_INTRODUCTION,
        "## Rows that are deleted with their parent",
        table(("table", "parent"), following),
        "## Rows that do not expire",
        table(("table", "what limits its size"), staying),
    )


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


def _kept(rule: RetentionRule, source: str) -> str:
    names = NUMBER.findall(inspect.getsource(rule.by) if isinstance(rule, CustomSweepRule) else source)
    if not names and isinstance(rule, MaxAgeRule | MaxCountRule):
        return f"{rule.most:,}" if isinstance(rule, MaxCountRule) else ""
    return "; ".join(f"{amount(name)} ({variable(name)})" for name in dict.fromkeys(names))
