"""The queue and a drain on a real site, by the command line and REST."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.envelopes import make_rest_client
from tests.support.live import operations
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site


@pytest.fixture(scope="module")
def live(site: Site) -> Site:
    for name in ("assets", "bwrap"):
        require(name)
    return site


@pytest.fixture(autouse=True)
def clean(live: Site) -> Iterator[None]:
    """End every deployment of a test, and look that nothing stays held."""
    yield
    live.cli("drain", "--off")
    unfinished = [item["id"] for item in rows(live) if item["status"] not in {"Completed", "Failed"}]
    for deployment in unfinished:
        # One that was being shut down may have come to its end meanwhile, which is refused.
        live.cli("stop", deployment, "--wait", check=False)

    def free() -> bool:
        resources = live.json("resources")
        return bool(resources["free"] == resources["onboarded"])

    wait_for(free, timeout_s=operations.PATIENCE_S, what="the whole offer", every_s=1)


def rows(site: Site) -> list[dict[str, Any]]:
    with make_rest_client(site, site.token) as http:
        return list(http.get("/deployments/?limit=1000").raise_for_status().json()["items"])


def tree(cores: float, *, kind: str = "service", command: str = "sleep 600", **more: Any) -> dict[str, Any]:
    document = operations.make_ensemble(command, kind=kind, executor="process", **more)
    document["allocations"]["one"]["resources"]["cpu"]["cores"] = cores
    return document


def file(folder: Path, cores: float) -> str:
    path = folder / f"{cores}.json"
    path.write_text(json.dumps(tree(cores)))
    return str(path)


def queued(site: Site, deployment: str) -> dict[str, Any]:
    """Wait until it is queued and return what the site says about it."""

    def look() -> dict[str, Any] | None:
        shown = operations.get_deployment_info(site, deployment)
        assert shown["Status"] == "Preparing", shown
        return shown if "Queue" in shown else None

    return wait_for(look, timeout_s=operations.PATIENCE_S, what="a place in the queue")


@pytest.mark.ci
def test_deployment_that_does_not_fit_waits_in_the_queue(live: Site, tmp_path: Path) -> None:
    first = operations.deploy(live, tree(0.8))
    operations.wait_for_status(live, first, "Running")
    second = live.json("deploy", "-f", file(tmp_path, 0.9), "--queue")["id"]
    assert queued(live, second)["Queue"]["Place"] == 1
    third = live.json("deploy", "-f", file(tmp_path, 0.7), "--queue-for", "3600")["id"]
    shown = queued(live, third)
    assert (shown["Queue"]["Place"], shown["Queue"]["Of"]) == (2, 2)
    assert queued(live, second)["Reason"] == "waiting: 0.9 cores wanted, 0.2 cores free"
    assert "waiting: place 2 of 2" in live.cli("show", third).stdout
    places = {item["id"]: item["queue_place"] for item in live.json("get", "deployments")["items"]}
    assert (places[second], places[third]) == (1, 2)
    # Nobody can say when a service ends, so a small one need not wait for those in the queue.
    small = operations.deploy(live, tree(0.1))
    operations.wait_for_status(live, small, "Running")
    operations.shut_down(live, small)
    live.cli("stop", first)
    operations.wait_for_status(live, second, "Running")
    assert queued(live, third)["Queue"]["Place"] == 1
    live.cli("stop", second)
    operations.wait_for_status(live, third, "Running")


def test_queue_and_first_terminal_work_after_a_restart_of_the_broker(live: Site) -> None:
    first = operations.deploy(live, tree(0.8))
    operations.wait_for_status(live, first, "Running")
    second = operations.deploy(live, tree(0.8), Queue=True)
    queued(live, second)
    live.cli("exec", first, "--", "true")  # leaves the web process with a connection to the broker
    pid = operations.kill_process(live, "redis")
    operations.call(live, "shutdown", ID=first)
    operations.wait_for_replacement(live, "redis", pid)
    operations.wait_for_status(live, second, "Running")
    assert live.cli("exec", second, "--", "echo", "opened").stdout == "opened\n"


def test_drained_node_takes_no_work_until_the_drain_is_lifted(live: Site) -> None:
    service, task = (
        operations.deploy(live, tree(0.3)),
        operations.deploy(live, tree(0.3, kind="task", command="while ! [ -e /tmp/go ]; do sleep 0.1; done")),
    )
    operations.wait_for_status(live, service, "Running")
    operations.wait_for_status(live, task, "Running")
    answer = live.json("drain", "--stop", "--reason", "a new disk")
    assert (answer["Draining"], answer["Drained"], answer["Stopping"]) == (True, False, 1)
    assert live.json("status")["draining"]
    refused = operations.wait_for_status(live, operations.deploy(live, tree(0.1)), "Failed")
    assert [reason["check"] for reason in refused["Reasons"]] == ["draining"]
    assert "a new disk" in refused["Reason"]
    waits = operations.deploy(live, tree(0.1), Queue=True)
    queued(live, waits)
    operations.wait_for_status(live, service, "Completed")
    live.cli("exec", task, "--", "touch", "/tmp/go")
    operations.wait_for_status(live, task, "Completed")

    def drained() -> Any:
        return live.read("/nodes/")["items"][0]["drained_at"]

    wait_for(drained, timeout_s=operations.PATIENCE_S, what="the end of the drain", every_s=0.5)
    queued(live, waits)
    live.cli("drain", "--off")
    operations.wait_for_status(live, waits, "Running")
