"""Every table has a rule, the rules say the truth, and thirty days of a busy site stay bounded."""

import ast
import inspect
import re
from datetime import datetime, timedelta
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import pytest
from django.apps import apps
from django.conf import settings
from django.db import models
from django.utils import timezone

from capabilities import retention
from capabilities.config.numbers import NUMBERS
from capabilities.retention import (
    CascadeRule,
    CustomSweepRule,
    KeepForeverRule,
    MaxCountRule,
    RetentionRule,
    apply_retention_rules,
    iter_retention_rules,
)
from deployments.models import (
    Allocation,
    AllocationTombstone,
    Deployment,
)
from deployments.removal.services import purge_deleted_deployments
from deployments.rules import states
from deployments.transfers.incoming import prune_incoming_copies
from devtools.references.tables import amount
from node.models import NodeEvent
from tests.support.deployments import factories

pytestmark = [pytest.mark.django_db(databases=["default", "nonces"]), pytest.mark.postgresql]
START = datetime(2026, 1, 1, tzinfo=timezone.get_default_timezone())
# The rows of the manual's table of deletions that name no setting, with their models.
KEPT_UNTIL_DELETED = {
    "volumes, with or without a name": "node.Volume",
    "secrets": "deployments.Secret",
    "datasets": "deployments.DatasetVersion",
    "schedules": "deployments.Schedule",
    "accounts": "accounts.User",
    "signed statements of costs": "deployments.Statement",
}
# The sweeps of files on a node's disk, which have no rule.
FILE_SETTINGS = {"crashed_kept_s", "files_kept_s", "image_kept_s", "job_cache_kept_s", "schedule_runs_kept"}
# Periods of the site's own bookkeeping, which the manual leaves out.
INTERNAL_PERIODS = {
    *("allocation_samples_raw_s", "audit_seals_longer_s", "bid_requests_kept_s", "deliveries_kept_s"),
    *("exec_lost_s", "idempotency_kept_s", "login_kept_s", "peer_events_kept_s", "undelivered_kept_s"),
}


def all_models() -> list[type[models.Model]]:
    """Every table but those that only join two others: their rows go with either."""
    return list(apps.get_models())


def of(model: str) -> list[RetentionRule]:
    return [rule for rule in iter_retention_rules() if rule.model == model]


@pytest.mark.parametrize("model", [model._meta.label for model in all_models()])
def test_every_table_has_a_retention_rule(model: str) -> None:
    assert of(model), f"{model}: say in the app's retention module what bounds it"
    for rule in of(model):
        assert len(rule.why) > 10


def test_retention_rules_name_only_existing_tables() -> None:
    known = {model._meta.label for model in all_models()}
    assert {rule.model for rule in iter_retention_rules()} <= known
    for rule in iter_retention_rules():
        if isinstance(rule, CascadeRule):
            parents = {
                field.related_model._meta.label
                for field in apps.get_model(rule.model)._meta.get_fields()
                if isinstance(field, models.ForeignKey)
                and field.remote_field.on_delete is models.CASCADE
                and not isinstance(field.related_model, str)
            }
            assert rule.parent in parents, f"{rule.model} does not go with {rule.parent}"
            assert of(rule.parent)


def list_rule_settings() -> set[str]:
    """Return the fields of `Numbers` that the retention rules read. Only their source has these names."""
    sources = [
        inspect.getsource(rule.by) for rule in iter_retention_rules() if isinstance(rule, CustomSweepRule)
    ]
    for config in apps.get_app_configs():
        if find_spec(name := f"{config.name}.retention"):
            sources += [
                ast.unparse(node)
                for node in ast.walk(ast.parse(inspect.getsource(import_module(name))))
                if isinstance(node, ast.Call) and any(keyword.arg == "why" for keyword in node.keywords)
            ]
    return set(re.findall(r"NUMBERS\.(\w+)", "\n".join(sources)))


def read_deletion_table() -> list[list[str]]:
    """Return the rows of the manual's table of deletions: what, when, and the field of `Numbers`."""
    page = (Path(settings.BASE_DIR) / "docs/trust/who-can-read-what.md").read_text()
    lines = page.partition("## What is deleted when")[2].partition("\n## ")[0].splitlines()
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines if line.startswith("| ")]
    return [[what, when, name.strip("`").removeprefix("DMS_").lower()] for what, when, name in rows[1:]]


def test_manual_lists_each_period_of_the_retention_rules_with_its_default() -> None:
    documented = {name: when for _, when, name in read_deletion_table() if name}
    used = list_rule_settings()
    assert {name for name in used if name.endswith("_s")} - documented.keys() == INTERNAL_PERIODS
    assert documented.keys() - used == FILE_SETTINGS
    for name, when in documented.items():
        assert re.search(rf"\b{amount(name)}\b", when), f"{name} is {amount(name)}"


def test_what_the_manual_says_stays_has_no_rule_that_expires_it() -> None:
    # tests/unit/deployments/results/test_retention.py checks the results.
    staying = {what for what, _, name in read_deletion_table() if not name}
    assert staying == {*KEPT_UNTIL_DELETED, "results that you have not downloaded"}
    rules = [rule for model in KEPT_UNTIL_DELETED.values() for rule in of(model)]
    (only_expiring,) = (rule for rule in rules if not isinstance(rule, KeepForeverRule))
    assert only_expiring.by is prune_incoming_copies


def test_failing_retention_rule_does_not_stop_the_others(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(now: datetime) -> int:
        raise OSError("the disk is full")

    node = factories.make_node()
    NodeEvent.objects.create(node=node, kind="x", text="x", at=START)
    mine = [CustomSweepRule(model="node.Node", why="", by=broken), *of("node.NodeEvent")]
    monkeypatch.setattr(retention, "iter_retention_rules", lambda: iter(mine))
    assert apply_retention_rules(timezone.now()) == {"node.NodeEvent": 1}
    assert "the disk is full" in caplog.text


def test_max_count_rule_keeps_the_newest_rows_per_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "DELETE_AT_ONCE", 3)
    one, two = factories.make_node(), factories.make_node()
    for count, node in ((12, one), (4, two)):
        for number in range(count):
            NodeEvent.objects.create(node=node, kind="x", text=str(number))
    rule = MaxCountRule(model="node.NodeEvent", why="", per="node", most=5)
    assert rule.sweep(START) == 7
    assert [event.text for event in one.events.order_by("pk")] == ["7", "8", "9", "10", "11"]
    assert two.events.count() == 4
    assert MaxCountRule(model="node.NodeEvent", why="", most=2).sweep(START) == 7
    assert NodeEvent.objects.count() == 2
    assert MaxCountRule(model="node.NodeEvent", why="", most=2).sweep(START) == 0


def test_old_ended_deployment_is_deleted_and_its_tombstone_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    node, owner = factories.make_node(), factories.make_owner()
    old, young, running = (
        factories.submit_ensemble(node, owner, factories.make_ensemble({"one": factories.make_allocation()}))
        for _ in range(3)
    )
    Allocation.objects.filter(deployment=old).update(attempt=1, started_at=START)
    now = timezone.now()
    long_ago = now - timedelta(seconds=NUMBERS.deployment_kept_s + 60)
    Deployment.objects.filter(pk=old.pk).update(status=states.COMPLETED, completed_at=long_ago)
    Deployment.objects.filter(pk=young.pk).update(status=states.COMPLETED, completed_at=now)
    Deployment.objects.filter(pk=running.pk).update(status=states.RUNNING, created_at=long_ago)
    begun = Allocation.objects.filter(deployment=old).count()
    assert apply_retention_rules(now) == {"deployments.Deployment": 1}
    purge_deleted_deployments(lambda key: None)
    assert set(Deployment.objects.values_list("pk", flat=True)) == {young.pk, running.pk}
    assert AllocationTombstone.objects.count() == begun
