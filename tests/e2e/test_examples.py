"""Every example that needs no registry, deployed as it is shipped: it reaches the state that it promises."""

from collections.abc import Iterator
from typing import Any

import httpx
import pytest

from tests.support.live.allocations import (
    get_allocations,
    get_public_port,
    read_log,
    wait_for_allocation_end,
    wait_for_page,
)
from tests.support.live.operations import shut_down
from tests.support.require import ROOT
from tests.support.site import Site

EXAMPLES = ROOT / "examples"
# Their images come from a registry, or they need what this machine may lack.
ELSEWHERE = {"gpu", "udp", "vm"}


@pytest.fixture
def deploy(site: Site) -> Iterator[Any]:
    """Deploy an example, wait for what it promises, and leave nothing running."""
    made: list[str] = []

    def run(name: str, *, wanted: str) -> dict[str, Any]:
        answer = site.json("deploy", "-f", str(EXAMPLES / f"{name}.yaml"), "--wait", check=False)
        made.append(answer["id"])
        shown: dict[str, Any] = site.json("show", answer["id"])
        assert answer["status"] == wanted, (answer, [event["text"] for event in shown["events"]])
        return shown

    yield run
    for key in made:
        site.cli("stop", key, "--yes", "--wait", check=False)
    left = site.json("resources")
    # A volume keeps its files, and with them its room, until somebody deletes it.
    left["free"]["disk_bytes"] += left["volumes"]["disk_bytes"]
    assert left["free"] == left["onboarded"]


def test_every_example_is_accounted_for() -> None:
    names = {file.stem for file in EXAMPLES.glob("*.yaml")}
    tested = {
        "hello",  # by test_interfaces
        "hello-process",  # by the demo in test_main_job
        "two-services",
        "volumes",
        "web-and-client",
        "multi-node",
        "two-sites",
    }
    assert names == tested | ELSEWHERE


def test_volumes_carry_a_file_from_one_task_to_the_next(site: Site, deploy: Any) -> None:
    shown = deploy("volumes", wanted="Completed")
    assert {item["exit_code"] for item in shown["allocations"]} == {0}
    assert "written" in read_log(site, shown, "writer")
    assert read_log(site, shown, "reader").strip()


def test_the_two_services_answer_on_ports_of_their_own(deploy: Any) -> None:
    shown = deploy("two-services", wanted="Running")
    found = get_allocations(shown)
    ports = {name: get_public_port(item) for name, item in found.items()}
    assert set(ports) == {"blue", "green"}
    assert ports["blue"] != ports["green"]
    assert {item["health"] for item in found.values()} == {"healthy"}
    for port in ports.values():
        assert wait_for_page(port, "/hostname").strip()


def test_the_client_fetches_the_servers_page(site: Site, deploy: Any) -> None:
    shown = deploy("web-and-client", wanted="Running")
    assert get_allocations(shown)["server"]["health"] == "healthy"
    client = wait_for_allocation_end(site, shown["id"], "client")
    assert (client["status"], client["exit_code"]) == ("completed", 0), read_log(site, shown, "client")
    assert "hello from the server" in read_log(site, shown, "client")
    port = get_public_port(get_allocations(shown)["server"])
    assert wait_for_page(port, "/") == "hello from the server\n"
    assert site.json("show", shown["id"])["status"] == "Running"
    shut_down(site, shown["id"])
    with pytest.raises(httpx.HTTPError):
        httpx.get(f"http://127.0.0.1:{port}/", timeout=2, trust_env=False)


def test_location_example_is_not_placed_on_a_node_without_a_location(deploy: Any) -> None:
    shown = deploy("multi-node", wanted="Failed")
    assert "Europe or North America" in shown["reason"]


def test_spread_example_is_refused_on_a_single_machine(deploy: Any) -> None:
    shown = deploy("two-sites", wanted="Failed")
    assert "spread" in {reason["check"] for reason in shown["reasons"]}
    assert "too few providers" in shown["reason"]
