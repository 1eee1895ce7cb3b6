"""What an image or a file declares as a volume is one: on the real engine, with the worker's turns taken by hand."""

import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from docker import DockerClient

from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import request_allocation_restart
from deployments.models import Deployment, DeploymentEvent
from deployments.removal.services import delete_ended_deployments
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from node.models import Volume
from tests.support.deployments import factories
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from tests.support.rotation import rotate
from workers.docker.engine import Engine
from workers.docker.starting import volumes
from workers.images.base import REFERENCE
from workers.images.pull import obtain_image

pytestmark = pytest.mark.django_db(transaction=True)
__all__ = ["site"]

MAKE = "mkdir -p /db/sub; echo seed > /db/rows; echo image > /db/sub/own; chown -R 70:71 /db; chmod 750 /db"


@pytest.fixture(scope="module")
def image(docker_client: DockerClient, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """An image with `VOLUME /db`, whose files belong to the user 70."""
    lock = tmp_path_factory.mktemp("lock") / "image"
    obtain_image(
        Engine(), REFERENCE, lock_path=lock, timeout_s=60, progress=lambda text: None, cancelled=lambda: False
    )
    made = docker_client.containers.run(REFERENCE, ["sh", "-c", MAKE], detach=True, network_mode="none")
    made.wait()
    repository = f"dms-test/{uuid.uuid4().hex}"
    made.commit(repository=repository, tag="1", changes="VOLUME /db")
    made.remove()
    yield f"{repository}:1"
    docker_client.images.remove(f"{repository}:1")


class Shop:
    """Deployments of one owner and name with the allocation `db`."""

    def __init__(self, site: SteppedSite, image: str) -> None:
        self.site, self.image, self.owner = site, image, factories.make_owner()

    def submit(
        self, *, execution: dict[str, Any] | None = None, replace: bool = False, **more: Any
    ) -> Deployment:
        tree = make_container("sleep", "600", **more)
        tree["execution"] |= {"image": self.image} | (execution or {})
        made = factories.submit_ensemble(
            self.site.node,
            self.owner,
            factories.make_ensemble({"db": tree}),
            name="shop",
            replace_same=replace,
        )
        deployment_advance(made.pk)
        return made

    def deploy(self, **asked: Any) -> Deployment:
        return self.reaches(self.submit(**asked), states.RUNNING)

    def reaches(self, deployment: Deployment, *status: str) -> Deployment:
        self.site.until(Deployment.objects.filter(pk=deployment.pk, status__in=status).exists, str(status))
        return Deployment.objects.get(pk=deployment.pk)

    def stop(self, deployment: Deployment) -> None:
        request_deployment_stop(deployment, StopRequested("alice"))
        self.reaches(deployment, *states.TERMINAL)

    def restart(self, deployment: Deployment) -> None:
        before = get_allocation(deployment, "db")
        request_allocation_restart(before, actor="", name="alice")
        again = deployment.allocations.filter(status="running", attempt=before.attempt + 1)
        self.site.until(again.exists, "the restart")

    def sh(self, deployment: Deployment, line: str) -> list[str]:
        key = get_allocation(deployment, "db").execution_id
        code, said = self.site.docker.run_inside(key, ["sh", "-c", line], timeout_s=30, max_bytes=999)
        assert code == 0, said
        return said.decode().split()


@pytest.fixture
def shop(image: str, site: SteppedSite) -> Shop:
    return Shop(site, image)


def test_a_volume_outlives_an_attempt_a_new_version_and_its_deployments(shop: Shop) -> None:
    declares = {"unnamed_volumes": ["/cache"], "read_only": True}
    first = shop.deploy(execution=declares)
    assert shop.sh(first, "stat -c %u:%g:%a /db /db/rows") == ["70:71:750", "70:71:644"]
    write = "echo row >> /db/rows; echo hit >> /cache/hits"
    shop.sh(first, write)
    shop.restart(first)
    shop.sh(first, write)
    second = shop.deploy(execution=declares | {"environment": ["VERSION=2"]}, replace=True)
    assert shop.sh(second, "cat /db/rows /cache/hits") == ["seed", *["row"] * 2, *["hit"] * 2]
    assert sorted(Volume.objects.values_list("destination", flat=True)) == ["/cache", "/db"]

    shop.stop(second)
    delete_ended_deployments([first.pk, second.pk], actor="")
    assert shop.sh(shop.deploy(), "cat /db/rows") == ["seed", *["row"] * 2]


@pytest.mark.parametrize("then", rotate(["replace", "restart"], 1, others=pytest.mark.soak))
def test_anonymous_volume_of_an_earlier_release_is_migrated(
    shop: Shop, docker_client: DockerClient, monkeypatch: pytest.MonkeyPatch, then: str
) -> None:
    with monkeypatch.context() as earlier:
        earlier.setattr(volumes, "list_declared_volumes", lambda *_: [])
        deployment = shop.deploy()
    shop.sh(deployment, "echo row >> /db/rows")
    (running,) = docker_client.containers.list(filters={"label": f"dms.deployment={deployment.pk}"})
    (anonymous,) = running.attrs["Mounts"]
    if then == "restart":
        shop.restart(deployment)
    else:
        deployment = shop.deploy(replace=True)
    assert shop.sh(deployment, "cat /db/rows; stat -c %u /db") == ["seed", "row", "70"]
    assert (
        DeploymentEvent.objects.filter(text__contains="gets the files of the container engine's").count() == 1
    )
    assert not docker_client.volumes.list(filters={"name": anonymous["Name"]})
    assert len(docker_client.containers.list(all=True, filters={"ancestor": shop.image})) == 1
