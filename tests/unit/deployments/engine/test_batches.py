"""Advancing deployments in a batch gives the same results as advancing them singly, with fewer queries."""

import re

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deployments.allocations.rules.assignments import (
    EndedReport,
    ExecutionEnd,
    ReportReceipt,
    StartedReport,
)
from deployments.allocations.services.reports import store_instance_reports
from deployments.engine.advance import advance_deployments, deployment_advance, list_advanceable_deployments
from deployments.models import Allocation, Deployment, Version
from deployments.rules import states
from deployments.rules.failures import Cause
from deployments.versions.selectors import load_version_allocations, load_version_ensemble
from node.models import Reservation
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.runner import InlineRunner
from workers.runner.action import build_attempt_fields

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node()


def submit_deployments(node, cores, kind="task", **options) -> list[str]:
    owner, keys = factories.make_owner(), []
    for core_count in cores:
        size = {"cpu": {"cores": core_count}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
        allocation = factories.make_allocation(kind, resources=size)
        keys.append(
            factories.submit_ensemble(
                node, owner, factories.make_ensemble({"one": allocation, "two": allocation}), **options
            ).pk
        )
    return keys


def snapshot_history(key: str) -> object:
    row = Deployment.objects.get(pk=key)
    bids = row.bid_requests.order_by("round").values_list(
        "bids__verdict", "bids__bid__Terms__Free", "bids__reasons"
    )
    lines = [
        re.sub(r"\d+(\.\d+)? m?s", "", text)
        for text in row.events.order_by("pk").values_list("text", flat=True)
    ]
    return (
        row.status,
        row.reason,
        lines,
        list(bids),
        list(row.instances.values_list("name", "desired", "attempt")),
    )


@pytest.mark.parametrize("queue", [False, True])
def test_batch_gives_the_same_timelines_and_bids_as_single_advances(node, queue):
    # The third does not fit now, and the last never will.
    keys = submit_deployments(node, [0.25, 0.5, 0.5, 0.1, 5], queue=queue)
    with transaction.atomic():
        for key in keys:
            deployment_advance(key)
        alone = [snapshot_history(key) for key in keys]
        transaction.set_rollback(True)
    statuses = advance_deployments(keys[::-1])
    assert [snapshot_history(key) for key in keys] == alone
    assert [statuses[key] == states.PROVISIONING for key in keys] == [True, True, False, True, False]


def report_started(rows) -> list[ReportReceipt]:
    return store_instance_reports(
        [StartedReport(**build_attempt_fields(row), at=timezone.now()) for row in rows]
    )


def test_query_count_of_completion_does_not_grow_with_batch_size(node):
    counts = []
    for size in (2, 8):
        keys = submit_deployments(node, [0.01] * size)
        advance_deployments(keys)
        rows = list(Allocation.objects.filter(deployment__in=keys))
        report_started(rows)
        with CaptureQueriesContext(connection) as queries:
            advance_deployments(keys)
            store_instance_reports(
                [
                    EndedReport(
                        **build_attempt_fields(row), ending=ExecutionEnd(Cause.COMPLETED, exit_code=0)
                    )
                    for row in rows
                ]
            )
            assert set(advance_deployments(keys).values()) == {states.COMPLETED}
        counts.append(len(queries))
    assert counts[0] == counts[1]


def test_batch_of_starts_does_not_load_the_owner_of_each_instance(node):
    advance_deployments(submit_deployments(node, [0.01] * 4))
    rows = list(Allocation.objects.all())
    with CaptureQueriesContext(connection) as queries:
        report_started(rows)
    assert sum('FROM "capabilities_identity"' in query["sql"] for query in queries) < len(rows)


def test_a_deployment_that_cannot_advance_does_not_fail_its_batch(node):
    broken, good = submit_deployments(node, [0.1, 0.1], "service")
    advance_deployments([broken, good])
    report_started(Allocation.objects.filter(deployment=broken))
    deployment_advance(broken)
    report_started(Allocation.objects.filter(deployment=good))
    Version.objects.filter(deployment=broken).update(ensemble={"V1": {"allocations": 1}})
    for cached in (load_version_ensemble, load_version_allocations):
        cached.cache_clear()
    InlineRunner(node.pk).advance([broken, good])
    assert Deployment.objects.get(pk=good).status == states.RUNNING


def test_each_report_in_a_batch_gets_its_own_receipt(node):
    advance_deployments(submit_deployments(node, [0.1, 0.1]))
    twice, expired, *_ = rows = list(Allocation.objects.all())
    report_started([twice])
    Reservation.objects.filter(allocation_id=expired.pk).update(expires_at=timezone.now())
    receipts = report_started(rows)
    assert [(receipt.stored, "has expired" in receipt.refusal) for receipt in receipts] == [
        (False, False),
        (False, True),
        (True, False),
        (True, False),
    ]


def test_sweep_finds_a_failed_service_after_a_lost_wakeup(node):
    (key,) = submit_deployments(node, [0.1], "service")
    deployment_advance(key)
    report_started(Allocation.objects.all())
    deployment_advance(key)
    assert list_advanceable_deployments(node, timezone.now()) == []
    factories.report_ended(Allocation.objects.first(), "exit_code", 1)
    assert list_advanceable_deployments(node, timezone.now()) == [key]
