"""What is not up is not Running: services that end again and again, what follows, and who is told."""

from datetime import timedelta
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.services.health import list_monitored_attempts, record_health_result
from deployments.allocations.services.uptime import mark_allocations_up
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from tests.support.deployments import factories
from tests.support.reports import get_due_instance

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def begun(**tree: Any) -> Deployment:
    """Return a deployment whose allocations have all been started for the first time."""
    deployment = factories.submit_ensemble(
        factories.make_node(), factories.make_owner(), factories.make_ensemble(tree)
    )
    deployment_advance(deployment.pk)
    for row in deployment.allocations.all():
        assert factories.started(row)
    deployment_advance(deployment.pk)
    return again(deployment)


def again(deployment: Deployment) -> Deployment:
    return Deployment.objects.get(pk=deployment.pk)


def restart(deployment: Deployment, name: str = "web") -> Allocation:
    """Let the next attempt begin, as a worker does once its pause is over."""
    rows = deployment.allocations.filter(name=name)
    rows.update(restart_at=timezone.now())
    row = get_due_instance(rows.get().pk)
    assert row is not None and factories.started(row)
    deployment_advance(deployment.pk)
    return rows.get()


def pass_by(deployment: Deployment, seconds: float) -> bool:
    """Let what runs have run for longer, and its worker look."""
    row = deployment.allocations.get(name="web")
    Allocation.objects.filter(pk=row.pk).update(started_at=timezone.now() - timedelta(seconds=seconds))
    found = mark_allocations_up(deployment.pk, row.node_id, timezone.now(), [row.execution_id])
    deployment_advance(deployment.pk)
    return found


def service(**changes: Any) -> dict[str, Any]:
    return factories.make_allocation("service", failure_recovery="one_for_one", **changes)


def test_service_that_exits_before_it_is_up_returns_deployment_to_provisioning() -> None:
    deployment = begun(web=service())
    assert deployment.status == states.RUNNING  # nobody waits for a well-behaved one
    for turn in (1, 2, 3):
        assert factories.report_ended(deployment.allocations.get(), "exit_code", 3)
        deployment_advance(deployment.pk)
        found = again(deployment)
        assert found.status == states.PROVISIONING
        assert found.reason.startswith(f"web has ended {turn} time")
        assert "exit code: as reported" in found.reason
        restart(deployment)
        assert (again(deployment).status, again(deployment).reason) == (states.PROVISIONING, found.reason)
    assert deployment.allocations.get().early_ends == 3
    # The first time some moments are enough; after such an end it has to stay for longer.
    assert not pass_by(deployment, NUMBERS.allocation_up_s + 1)
    assert pass_by(deployment, NUMBERS.allocation_up_again_s + 1)
    found = again(deployment)
    assert (found.status, found.reason, deployment.allocations.get().early_ends) == (states.RUNNING, "", 0)


def test_service_that_exits_after_hours_restarts_and_deployment_stays_running() -> None:
    deployment = begun(web=service())
    assert pass_by(deployment, 3600)
    assert factories.report_ended(deployment.allocations.get(), "exit_code", 3)
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert deployment.allocations.get().early_ends == 0


def test_service_with_a_health_check_is_up_once_it_is_healthy() -> None:
    check = {"type": "command", "exec": ["true"]}
    deployment = begun(web=service(healthcheck=check))
    assert deployment.status == states.PROVISIONING
    assert factories.report_ended(deployment.allocations.get(), "exit_code", 3)
    restart(deployment)
    (checked,) = list_monitored_attempts(deployment.allocations.get().node_id)
    record_health_result(checked, state="healthy", failures=0, detail="well")
    assert deployment_advance(deployment.pk) == states.RUNNING
    (checked,) = list_monitored_attempts(deployment.allocations.get().node_id)
    record_health_result(checked, state="unhealthy", failures=3, detail="not well")
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert again(deployment).reason == "web is unhealthy"


def test_deadline_does_not_fail_a_service_with_unlimited_restarts() -> None:
    deployment = begun(web=service(), other=service())
    assert factories.report_ended(deployment.allocations.get(name="web"), "exit_code", 3)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    Deployment.objects.update(deadline_at=timezone.now() - timedelta(seconds=1))
    assert deployment_advance(deployment.pk) == states.PROVISIONING


def test_failed_stay_down_service_is_reported_while_the_others_run() -> None:
    deployment = begun(web=factories.make_allocation("service"), other=service())
    assert factories.report_ended(deployment.allocations.get(name="web"), "exit_code", 3)
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert again(deployment).reason == "web failed with exit code: as reported"


def test_manual_restart_does_not_count_as_an_early_exit() -> None:
    deployment = begun(web=service())
    Allocation.objects.update(desired_attempt=F("attempt") + 1, desired_reason="asked for by alice")
    assert factories.report_ended(deployment.allocations.get(), "stopped")
    assert deployment_advance(deployment.pk) == states.RUNNING
    restart(deployment)
    assert deployment.allocations.get().early_ends == 0


def test_service_stopped_during_backoff_is_not_shown_as_restarting() -> None:
    deployment = begun(web=service())
    assert factories.report_ended(deployment.allocations.get(), "exit_code", 3)
    assert deployment.allocations.get().restart_why
    request_deployment_stop(deployment, StopRequested("alice"))
    deployment_advance(deployment.pk)
    assert factories.report_ended(deployment.allocations.get(), "stopped")
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    assert (again(deployment).status, row.status) == (states.COMPLETED, Allocation.Status.TERMINATED)
    assert (row.restart_why, row.restart_at) == ("", None)
