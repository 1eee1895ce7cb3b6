"""A deployment that is stopped, or whose deadline passes, frees all it held, whatever phase it is in."""

from collections.abc import Iterator
from functools import partial
from typing import Any

import docker
import pytest

from tests.integration.docker_registry import Registry, push, run_registry, run_relay
from tests.support.envelopes import make_rest_client
from tests.support.live import operations
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

pytestmark = pytest.mark.timeout(300)

PORTS = [{"public": 0, "private": 80}]


@pytest.fixture(scope="module")
def live(site: Site) -> Site:
    for name in ("assets", "docker", "bwrap"):
        require(name)
    return site


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    require("registry")
    client = docker.from_env()
    with run_registry(tmp_path_factory.mktemp("registry")) as registry:
        push(client, f"{registry.host}/slow:1", size=16 << 20)
        yield registry
    client.close()


@pytest.fixture(scope="module")
def slow_image(store: Registry) -> Iterator[str]:
    """An image whose pull takes many minutes."""
    with run_relay(store.port, 1 << 14) as slow:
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
    # Now and then the worker makes a sandbox only to see that it can: that one is no deployment's.
    folders = (site.home / "work" / "process").glob("*/*")
    assert [folder for folder in folders if folder.parent.name != "probe"] == []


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


def test_shutdown_while_provisioning_frees_all_resources(live: Site, slow_image: str) -> None:
    both = [operations.deploy(live, tree) for tree in (slow_pull(slow_image), slow_script())]
    for deployment in both:
        wait_for(partial(starting, live, deployment), what="the start")
    assert held(live) == 1
    operations.shut_down(live, *both)
    for deployment in both:
        assert operations.get_only_allocation(live, deployment)["status"] == "terminated"
    nothing_is_left(live, *both)


def test_start_that_stands_still_fails_at_its_deadline_with_that_reason(live: Site, store: Registry) -> None:
    with run_relay(store.port, most_bytes=2 << 20) as stuck:
        trees = (slow_pull(f"{stuck.host}/slow:1"), slow_script())
        both = [operations.deploy(live, tree, DeadlineSeconds=12) for tree in trees]
        for deployment in both:
            reason = operations.wait_for_status(live, deployment, "Failed")["Reason"]
            assert reason.startswith("the deadline passed while starting: waited for one (")
            assert "no progress for 12 s" in reason
    nothing_is_left(live, *both)


def test_slow_starts_do_not_delay_a_quick_start_or_a_shutdown(live: Site, slow_image: str) -> None:
    slow = [operations.deploy(live, slow_pull(slow_image)) for _ in range(17)]
    for deployment in slow:
        wait_for(partial(starting, live, deployment), what="the pull")
    quick = operations.deploy(live, operations.make_ensemble("true", kind="task", executor="process"))
    operations.wait_for_status(live, quick, "Completed")
    operations.shut_down(live, *slow)
    nothing_is_left(live, *slow)


def test_shutdown_while_running_frees_all_resources(live: Site) -> None:
    both = [
        operations.deploy(live, operations.make_ensemble("sleep 600", ports=PORTS)),
        operations.deploy(live, operations.make_ensemble("sleep 600", executor="process")),
    ]
    for deployment in both:
        operations.wait_for_status(live, deployment, "Running")
    assert held(live) == 1
    operations.shut_down(live, *both)
    nothing_is_left(live, *both)
