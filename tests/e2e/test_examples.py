"""Examples that are deployed as they are shipped reach the state that they promise."""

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


def test_volumes_carry_a_file_from_one_task_to_the_next(site: Site, deploy: Any) -> None:
    shown = deploy("volumes", wanted="Completed")
    assert {item["exit_code"] for item in shown["allocations"]} == {0}
    assert "written" in read_log(site, shown, "writer")
    assert read_log(site, shown, "reader").strip()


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
