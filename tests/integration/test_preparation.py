"""An allocation is prepared without being started: on the real engine, with the worker's turns taken by hand."""

import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.db import connection
from docker import DockerClient

from capabilities.models import Identity
from deployments.allocations.rules.assignments import Assignment, DesiredAction
from deployments.allocations.services.lifecycle import (
    select_allocation_relations,
)
from deployments.logs.rules.query import LogQuery
from deployments.models import Allocation
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.uploads.services import get_upload_store
from dmsweb.client.uploads.scan import scan_into_bundle
from node.models import Volume
from tests.integration.docker_rig import wait_for
from tests.support.deployments import factories
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from workers.images.access import OWNER
from workers.images.base import REFERENCE
from workers.images.building.steps import compute_owner_label
from workers.logs.source import AllocationLogs
from workers.runner.sync import NodeRunner
from workers.volumes.folders import list_owner_volume_names

pytestmark = pytest.mark.django_db(transaction=True)
__all__ = ["site"]

Tree = dict[str, Any]
QUICK_STOP = {"stop_grace_period": "100ms"}


@pytest.fixture
def owner(site: SteppedSite, docker_client: DockerClient) -> Iterator[Identity]:
    site.owner = factories.make_owner()
    yield site.owner
    for execution in site.docker.list_executions(site.node.identity.did):
        site.docker.remove(execution.execution_id)
    for image in docker_client.images.list(
        filters={"label": f"{OWNER}={compute_owner_label(site.owner.did)}"}
    ):
        docker_client.images.remove(str(image.id), force=True)


@pytest.fixture
def uploaded(owner: Identity, tmp_path: Path) -> Callable[[str, str], str]:
    """Return a function that uploads a folder with one file, and returns its digest."""

    def upload(name: str, text: str) -> str:
        top, files = tmp_path / uuid.uuid4().hex, get_upload_store(owner)
        top.mkdir()
        (top / name).write_text(text)
        digest = scan_into_bundle(top, lambda _, data: files.add(data)).digest
        files.commit_bundle(digest)
        return digest

    return upload


def app(*command: str, volume: tuple[Tree, ...] = (), **execution: Any) -> Tree:
    tree = make_container(*command, depends_on=["gate"], volume=list(volume))
    tree["execution"] |= QUICK_STOP | execution
    return tree


def unbegun(site: SteppedSite, tree: Tree) -> Allocation:
    """Return an allocation without an attempt: it waits for another one, which starts with the worker's next turn."""
    gate = make_container("sleep", "600")
    gate["execution"] |= QUICK_STOP
    deployment = site.deploy({"gate": gate, "app": tree})
    rows = deployment.allocations.filter(name="app")
    allocation = select_allocation_relations(rows).get()
    assert (allocation.status, allocation.attempt, allocation.execution_id) == ("pending", 0, "")
    return allocation


class Preparing(NodeRunner):
    """A runner for which the site wants only the preparation of one allocation."""

    def __init__(self, allocation: Allocation) -> None:
        super().__init__(allocation.node_id)
        self.advance = lambda keys: None
        self.rows = Allocation.objects.filter(pk=allocation.pk, status="pending")

    def load_assignments(self, ended, now) -> list[Assignment]:
        return [
            Assignment(
                key=one.pk,
                deployment_id=one.deployment_id,
                execution_id="",
                wish=DesiredAction.PREPARE,
                due_at=now,
            )
            for one in self.rows.filter(prepared_at=None, execution_id="")
        ]


def prepared(allocation: Allocation) -> bool:
    runner = Preparing(allocation)
    runner.sync()
    return runner.rows.exclude(prepared_at=None).exists()


def start(site: SteppedSite, allocation: Allocation) -> None:
    site.until(Allocation.objects.filter(pk=allocation.pk, status="running").exists, "the start")


def log(allocation: Allocation, **query: Any) -> str:
    return b"".join(AllocationLogs().read(allocation.pk, LogQuery(**query))).decode()


def sh(site: SteppedSite, allocation: Allocation, line: str) -> str:
    key = Allocation.objects.get(pk=allocation.pk).execution_id
    code, said = site.docker.run_inside(key, ["sh", "-c", line], timeout_s=30, max_bytes=999)
    assert code == 0, said
    return said.decode()


def test_start_uses_the_prepared_build_and_continues_its_log(
    site: SteppedSite, uploaded: Callable[[str, str], str], docker_client: DockerClient
) -> None:
    folder = uploaded("Dockerfile", f"FROM {REFERENCE}\nRUN echo built $((6 * 7))\n")
    build = {"context": folder, "no_cache": True}
    allocation = unbegun(site, app("sh", "-c", "echo serves; sleep 600", image="app", build=build))
    followed, until = bytearray(), time.monotonic() + 60

    def follow() -> None:
        def enough() -> bool:
            return b"serves\n" in followed or time.monotonic() > until

        for chunk in AllocationLogs().read(allocation.pk, LogQuery(follow=True), stopped=enough):
            followed.extend(chunk)
        connection.close()

    with ThreadPoolExecutor() as pool:
        following = pool.submit(follow)
        assert prepared(allocation)
        assert Allocation.objects.filter(
            pk=allocation.pk, status="pending", attempt=0, execution_id=""
        ).exists()
        assert not docker_client.containers.list(
            all=True, filters={"label": f"dms.node={site.node.identity.did}"}
        )
        built = log(allocation)
        assert "built 42\n" in built and log(allocation, tail=1) == "built 42\n"
        wait_for(lambda: b"built 42\n" in followed, "the output of the build")
        since = time.time()
        start(site, allocation)
        following.result()
    assert followed.decode() == log(allocation) == f"{built}serves\n"
    mine = {"type": "image", "label": f"{OWNER}={compute_owner_label(allocation.owner.did)}"}
    assert not list(docker_client.events(since=f"{since:f}", until=f"{time.time():f}", filters=mine))


def test_preparation_does_not_disturb_an_instance_on_the_same_volume(
    site: SteppedSite, uploaded: Callable[[str, str], str]
) -> None:
    def version(text: str, *names: str) -> Tree:
        volumes = tuple({"type": "local", "src": name, "mount_destination": f"/{name}"} for name in names)
        files = [{"path": "/data", "bundle": uploaded("page", text), "read_only": False}]
        return app("sleep", "600", volume=volumes, files=files, unnamed_volumes=[f"/cache-{text}"])

    old = unbegun(site, version("old", "data"))
    start(site, old)
    running = get_allocation(old.deployment, "app").execution_id

    def seen() -> object:
        rows = list(Volume.objects.order_by("name").values_list("name", "charges"))
        folders = list_owner_volume_names(settings.DMS_HOME.root, old.owner.did)
        return site.docker.inspect(running), sh(site, old, "ls -lAi /data; cat /data/page"), rows, folders

    before = seen()
    new = unbegun(site, version("new", "other", "more"))
    # Only a deployment that replaces the writer of a volume may name it.
    new.spec["volume"][0] = old.spec["volume"][0]
    new.save(update_fields=["spec"])
    assert prepared(new)
    assert seen() == before
    request_deployment_stop(old.deployment, StopRequested("alice"))
    start(site, new)
    assert sh(site, new, "cat /data/page") == "new"
