"""One real site lends its machine to another. The guest reaches what the owner allows, and nothing else.

The tests share a deployment of each site, and run in order.
"""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import docker
import httpx
import pytest

from dmsweb.testbed.rules import LAN_MACHINE, LAN_ROUTER, PORT
from dmsweb.testbed.state import require_running_testbed
from tests.support.engine_machines import BEYOND, INTERNET_NAME, run_name_server
from tests.support.leftovers import list_leftovers
from tests.support.multisite.deployments import (
    WEB,
    deploy,
    get_peer_id,
    get_status,
    shut_down,
    write_ensemble,
)
from tests.support.namespaces import MOCK_PORT, Mock, Namespace
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from workers.executors.base import LABEL

pytestmark = pytest.mark.timeout(600)
EVERYTHING = {"internet", "machine", "dashboard", "router", *BEYOND}
KILL_OPTIONS = {"machine": ("--machine",), "engine": ("--engine",), "site": ()}


@dataclass
class Lent:
    """The second site owns the machine, and the first one is its guest."""

    bed: Bed
    # The URL of each place that a container might reach.
    places: dict[str, str]
    lan: Mock

    @property
    def guest(self) -> BedSite:
        return self.bed.sites[0]

    @property
    def owner(self) -> BedSite:
        return self.bed.sites[1]

    def write_ensemble(self, folder: Path, script: str, **more: Any) -> str:
        """Write a service for the owner's machine, which serves a published port while it runs a script."""
        command = [
            "sh",
            "-c",
            f"echo served > /tmp/index.html; httpd -p 80 -h /tmp; trap exit TERM; {script}",
        ]
        service = WEB | {"execution": WEB["execution"] | {"cmd": command}}
        node = {
            "allocations": ["web"],
            "peer": get_peer_id(self.owner),
            "failure_recovery": "restart",
            "ports": [{"public": 0, "private": 80, "allocation": "web"}],
        }
        return write_ensemble(folder, {"allocations": {"web": service}, "nodes": {"one": node}, **more})

    def list_containers(self, key: str) -> list[str]:
        with closing(docker.APIClient(self.owner.docker)) as engine:
            labels = [f"{LABEL}.deployment={key}", f"{LABEL}.allocation"]
            return [container["Id"] for container in engine.containers(filters={"label": labels})]

    def reached(self, key: str) -> set[str]:
        """Return the places that answer the container of a deployment."""
        tries = (f"timeout 8 wget -qO/dev/null {url} && echo {name} &" for name, url in self.places.items())
        (container,) = wait_for(lambda: self.list_containers(key), timeout_s=120)
        with closing(docker.DockerClient(self.owner.docker)) as engine:
            result = engine.containers.get(container).exec_run(
                ["sh", "-c", " ".join([*tries, "wait"])], stderr=False
            )
        return set(result.output.decode().split())

    def comes_to_reach(self, key: str, places: set[str]) -> None:
        wait_for(lambda: self.reached(key) == places, what=f"exactly {sorted(places)}", timeout_s=60)


@pytest.fixture(scope="module")
def lent() -> Iterator[Lent]:
    require("nft")
    with create_testbed("--nodes", "2", "--lans") as bed, ExitStack() as stack:
        plan = require_running_testbed(bed.folder).plan
        machine = plan.sites[1]
        stack.enter_context(run_name_server(machine))
        stack.enter_context(Namespace(plan.hub).serving("internet"))
        stack.enter_context(Namespace(machine.netns).serving("machine"))
        lan = stack.enter_context(Namespace(machine.lan_netns).serving("lan"))
        hosts = {
            "internet": INTERNET_NAME,
            "machine": machine.lan(LAN_MACHINE),
            "router": machine.lan(LAN_ROUTER),
        }
        hosts |= {one: one for one in BEYOND}
        places = {name: f"http://{host}:{MOCK_PORT}/" for name, host in hosts.items()}
        yield Lent(bed, places | {"dashboard": f"http://{machine.address}:{PORT}/livez"}, lan)


@pytest.fixture(scope="module")
def work(lent: Lent, tmp_path_factory: pytest.TempPathFactory) -> str:
    """A deployment of the guest. From its first moment on, it keeps trying to reach the owner's router."""
    script = f"while :; do timeout 1 wget -qO- {lent.places['router']}; sleep 0.2; done 2>/dev/null"
    return deploy(lent.guest, lent.write_ensemble(tmp_path_factory.mktemp("guest"), script))["id"]


def test_work_of_the_owner_reaches_everything(lent: Lent, tmp_path: Path) -> None:
    file = lent.write_ensemble(tmp_path, "sleep 3600 & wait", metadata={"name": "own"})
    key = deploy(lent.owner, file)["id"]
    assert lent.reached(key) == EVERYTHING
    shut_down(lent.owner, key)
    lent.lan.arrivals.clear()


def test_guest_reaches_only_the_internet_and_cannot_change_that(lent: Lent, work: str) -> None:
    command = ("actor", "cmd", "/dms/firewall/set", "--dest", lent.owner.did)
    result = lent.guest.cli(*command, '{"For": "guests", "Reach": "everything"}', check=False)
    assert result.returncode and "capability" in result.stderr, result.stderr
    assert lent.reached(work) == {"internet"}


def test_published_port_of_a_guest_listens_only_on_loopback_and_opens_through_its_site(
    lent: Lent, work: str
) -> None:
    (port,) = (port for port in lent.owner.json("lending")["Ports"] if port["Service"] == "web")
    assert not port["Open"]
    addresses = [
        address for address in list_leftovers(lent.owner)["ports"] if address.endswith(f":{port['Port']}")
    ]
    assert addresses == [f"127.0.0.1:{port['Port']}"]
    token = lent.guest.json("deployments", "service-token", "new", work, "web", "80")["Token"]
    response = httpx.get(lent.guest.url, headers={"X-DMS-Token": token}, trust_env=False, timeout=60)
    assert response.text == "served\n"


@pytest.mark.parametrize("victim", rotate(list(KILL_OPTIONS), 1, others=pytest.mark.soak))
def test_no_packet_of_a_guest_reaches_the_lan_over_a_restart(lent: Lent, work: str, victim: str) -> None:
    lent.bed.cli("kill", lent.owner.name, *KILL_OPTIONS[victim])
    lent.bed.cli("start", lent.owner.name)
    wait_for(lambda: get_status(lent.guest, work) == "Running", what="Running", timeout_s=120)
    lent.comes_to_reach(work, {"internet"})
    assert lent.lan.arrivals == []


def test_rules_of_the_owner_apply_to_a_running_guest(lent: Lent, work: str) -> None:
    router = urlsplit(lent.places["router"]).hostname
    lent.owner.cli("firewall", "allow", router, "--for", lent.guest.did)
    # The control of the test before: the guest's loop is seen as soon as the owner allows it.
    wait_for(lambda: lent.lan.arrivals, what="a request of the guest")
    assert lent.reached(work) == {"internet", "router"}
    lent.owner.cli("firewall", "withdraw", router, "--for", lent.guest.did)
    lent.owner.cli("firewall", "reach", "nothing", "--for", lent.guest.did)
    lent.comes_to_reach(work, set())


def test_no_rule_is_left_when_the_site_stops_without_guests(lent: Lent, work: str) -> None:
    shut_down(lent.guest, work)
    wait_for(lambda: not lent.list_containers(work), what="the removal of the guest's container")
    assert "rules" in list_leftovers(lent.owner)
    lent.owner.cli("down")
    assert list_leftovers(lent.owner) == {"ports": [f"*:{MOCK_PORT}"] * 2}  # the mock server's
