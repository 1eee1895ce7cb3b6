"""A deployment on the real engine whose versions take over each other's ports."""

import http.client
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

import pytest
from django.utils import timezone
from docker import DockerClient
from docker.models.containers import Container

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.updates.services import apply_version_change, build_version_change
from node.machines.rules.ports import OWN_SITE
from tests.support import versions
from tests.support.deployments import factories
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container
from workers.executors.registry import resolve_container_name

Tree = dict[str, Any]
SMALL = {"cpu": {"cores": 0.5}, "ram": {"size": "64MiB"}, "disk": {"size": "16MiB"}}
CHECK = {"type": "http", "endpoint": "/health", "port": 8080, "interval": "500ms", "start_period": "60s"}
PORTS = [
    {"public": "127.0.0.1:0", "private": 8080, "allocation": "web"},
    {"public": "127.0.0.1:0", "private": 5353, "allocation": "web", "protocol": "udp"},
]
RESOLVE = "import socket, sys; print(*socket.gethostbyname_ex(sys.argv[1])[2])"


@pytest.fixture(scope="module")
def image(docker_client: DockerClient) -> str:
    return versions.ensure_image(docker_client)


def make_allocation(*command: str, execution: Tree | None = None, **more: Any) -> Tree:
    tree = make_container(*command, resources=SMALL, **more)
    # As process 1, these programs ignore the stop signal.
    tree["execution"] |= {"image": versions.IMAGE, "stop_grace_period": "100ms"} | (execution or {})
    return tree


def make_web_service(version: str, after_s: float = 0, **more: Any) -> Tree:
    return make_allocation("service", version, str(after_s), **more)


def make_nodes(allocations: Tree, ports: list[Tree]) -> Tree:
    return {"here": {"allocations": list(allocations), "ports": ports}}


class VersionedDeployment:
    """A deployment that runs, and its versions."""

    def __init__(self, site: SteppedSite, engine: DockerClient) -> None:
        self.site, self.engine = site, engine
        self.ports: list[Tree] = []
        self.deployment: Deployment

    def deploy(self, **allocations: Tree) -> None:
        self.deployment = self.site.deploy(allocations, nodes=make_nodes(allocations, self.ports))
        self.settled()

    def apply(self, **allocations: Tree) -> None:
        ensemble, text = factories.parse_or_refuse(
            factories.make_ensemble(allocations, nodes=make_nodes(allocations, self.ports))
        )
        self.deployment.refresh_from_db()
        apply_version_change(
            build_version_change(self.deployment, self.deployment.owner, ensemble, source=text),
            now=timezone.now(),
        )
        deployment_advance(self.deployment.pk)

    def settled(self) -> None:
        def done() -> bool:
            self.deployment.refresh_from_db()
            rows = self.deployment.instances.exclude(status__in=states.ALLOCATION_TERMINAL)
            assert self.deployment.status != states.FAILED, self.deployment.reason
            return self.deployment.status == states.RUNNING and all(one.current and one.up_at for one in rows)

        self.site.until(done, "everything to be up, and the former instances to end")

    def successor(self) -> Allocation:
        rows = self.deployment.instances.filter(current=False, desired="run", status="running")
        self.site.until(rows.exists, "a successor to run")
        return rows.get()

    def row(self, name: str) -> Allocation:
        return get_allocation(self.deployment, name)

    def container(self, one: Allocation) -> Container:
        return self.engine.containers.get(
            resolve_container_name("docker", self.site.node.identity.did, one.execution_id)
        )

    def fronts(self) -> list[Container]:
        marks = [f"dms.deployment={self.deployment.pk}", "dms.front"]
        return list(self.engine.containers.list(all=True, filters={"label": marks}))

    def resolved(self, name: str, by: str) -> set[str]:
        _, said = self.container(self.row(by)).exec_run(["python3", "-c", RESOLVE, name])
        return set(said.decode().split())

    def public(self, name: str, protocol: str = "tcp") -> tuple[str, int]:
        return "127.0.0.1", next(port.public for port in self.row(name).bindings if port.protocol == protocol)

    def inner(self, name: str) -> tuple[str, int]:
        return self.row(name).priv_addr, 8080


@pytest.fixture
def shop(site: SteppedSite, docker_client: DockerClient) -> VersionedDeployment:
    # The visitors open thousands of connections, and each holds a local port from 32768 upwards for a minute.
    site.node.preferences[OWN_SITE] = "1024-32767"
    site.node.save(update_fields=["preferences"])
    return VersionedDeployment(site, docker_client)


def request_version(link: http.client.HTTPConnection, path: str = "/") -> str:
    link.request("GET", path)
    answer = link.getresponse()
    body = answer.read().decode()
    return body if answer.status == 200 else f"status{answer.status}"


def fetch_version(place: tuple[str, int], path: str = "/") -> str:
    with closing(http.client.HTTPConnection(*place, timeout=30)) as link:
        try:
            return request_version(link, path)
        except (OSError, http.client.HTTPException) as error:
            return type(error).__name__


def read_version(place: tuple[str, int]) -> str:
    return fetch_version(place).split()[0]


@contextmanager
def count_answers(place: tuple[str, int]) -> Iterator[Counter[str]]:
    """Count the versions that answer, and the faults, while two clients ask without a pause."""
    seen: list[str] = []
    counted: Counter[str] = Counter()
    over = threading.Event()

    def visit() -> None:
        while not over.wait(0.02):
            seen.append(read_version(place))

    with ThreadPoolExecutor(2) as pool:
        visits = [pool.submit(visit) for _ in range(2)]
        try:
            yield counted
        finally:
            over.set()
    assert [one.result() for one in visits] == [None, None]
    counted.update([*seen, read_version(place)])
