"""A deployment that is stopped frees all it held, whatever phase it is in."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient

from tests.integration.docker_registry import push, run_registry, run_relay
from tests.support.envelopes import make_rest_client
from tests.support.live import operations
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

pytestmark = pytest.mark.timeout(300)

SLOW_PULLS = 17
PORTS = [{"public": 0, "private": 80}]


@pytest.fixture(scope="module")
def live(site: Site) -> Site:
    for name in ("assets", "docker", "bwrap"):
        require(name)
    return site


@pytest.fixture
def slow_image(tmp_path: Path, docker_client: DockerClient) -> Iterator[str]:
    """An image whose pull takes many minutes."""
    require("registry")
    with run_registry(tmp_path) as registry, run_relay(registry.port, 1 << 14) as slow:
        push(docker_client, f"{registry.host}/slow:1", size=16 << 20)
        yield f"{slow.host}/slow:1"


def slow_pull(image: str) -> dict[str, Any]:
    return operations.make_ensemble("sleep 600", image=image, ports=PORTS)


def slow_script() -> dict[str, Any]:
    tree = operations.make_ensemble("sleep 600", executor="process", provision=["slow"])
    return tree | {"scripts": {"slow": "#!/bin/sh\nsleep 600\n"}}


def held(site: Site) -> int:
    """Return how many ports are held."""
    with make_rest_client(site, site.token) as http:
        return int(http.get("/ports/").raise_for_status().json()["total"])


def nothing_is_left(site: Site, *deployments: str) -> None:
    resources = site.json("resources")
    assert resources["free"] == resources["onboarded"]
    assert held(site) == 0
    for deployment in deployments:
        assert operations.list_containers(deployment) == []
        wait_for(partial(operations.no_network, site, deployment), what=f"no network of {deployment}")
    # Earlier modules have used the same site, and have killed its worker while it removed sandboxes.
    executions = {
        allocation["execution_id"]
        for deployment in deployments
        for allocation in operations.get_deployment_info(site, deployment)["Allocations"]
    }
    assert [folder for folder in site.home.glob("work/process/*/*") if folder.name in executions] == []


def starting(site: Site, deployment: str) -> bool:
    """Say whether a worker is at the start of the deployment's allocation."""
    shown = operations.get_deployment_info(site, deployment)
    assert shown["Status"] in {"Preparing", "Committing", "Provisioning"}, shown
    return any(item["progress"] for item in shown["Allocations"])


def test_shutdown_before_placement_leaves_no_allocation(live: Site) -> None:
    with operations.pause_process(live, "worker"):
        deployment = operations.deploy(live, operations.make_ensemble("sleep 600", ports=PORTS))
        operations.call(live, "shutdown", ID=deployment)
        assert operations.get_deployment_info(live, deployment)["Status"] == "Preparing"
    assert operations.wait_for_status(live, deployment, "Completed")["Allocations"] == []
    nothing_is_left(live, deployment)


def test_slow_starts_delay_no_other_start_and_a_shutdown_frees_their_resources(
    live: Site, slow_image: str
) -> None:
    slow = [operations.deploy(live, slow_pull(slow_image)) for _ in range(SLOW_PULLS)]
    slow.append(operations.deploy(live, slow_script()))
    for deployment in slow:
        wait_for(partial(starting, live, deployment), what="the start")
    quick = operations.deploy(live, operations.make_ensemble("true", kind="task", executor="process"))
    operations.wait_for_status(live, quick, "Completed")
    assert held(live) == SLOW_PULLS
    operations.shut_down(live, *slow)
    assert {operations.get_only_allocation(live, key)["status"] for key in slow} == {"terminated"}
    nothing_is_left(live, *slow)
