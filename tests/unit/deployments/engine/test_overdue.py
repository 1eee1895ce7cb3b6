"""Work stops at its `max_runtime`: services complete, and tasks fail."""

from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.ensemble.document import deserialize_ensemble
from deployments.models import Allocation
from deployments.rules import states
from deployments.services.stop import list_overdue_attempts, stop_overdue_deployments
from tests.support.deployments import factories, updates


@pytest.mark.django_db
@pytest.mark.parametrize(("kind", "end"), [("service", states.COMPLETED), ("task", states.FAILED)])
def test_deployment_stops_only_after_its_max_runtime(kind: str, end: str) -> None:
    node = factories.make_node()
    tree = factories.make_ensemble({"one": factories.make_allocation(kind)}, max_runtime="1h")
    deployment = factories.submit_ensemble(node, factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    factories.started(row)
    deployment_advance(deployment.pk)
    now = timezone.now()
    assert stop_overdue_deployments(node, now + timedelta(minutes=59)) == 0
    assert stop_overdue_deployments(node, now + timedelta(minutes=61)) == 1
    assert deployment_advance(deployment.pk) == states.SHUTTING_DOWN
    factories.report_ended(row, "stopped", None)
    assert deployment_advance(deployment.pk) == end
    deployment.refresh_from_db()
    assert ("max_runtime" in deployment.reason) == (end == states.FAILED)


@pytest.mark.django_db
def test_max_runtime_applies_during_a_paused_update() -> None:
    node, limit = factories.make_node(), {"max_runtime": "1h"}
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), updates.make_service_ensemble(web=updates.make_service()) | limit
    )
    updates.run_until_settled(deployment)
    updates.change_ensemble(
        deployment, updates.make_service_ensemble(web=updates.make_service(2)) | limit, canary=1
    )
    updates.run_until_settled(deployment)
    assert deployment.status == states.UPDATING
    assert stop_overdue_deployments(node, timezone.now() + timedelta(minutes=61)) == 1


@pytest.mark.django_db
def test_attempt_is_overdue_after_the_max_runtime_of_its_allocation() -> None:
    node = factories.make_node()
    limited = factories.make_allocation("service", max_runtime="1h")
    deployment = factories.submit_ensemble(
        node,
        factories.make_owner(),
        factories.make_ensemble({"one": limited, "two": factories.make_allocation("service")}),
    )
    deployment_advance(deployment.pk)
    for row in deployment.allocations.all():
        factories.started(row)
    row = deployment.allocations.get(name="one")
    assert row.started_at is not None
    assert list_overdue_attempts(node, row.started_at + timedelta(minutes=59)) == []
    ((executor, execution, reason),) = list_overdue_attempts(node, row.started_at + timedelta(minutes=60))
    assert (executor, execution, "for 1 h," in reason) == (row.executor, row.execution_id, True)
    Allocation.objects.filter(pk=row.pk).update(desired="stop")
    assert list_overdue_attempts(node, row.started_at + timedelta(hours=2)) == []


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("own", "asked", "holds"), [("1h", 60.0, 60), ("1m", 3600.0, 60), (None, 90.5, 90.5), ("1h", None, 3600)]
)
def test_shorter_max_runtime_of_ensemble_and_request_applies(
    own: str | None, asked: float | None, holds: float
) -> None:
    root = {"max_runtime": own} if own else {}
    tree = factories.make_ensemble({"one": factories.make_allocation("service")}, **root)
    deployment = factories.submit_ensemble(
        factories.make_node(), factories.make_owner(), tree, max_runtime_s=asked
    )
    assert deserialize_ensemble(deployment.ensemble).max_runtime_s == holds
