"""kill -9 of the worker and of the whole site: work continues, and running services are adopted.

The tests run in order, and two services live through all of them.
"""

from pathlib import Path

import docker
import pytest

from tests.integration.docker_registry import push, run_registry, run_relay
from tests.support.live import operations
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

# It ends when it is told to.
ENDS = "echo begun; while ! [ -e /tmp/go ]; do sleep 0.1; done; echo done; exit 5"
SERVES = "echo ok > /tmp/health; trap exit TERM; httpd -f -p 8080 -h /tmp & wait"
CHECK = {"type": "http", "endpoint": "/health", "port": 8080, "interval": "1s", "start_period": "1m"}


@pytest.fixture(scope="module")
def live(site: Site) -> Site:
    for name in ("assets", "docker", "bwrap"):
        require(name)
    return site


@pytest.fixture(scope="module")
def services(live: Site) -> dict[str, str]:
    """One service in a container, one in a sandbox: deployment by executor; they run through all the kills."""
    deployments = {
        "docker": operations.deploy(live, operations.make_ensemble(SERVES, healthcheck=CHECK)),
        "process": operations.deploy(live, operations.make_ensemble("sleep 600", executor="process")),
    }
    for deployment in deployments.values():
        operations.wait_for_status(live, deployment, "Running")
    return deployments


def unharmed(site: Site, services: dict[str, str]) -> dict[str, object]:
    """Return by what one would notice that a service had been started again."""
    state: dict[str, object] = {"containers": operations.list_containers(services["docker"])}
    for deployment in services.values():
        shown = operations.get_deployment_info(site, deployment)
        (allocation,) = shown["Allocations"]
        assert (shown["Status"], allocation["status"], allocation["attempt"]) == ("Running", "running", 1)
        state[deployment] = (allocation["execution_id"], allocation["started_at"])
    return state


@pytest.mark.ci
def test_a_killed_worker_is_replaced_and_loses_nothing(
    live: Site, services: dict[str, str], tmp_path: Path
) -> None:
    require("registry")
    before = unharmed(live, services)
    client = docker.from_env()
    ending = operations.deploy(live, operations.make_ensemble(ENDS, kind="task"))
    operations.wait_for_status(live, ending, "Running")
    with run_registry(tmp_path) as store, run_relay(store.port, 2 << 20) as slow:
        push(client, f"{store.host}/app:1", size=6 << 20)
        tree = operations.make_ensemble(["/no-such-program"], image=f"{slow.host}/app:1")
        pulling = operations.deploy(live, tree)
        wait_for(
            lambda: any(
                "image" in row["progress"]
                for row in operations.get_deployment_info(live, pulling)["Allocations"]
            ),
            what="the pull",
        )
        worker = operations.get_node_worker(live)
        pid = operations.kill_process(live, worker)
        dying = client.containers.get(operations.list_containers(ending)[0])
        dying.exec_run(["touch", "/tmp/go"])
        dying.wait()  # it ends while no worker lives
        submitted = operations.deploy(live, operations.make_ensemble("true", kind="task", executor="process"))
        operations.wait_for_replacement(live, worker, pid)
        operations.wait_for_status(live, submitted, "Completed")
        failed = operations.wait_for_status(live, pulling, "Failed")
        (pulled,) = failed["Allocations"]
        assert (pulled["reason"], pulled["attempt"]) == ("start_failed", 1), pulled
        client.images.remove(f"{slow.host}/app:1", force=True)
    client.close()
    (ended,) = operations.wait_for_status(live, ending, "Failed")["Allocations"]
    assert (ended["reason"], ended["exit_code"], ended["attempt"]) == ("exit_code", 5, 1)
    assert live.cli("logs", ending).stdout == "begun\ndone\n"
    assert unharmed(live, services) == before


def test_services_outlive_a_killed_site_and_are_adopted(live: Site, services: dict[str, str]) -> None:
    before = unharmed(live, services)
    operations.kill_process(live, "supervisor")  # the kernel ends its children
    wait_for(lambda: not live.json("status")["running"], what="the end of the site")
    live.up()
    assert unharmed(live, services) == before


def test_health_checks_continue_after_the_kills(live: Site, services: dict[str, str]) -> None:
    key = services["docker"]
    assert "healthy" in live.cli("show", key).stdout
    live.cli("exec", key, "one", "--", "rm", "/tmp/health")
    (ended,) = operations.wait_for_status(live, key, "Failed")["Allocations"]
    assert ended["reason"] == "unhealthy"
    assert "3 failures in a row; GET /health -> 404 after " in ended["detail"]
    wait_for(lambda: not operations.list_containers(key), what="the container's removal")
    wait_for(lambda: operations.no_network(live, key), what="the network's removal")
