"""The health check of an image counts where the ensemble has none, and holds back only what waits for it."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from deployments.allocations.rules.health import resolve_health_check
from deployments.allocations.services.health import (
    list_monitored_attempts,
    load_health_check_specs,
    record_health_result,
)
from deployments.engine.advance import deployment_advance
from deployments.ensemble.model import HealthcheckSpec
from deployments.models import Allocation, Deployment
from deployments.rules import states
from tests.support.deployments import factories
from tests.support.reports import report_started

CHECK = {"type": "command", "exec": ["true"], "interval": 5, "on_unhealthy": "keep"}


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        (None, CHECK),
        ({"type": "image", "interval": 7}, CHECK | {"interval": 7}),
        ({"type": "image", "on_unhealthy": "end"}, CHECK | {"on_unhealthy": "end"}),
        ({"type": "none"}, None),
        ({"type": "tcp", "port": 80}, {"type": "tcp", "port": 80}),
    ],
)
def test_own_health_check_takes_precedence_over_that_of_the_image(
    own: dict[str, Any] | None, expected: dict[str, Any] | None
) -> None:
    check = HealthcheckSpec.load(expected) if expected else None
    assert resolve_health_check(own, CHECK) == check
    assert resolve_health_check(own, None) == (check if own and own["type"] == "tcp" else None)


def begun(**tree: Any) -> Deployment:
    deployment = factories.submit_ensemble(
        factories.make_node(), factories.make_owner(), factories.make_ensemble(tree)
    )
    deployment_advance(deployment.pk)
    return deployment


def start(deployment: Deployment, name: str, check: dict[str, Any] | None = None) -> None:
    """Report that an allocation runs, whose image has this check."""
    rows = Allocation.objects.select_related("deployment", "owner", "node__identity")
    row = rows.get(deployment=deployment, name=name)
    assert report_started(row, priv_addr="", started_at=timezone.now(), image_check=check)


def tell(deployment: Deployment, name: str, state: str) -> str:
    """Report the health of an allocation and return the status of its deployment."""
    row = deployment.allocations.get(name=name)
    (checked,) = [one for one in list_monitored_attempts(row.node_id) if one.allocation_id == row.pk]
    assert record_health_result(checked, state=state, failures=3, detail="exit code 1")
    return deployment_advance(deployment.pk)


@pytest.mark.django_db
def test_dependents_and_running_status_wait_for_the_image_health_check() -> None:
    deployment = begun(
        db=factories.make_allocation("service"), web=factories.make_allocation("service", depends_on=["db"])
    )
    start(deployment, "db", CHECK)
    row = deployment.allocations.get(name="db")
    assert (row.health, load_health_check_specs([row.pk])) == (
        "starting",
        {row.pk: HealthcheckSpec.load(CHECK)},
    )
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    # Unhealthy is not the end of it, but what depends on it goes on waiting.
    assert tell(deployment, "db", "unhealthy") == states.PROVISIONING
    assert not deployment.allocations.get(name="web").execution_id
    assert tell(deployment, "db", "healthy") == states.PROVISIONING
    start(deployment, "web")
    assert deployment_advance(deployment.pk) == states.RUNNING


@pytest.mark.django_db
def test_image_check_without_dependents_delays_nothing() -> None:
    deployment = begun(
        db=factories.make_allocation("service"),
        slow=factories.make_allocation("service"),
        web=factories.make_allocation("service", depends_on=["db"]),
    )
    start(deployment, "db")
    start(deployment, "slow", CHECK)
    deployment_advance(deployment.pk)
    assert deployment.allocations.get(name="web").execution_id
    start(deployment, "web")
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    assert tell(deployment, "slow", "unhealthy") == states.RUNNING
    deployment_advance(deployment.pk)
    assert Deployment.objects.get(pk=deployment.pk).reason == "slow is unhealthy"


@pytest.mark.django_db
def test_deadline_does_not_fail_a_deployment_that_waits_for_an_image_check() -> None:
    deployment = begun(slow=factories.make_allocation("service"))
    start(deployment, "slow", CHECK)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    Deployment.objects.update(deadline_at=timezone.now() - timedelta(seconds=1))
    assert deployment_advance(deployment.pk) == states.RUNNING


@pytest.mark.django_db
def test_task_ignores_the_health_check_of_its_image() -> None:
    deployment = begun(job=factories.make_allocation("task"))
    start(deployment, "job", CHECK)
    assert deployment.allocations.get().health == ""
