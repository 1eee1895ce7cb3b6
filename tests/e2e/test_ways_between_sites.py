"""Work on two sites behind NAT finds a direct way, a relayed one, or says that there is none."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.multisite.deployments import WEB, get_peer_id, shut_down, write_ensemble
from tests.support.namespaces import Namespace
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(900)
WAIT_S = 180
NO_UDP = ("FORWARD", "-p", "udp", "-j", "DROP")


@dataclass
class Pair:
    """A deployment with `left` on the second site and `right` on the third. Each serves `word` and its name."""

    home: BedSite
    key: str
    word: str

    def fetched(self, service: str, host: str) -> str:
        asks = ("timeout", "5", "wget", "-qO-", f"http://{host}/")
        return self.home.cli("exec", self.key, service, "--", *asks, check=False).stdout.strip()

    def answers(self) -> bool:
        pages = self.fetched("left", "right"), self.fetched("right", "left.internal")
        return pages == (f"{self.word} right", f"{self.word} left")

    def comes_to(self, way: str) -> dict[str, str]:
        """Wait until the way between the two is this one; return the link."""

        def found() -> dict[str, str]:
            links = self.home.ask("/dms/node/deployment/info/network", ID=self.key)["Links"]
            ours = (one for one in links if {one["Left"], one["Right"]} == {"site2", "site3"})
            return next((one for one in ours if one["Way"] == way), {})

        return wait_for(found, what=f"the way {way}", timeout_s=WAIT_S, every_s=1)


@contextmanager
def deployed(bed: Bed, home: BedSite, folder: Path, word: str) -> Iterator[Pair]:
    places = dict(zip(("left", "right"), bed.sites[1:], strict=True))
    serves = "echo {} >/tmp/index.html; exec httpd -f -p 80 -h /tmp"
    tree = {
        "version": "V1",
        "allocations": {
            name: WEB
            | {"execution": WEB["execution"] | {"cmd": ["sh", "-c", serves.format(f"{word} {name}")]}}
            for name in places
        },
        "nodes": {name: {"allocations": [name], "peer": get_peer_id(site)} for name, site in places.items()},
    }
    key = home.json("deploy", "-f", write_ensemble(folder, tree), "--wait", timeout_s=WAIT_S)["id"]
    yield Pair(home, key, word)
    shut_down(home, key)


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    for program in ("nft", "wg", "wireguard_go", "dnsmasq"):
        require(program)
    with create_testbed("--nodes", "3", "--nat", "site2", "--nat", "site3") as running:
        yield running


@pytest.fixture(scope="module")
def pair(bed: Bed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with deployed(bed, bed.sites[0], tmp_path_factory.mktemp("pair"), "first") as running:
        yield running


def test_two_sites_behind_nat_connect_directly(pair: Pair) -> None:
    assert pair.answers()
    pair.comes_to("direct")


def test_orchestrator_relays_while_the_direct_link_is_cut(bed: Bed, pair: Pair) -> None:
    bed.cli("partition", "site2|site3")
    try:
        assert pair.comes_to("relayed")["Relay"] == "site1"
        assert pair.answers()
    finally:
        bed.cli("heal")
    pair.comes_to("direct")


def test_link_status_and_timeline_show_since_when_there_is_no_connection(bed: Bed, pair: Pair) -> None:
    def told() -> int:
        return pair.home.cli("get", "events", pair.key, "-o", "wide").stdout.count("no way")

    hub, before = Namespace(bed.plan.hub), told()
    hub.run("iptables", "-A", *NO_UDP)
    try:
        assert pair.comes_to("none")["Since"]
        assert not pair.answers()
        wait_for(lambda: told() > before, what="a line on the timeline", timeout_s=WAIT_S, every_s=1)
    finally:
        hub.run("iptables", "-D", *NO_UDP)
    wait_for(pair.answers, what="the pages", timeout_s=WAIT_S)
