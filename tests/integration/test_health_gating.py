"""Dependents wait for the health of a real container, by the ensemble's check or the image's."""

import uuid
from typing import Any

import pytest
from docker import DockerClient

from deployments.models import Deployment
from deployments.rules import states
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from workers.docker.rules.container import format_container_name
from workers.images.base import REFERENCE

pytestmark = pytest.mark.django_db(transaction=True)
SERVE = "mkdir -p /tmp/w && cd /tmp/w && exec httpd -f -p 8080 -h /tmp/w"
__all__ = ["site"]


def http(**more: Any) -> dict[str, Any]:
    return {"type": "http", "endpoint": "/health", "port": 8080, "interval": "1s"} | more


def test_dependent_starts_only_when_its_dependency_is_healthy(site: SteppedSite) -> None:
    deployment = site.deploy(
        {
            "db": make_container(
                "sh", "-c", SERVE, healthcheck=http(start_period="10m", response={"value": "ok"})
            ),
            "app": make_container("sleep", "600", depends_on=["db"]),
        }
    )
    site.until(lambda: "404" in get_allocation(deployment, "db").health_detail, "a first answer")
    db, app = get_allocation(deployment, "db"), get_allocation(deployment, "app")
    assert (db.status, db.health, app.status, bool(app.execution_id)) == (
        "running",
        "starting",
        "pending",
        False,
    )
    deployment.refresh_from_db()
    assert deployment.status == states.PROVISIONING

    site.docker.run_inside(
        db.execution_id, ["sh", "-c", "echo ok > /tmp/w/health"], timeout_s=60, max_bytes=99
    )
    site.until(lambda: Deployment.objects.get(pk=deployment.pk).status == states.RUNNING, "Running")
    db, app = get_allocation(deployment, "db"), get_allocation(deployment, "app")
    assert (db.health, app.health, app.status) == ("healthy", "", "running")
    assert db.health_detail.startswith("GET /health -> 200 after ")
    healthy = deployment.events.get(kind="health", allocation=db)
    assert "db is healthy: GET /health -> 200" in healthy.text
    assert app.started_at is not None and app.started_at > healthy.at


def test_image_healthcheck_is_used_if_the_ensemble_has_none(
    site: SteppedSite, docker_client: DockerClient
) -> None:
    repository = f"dms-test/{uuid.uuid4().hex}"
    base = docker_client.containers.create(REFERENCE)
    check = "HEALTHCHECK --interval=500ms --retries=2 CMD cat /tmp/well"
    base.commit(repository=repository, tag="1", changes=check)
    base.remove()

    def service(**more: Any) -> dict[str, Any]:
        made = make_container("sleep", "600", **more)
        return made | {"execution": made["execution"] | {"image": f"{repository}:1"}}

    try:
        deployment = site.deploy(
            {
                "db": service(),
                "app": make_container("sleep", "600", depends_on=["db"]),
                "off": service(healthcheck={"type": "none"}),
            }
        )
        site.until(lambda: get_allocation(deployment, "db").health == "unhealthy", "unhealthy")
        db, app = get_allocation(deployment, "db"), get_allocation(deployment, "app")
        assert (db.status, bool(app.execution_id), get_allocation(deployment, "off").health) == (
            "running",
            False,
            "",
        )
        assert db.health_detail.startswith("exit code 1 after ")
        site.docker.run_inside(db.execution_id, ["touch", "/tmp/well"], timeout_s=60, max_bytes=99)
        site.until(lambda: Deployment.objects.get(pk=deployment.pk).status == states.RUNNING, "Running")
        # The engine does not check it a second time.
        found = docker_client.containers.get(format_container_name(site.node.identity.did, db.execution_id))
        assert "Health" not in found.attrs["State"]
    finally:
        for execution in site.docker.list_executions(site.node.identity.did):
            site.docker.remove(execution.execution_id)
        docker_client.images.remove(f"{repository}:1")
