"""One real site lends its machine to another. The guest reaches what the owner allows, and nothing else."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import docker
import pytest

from dmsweb.testbed.rules.plan import LAN_MACHINE, LAN_ROUTER, PORT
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
KILL_OPTIONS = {"site": (), "engine": ("--engine",), "machine": ("--machine",)}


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

    def ensemble(self, folder: Path, script: str = "trap exit TERM; sleep 3600 & wait", **more: Any) -> str:
        service = WEB | {"execution": WEB["execution"] | {"cmd": ["sh", "-c", script]}}
        node = {"allocations": ["web"], "peer": get_peer_id(self.owner), "failure_recovery": "restart"}
        return write_ensemble(folder, {"allocations": {"web": service}, "nodes": {"one": node}, **more})

    def reached(self, key: str) -> set[str]:
        """Return the places that answer the container of a deployment."""
        tries = (f"timeout 8 wget -qO/dev/null {url} && echo {name} &" for name, url in self.places.items())
        with closing(docker.DockerClient(self.owner.docker)) as engine:
            labels = [f"{LABEL}.deployment={key}", f"{LABEL}.allocation"]
            (container,) = wait_for(lambda: engine.containers.list(filters={"label": labels}), timeout_s=120)
            said = container.exec_run(["sh", "-c", " ".join([*tries, "wait"])], stderr=False).output
        return set(said.decode().split())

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


@pytest.fixture
def work(lent: Lent, tmp_path: Path) -> Iterator[str]:
    """A deployment of the guest."""
    key = deploy(lent.guest, lent.ensemble(tmp_path))["id"]
    yield key
    shut_down(lent.guest, key)


def test_guest_reaches_only_the_internet_unless_the_owner_allows_more(
    lent: Lent, work: str, tmp_path: Path
) -> None:
    own = deploy(lent.owner, lent.ensemble(tmp_path))["id"]
    assert lent.reached(own) == EVERYTHING
    assert lent.reached(work) == {"internet"}
    shut_down(lent.owner, own)

    asked = ("actor", "cmd", "/dms/firewall/set", "--dest", lent.owner.did)
    done = lent.guest.cli(*asked, '{"For": "guests", "Reach": "everything"}', check=False)
    assert done.returncode and "capability" in done.stderr, done.stderr
    assert lent.reached(work) == {"internet"}

    for command, places in (
        (("allow", BEYOND[0]), {"internet", BEYOND[0]}),
        (("withdraw", BEYOND[0]), {"internet"}),
        (("reach", "nothing"), set()),
        (("reach", "everything"), EVERYTHING),
        (("reach", "usual"), {"internet"}),
    ):
        lent.owner.cli("firewall", *command, "--for", lent.guest.did)
        lent.comes_to_reach(work, places)


def test_egress_none_blocks_all_outgoing_traffic(lent: Lent, tmp_path: Path) -> None:
    for site in lent.bed.sites:
        key = deploy(site, lent.ensemble(tmp_path, egress="none"))["id"]
        assert lent.reached(key) == set()
        shut_down(site, key)


@pytest.mark.parametrize("victim", rotate(list(KILL_OPTIONS), 1, others=pytest.mark.soak))
def test_no_packet_of_a_guest_reaches_the_lan_over_a_restart(lent: Lent, tmp_path: Path, victim: str) -> None:
    knocks = f"while :; do timeout 1 wget -qO- {lent.places['router']}; sleep 0.2; done 2>/dev/null"
    lent.lan.arrivals.clear()
    key = deploy(lent.guest, lent.ensemble(tmp_path, knocks))["id"]
    lent.bed.cli("kill", lent.owner.name, *KILL_OPTIONS[victim])
    lent.bed.cli("start", lent.owner.name)
    wait_for(lambda: get_status(lent.guest, key) == "Running", what="Running", timeout_s=120)
    lent.comes_to_reach(key, {"internet"})
    assert lent.lan.arrivals == []
    # The control: the same loop is seen as soon as the owner allows it.
    router = lent.places["router"].split("/")[2].partition(":")[0]
    lent.owner.cli("firewall", "allow", router)
    wait_for(lambda: lent.lan.arrivals, what="a knock")
    lent.owner.cli("firewall", "withdraw", router)
    shut_down(lent.guest, key)


def test_no_rule_is_left_when_the_site_stops_without_guests(lent: Lent) -> None:
    assert "rules" in list_leftovers(lent.owner)
    lent.owner.cli("down")
    assert list_leftovers(lent.owner) == {"ports": [f"*:{MOCK_PORT}"] * 2}  # the mock server's
