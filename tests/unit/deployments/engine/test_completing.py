"""A service that exits with 0 completes if its restart policy allows that, and the others keep running."""

from typing import Any

import pytest

from deployments.compose.translation import translate_compose
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, AllocationAttempt, Deployment
from deployments.rules import states
from node.models import Reservation
from tests.support.deployments import factories

Status = Allocation.Status
SEED_ONCE = """
name: seed-once
services:
  web: {image: "dms.local/base:1", command: sleep 600}
  seed:
    image: dms.local/base:1
    restart: on-failure
    depends_on: [web]
    command: sh -c "echo row >> /data/rows; wc -l < /data/rows"
    volumes: ["rows:/data"]
volumes:
  rows: {}
"""


def service(policy: str, **more: Any) -> dict[str, Any]:
    execution = {"type": "docker", "image": "alpine:3", "restart_policy": policy}
    return factories.make_allocation("service", executor="docker", execution=execution, **more)


def launch(allocations: dict[str, Any], **root: Any) -> Deployment:
    deployment = factories.submit_ensemble(
        factories.make_node(), factories.make_owner(), factories.make_ensemble(allocations, **root)
    )
    deployment_advance(deployment.pk)
    return deployment


@pytest.mark.parametrize("policy", ["no", "on-failure"])
@pytest.mark.django_db
def test_service_that_exits_with_0_completes_while_others_keep_running(policy: str) -> None:
    deployment = launch({"web": service("always"), "seed": service(policy, depends_on=["web"])})
    web, seed = deployment.allocations.get(name="web"), deployment.allocations.get(name="seed")
    factories.started(web)
    deployment_advance(deployment.pk)
    factories.started(seed)
    factories.report_ended(seed, "completed")
    assert deployment_advance(deployment.pk) == states.RUNNING
    seed.refresh_from_db()
    assert (seed.status, seed.reason, bool(seed.execution_id)) == (Status.COMPLETED, "completed", True)
    assert AllocationAttempt.objects.filter(allocation=seed).count() == 1
    assert list(Reservation.objects.values_list("allocation_id", flat=True)) == [web.pk]


@pytest.mark.django_db
def test_on_failure_service_restarts_until_it_completes() -> None:
    deployment = launch({"seed": service("on-failure")})
    seed = deployment.allocations.get()
    factories.started(seed)
    factories.report_ended(seed, "exit_code", 1)
    seed.refresh_from_db()
    assert (seed.status, seed.attempt) == (Status.PENDING, 2)
    factories.started(seed)
    factories.report_ended(seed, "completed")
    assert deployment_advance(deployment.pk) == states.COMPLETED


@pytest.mark.django_db
def test_supervisor_restart_skips_completed_services() -> None:
    group = {"strategy": "AllForOne", "allocations": ["web", "seed"]}
    deployment = launch({"web": service("always"), "seed": service("on-failure")}, supervisor=group)
    for row in deployment.allocations.all():
        factories.started(row)
    factories.report_ended(deployment.allocations.get(name="seed"), "completed")
    factories.report_ended(deployment.allocations.get(name="web"), "exit_code", 1)
    assert dict(deployment.allocations.values_list("name", "status")) == {
        "web": Status.PENDING,
        "seed": Status.COMPLETED,
    }


@pytest.mark.parametrize("policy", ["always", "unless-stopped"])
@pytest.mark.django_db
def test_always_policy_restarts_a_service_after_exit_code_0(policy: str) -> None:
    deployment = launch({"web": service(policy)})
    web = deployment.allocations.get()
    factories.started(web)
    factories.report_ended(web, "completed")
    web.refresh_from_db()
    assert (web.status, web.attempt) == (Status.PENDING, 2)


def test_compose_restart_policy_decides_whether_a_service_may_complete() -> None:
    ensemble = translate_compose(SEED_ONCE).ensemble
    assert ensemble is not None
    assert {name: spec.may_complete for name, spec in ensemble.allocations.items()} == {
        "web": True,
        "seed": True,
    }
    always = translate_compose("services: {web: {image: a, restart: always}}").ensemble
    assert always is not None and not always.allocations["web"].may_complete
