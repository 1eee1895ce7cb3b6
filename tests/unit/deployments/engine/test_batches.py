"""Deployments that advance together end up as if each had advanced alone, and cost less."""

from __future__ import annotations

import re

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deployments.engine.advance import advance_deployments, deployment_advance
from deployments.engine.sweeps import list_advanceable_deployments
from deployments.lifecycle.allocation.rules.assignments import (
    EndedReport,
    ExecutionEnd,
    ReportReceipt,
    StartedReport,
)
from deployments.lifecycle.allocation.services.reports import store_instance_reports
from deployments.lifecycle.version.selectors import load_version_allocations, load_version_ensemble
from deployments.models import Allocation, Deployment, Version
from deployments.rules import states
from deployments.rules.failures import Cause
from node.models import Reservation
from node.outside import OUTSIDE
from tests.support.runner import InlineRunner
from tests.unit.deployments import world
from workers.runner.job import build_attempt_fields

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return world.make_node()


def submitted(node, cores, kind="task", **asked) -> list[str]:
    owner, keys = world.make_owner(), []
    for each in cores:
        size = {"cpu": {"cores": each}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
        one = world.allocation(kind, resources=size)
        keys.append(world.submit(node, owner, world.ensemble({"one": one, "two": one}), **asked).pk)
    return keys


def story(key: str) -> object:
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
def test_timelines_and_bids_are_those_of_one_after_the_other(node, queue):
    # The third finds no room, and the last never will.
    keys = submitted(node, [0.25, 0.5, 0.5, 0.1, 5], queue=queue)
    with transaction.atomic():
        for key in keys:
            deployment_advance(key)
        alone = [story(key) for key in keys]
        transaction.set_rollback(True)
    statuses = advance_deployments(keys[::-1])
    assert [story(key) for key in keys] == alone
    assert [statuses[key] == states.PROVISIONING for key in keys] == [True, True, False, True, False]


def started(rows) -> list[ReportReceipt]:
    return store_instance_reports(
        [StartedReport(**build_attempt_fields(row), at=timezone.now()) for row in rows]
    )


def test_the_ends_of_many_cost_the_queries_of_two(node):
    counts = []
    for size in (2, 8):
        keys = submitted(node, [0.01] * size)
        advance_deployments(keys)
        rows = list(Allocation.objects.filter(deployment__in=keys))
        started(rows)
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


def test_a_deployment_that_cannot_advance_does_not_fail_its_batch(node):
    broken, good = submitted(node, [0.1, 0.1], "service")
    advance_deployments([broken, good])
    started(Allocation.objects.filter(deployment=broken))
    deployment_advance(broken)
    started(Allocation.objects.filter(deployment=good))
    Version.objects.filter(deployment=broken).update(ensemble={"V1": {"allocations": 1}})
    for cached in (load_version_ensemble, load_version_allocations):
        cached.cache_clear()
    InlineRunner(node.pk).advance([broken, good])
    assert Deployment.objects.get(pk=good).status == states.RUNNING


def test_each_report_has_a_receipt_of_its_own(node):
    advance_deployments(submitted(node, [0.1, 0.1]))
    twice, expired, *_ = rows = list(Allocation.objects.all())
    started([twice])
    Reservation.objects.filter(allocation_id=expired.pk).update(expires_at=timezone.now())
    receipts = started(rows)
    assert [(one.stored, "has expired" in one.refusal) for one in receipts] == [
        (False, False),
        (False, True),
        (True, False),
        (True, False),
    ]


def test_the_sweep_finds_the_end_of_one_service_of_which_nobody_has_told_the_engine(node):
    (key,) = submitted(node, [0.1], "service")
    deployment_advance(key)
    started(Allocation.objects.all())
    deployment_advance(key)
    assert list_advanceable_deployments(node, timezone.now()) == []
    world.ended(Allocation.objects.first(), "exit_code", 1)
    assert list_advanceable_deployments(node, timezone.now()) == [key]
