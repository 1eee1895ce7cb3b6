"""A worker that starts adopts the executions, whatever else fails."""

import pytest
from django.db import OperationalError
from django.utils import timezone

from deployments.models import Part
from node.models import Node, UsageSample
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.node.hardware import FACTS, FixedProbe, make_node
from workers.runner import reconciliation
from workers.runtime import lifecycle
from workers.tasks import execute


@pytest.mark.django_db
def test_executions_are_reconciled_even_if_other_startup_steps_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    node, done = factories.make_node(), []

    def fail(*_: object, **__: object) -> None:
        raise OperationalError("away")

    monkeypatch.setattr(execute, "local_node", lambda: node)
    for name in ("record_executors", "record_hardware_facts", "record_usage_sample"):
        monkeypatch.setattr(execute, name, fail)
    monkeypatch.setattr(reconciliation, "resume_pending_work", fail)
    monkeypatch.setattr(reconciliation, "reconcile_executions", lambda node, runner: done.append(node))
    execute.take_over()
    assert done == [node]


@pytest.mark.django_db
def test_leases_of_the_previous_worker_are_cleared(monkeypatch: pytest.MonkeyPatch) -> None:
    node = factories.make_node()
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"one": factories.make_allocation()})
    )
    Part.objects.create(deployment=deployment, site="did:key:zOther", epoch=1, lease_until=timezone.now())
    monkeypatch.setattr(lifecycle, "close_old_connections", lambda: None)
    lifecycle.prepare_node_takeover(node)
    assert not Part.objects.exclude(lease_until=None).exists()


@pytest.mark.django_db
def test_a_new_node_is_measured_before_its_worker_is_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    node = make_node(onboard=False)
    Node.objects.update(hardware={})
    node.refresh_from_db()
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe())
    monkeypatch.setattr(lifecycle, "close_old_connections", lambda: None)
    lifecycle.prepare_node_takeover(node)
    assert Node.objects.get().hardware == FACTS.document()
    assert UsageSample.objects.count() == 1

    lifecycle.prepare_node_takeover(node)
    assert UsageSample.objects.count() == 1, "a restart must not wait for a slow GPU driver"
