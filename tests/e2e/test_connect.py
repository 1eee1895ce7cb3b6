"""A laptop behind NAT joins a deployment's private network with plain WireGuard, on real sites in the test-bed."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

import docker
import pytest
from playwright.sync_api import expect

from capabilities.rules.refusal import Refusal
from deployments.access.subnet.clients.rules import CLIENT, NETWORK
from dmsweb.testbed.shell import run_ip_batch, run_program
from tests.e2e.browser import open_tab, open_window, run_chromium
from tests.support.namespaces import Namespace
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(900)
WAIT_S = 120


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    for program in ("wg", "wireguard_go", "nft", "dnsmasq"):
        require(program)
    with create_testbed("--nodes", "2", "--nat", "site2", "--lans") as two:
        yield two


@pytest.fixture(scope="module")
def laptop(bed: Bed) -> Iterator[Namespace]:
    """A further computer behind the second site's router."""
    router, own = Namespace(f"{bed.sites[1].netns}-lan"), Namespace(f"{bed.sites[1].netns}-laptop")
    run_program("ip", "netns", "add", own.name)
    try:
        run_ip_batch([f"link add name wlan netns {own.name} type veth peer name wlan netns {router.name}"])
        run_ip_batch(["addr add 192.168.250.1/24 dev wlan", "link set wlan up"], router.name)
        run_ip_batch(
            ["addr add 192.168.250.2/24 dev wlan", "link set wlan up", "route add default via 192.168.250.1"],
            own.name,
        )
        yield own
    finally:
        run_program("ip", "netns", "delete", own.name)


def page_server(word: str) -> dict[str, Any]:
    serve = f"echo {word} > /tmp/index.html; trap exit TERM; httpd -p 80 -h /tmp; sleep 9999 & wait"
    return {
        "type": "service",
        "executor": "docker",
        "resources": {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}},
        "execution": {"type": "docker", "image": "dms.local/base:1", "cmd": ["sh", "-c", serve]},
    }


@dataclass
class Shop:
    """A deployment of the first site. Each service answers with a word."""

    site: BedSite
    file: Path

    def apply(self, places: dict[str, BedSite], suffix: str = "", **more: Any) -> None:
        peers = {name: site.read("/nodes/")["items"][0]["peer_id"] for name, site in places.items()}
        tree = {
            "version": "V1",
            "metadata": {"name": "shop"},
            "allocations": {name: page_server(name + suffix) for name in places},
            "nodes": {f"of-{name}": {"allocations": [name], "peer": peer} for name, peer in peers.items()},
        }
        self.file.write_text(json.dumps(tree | more))
        self.site.cli("apply", "-f", str(self.file), "--wait", timeout_s=300)

    def network(self) -> Any:
        return self.site.ask(NETWORK, ID="shop")

    def address(self, name: str) -> str:
        return str(next(one["Address"] for one in self.network()["Names"] if one["Name"] == name))


@pytest.fixture
def shop(bed: Bed, tmp_path: Path) -> Iterator[Shop]:
    yield Shop(bed.sites[0], tmp_path / "shop.json")
    bed.sites[0].cli("stop", "shop", "--wait")
    wait_for(lambda: not any(map(routers, bed.sites)), what="the end of the routers", timeout_s=WAIT_S)


def routers(site: BedSite) -> list[Any]:
    client = docker.DockerClient(base_url=site.docker)
    return list(
        client.containers.list(all=True, filters={"label": "dms.executor=router"}, ignore_removed=True)
    )


@dataclass
class Computer:
    """A namespace that asks `dns` for names, without a change to this machine's name servers."""

    inside: Namespace
    dns: str = ""

    def fetch(self, address: str) -> str:
        try:
            return self.inside.run("curl", "-sf", "--noproxy", "*", "-m", "2", f"http://{address}/").strip()
        except Refusal:
            return ""

    def address(self, name: str) -> str:
        try:
            said = self.inside.run("timeout", "3", "busybox", "nslookup", "-type=a", name, self.dns)
        except Refusal:
            return ""
        return said.rpartition("Address: ")[2].split()[0]

    def page(self, name: str) -> str:
        return self.fetch(address) if (address := self.address(name)) else ""

    def reaches(self, name: str, word: str) -> None:
        wait_for(lambda: self.page(name) == word, what=f"the page of {name}", timeout_s=WAIT_S)


@contextmanager
def tunnel(inside: Namespace, text: str, folder: Path) -> Iterator[Computer]:
    """Start a tunnel with `wg-quick`."""
    file = folder / f"shop{os.getpid()}.conf"
    (line,) = (one for one in text.splitlines() if one.startswith("DNS = "))
    file.touch(0o600)
    file.write_text(text.replace(line, ""))
    # wireguard-go stays in the background, and must not hold the pipes of the command.
    inside.run("sh", "-c", f"wg-quick up {file} > {file}.log 2>&1 || ! cat {file}.log >&2")
    try:
        yield Computer(inside, line.split()[2].rstrip(","))
    finally:
        inside.run("wg-quick", "down", str(file))


def check_services_cannot_connect(site: BedSite, computer: Computer, address: str) -> None:
    """Check that a server at the computer's address in the tunnel hears only the computer itself."""
    run_ip_batch(["link set lo up"], computer.inside.name)
    with computer.inside.serving("private") as server:
        assert computer.fetch(f"{address}:{server.port}") == "private"
        for service in ("web", "db"):
            computer.reaches(f"{service}.internal", service)
            request = ("timeout", "3", "wget", "-qO-", f"http://{address}:{server.port}/")
            assert site.cli("exec", "shop", service, "--", *request, check=False).returncode != 0
        assert len(server.arrivals) == 1


def test_laptop_reaches_both_sites_and_accepts_no_connection_until_it_is_disconnected(
    bed: Bed, shop: Shop, laptop: Namespace, tmp_path: Path
) -> None:
    one, two = bed.sites
    shop.apply({"web": one, "db": two})
    assert Computer(laptop).fetch(shop.address("web")) == ""
    config = one.cli("connect", "shop").stdout
    with tunnel(laptop, config, tmp_path) as computer:
        computer.reaches("web.internal", "web")
        computer.reaches("db.internal", "db")
        wait_for(
            lambda: one.ask(f"{CLIENT}/list", ID="shop")["Clients"][0]["Connected"],
            what="the state of the laptop",
            timeout_s=WAIT_S,
        )
        with Namespace(one.netns).serving("private") as server:
            gateway = next(IPv4Network(shop.network()["Networks"][0]["Subnet"]).hosts())
            assert Computer(Namespace(one.netns)).fetch(f"{gateway}:{server.port}") == "private"
            assert computer.fetch(f"{gateway}:{server.port}") == ""
        check_services_cannot_connect(one, computer, config.partition("Address = ")[2].partition("/")[0])
        routers(one)[0].remove(force=True)
        computer.reaches("db.internal", "db")
        shop.apply({"db": two}, "-2")
        one.cli("restart", "shop")
        computer.reaches("db.internal", "db-2")
        one.cli("move", "--yes", "shop", "--to", one.name, "--wait", timeout_s=300)
        wait_for(lambda: [row["Machine"] for row in shop.network()["Names"]] == [one.name], timeout_s=WAIT_S)
        address = shop.address("db")
        wait_for(lambda: computer.fetch(address) == "db-2", what="the moved page", timeout_s=WAIT_S)
        one.cli("connect", "shop", "--name", "another")  # the router must stay
        one.cli("disconnect", "shop")
        wait_for(lambda: not computer.fetch(address), what="the end of the tunnel", timeout_s=30)
        assert len(routers(one)) == 1


def test_a_browser_connects_a_laptop_to_a_deployment_on_one_machine(
    bed: Bed, shop: Shop, laptop: Namespace, tmp_path: Path
) -> None:
    one = bed.sites[0]
    shop.apply({"web": one})
    assert routers(one) == []
    # Without TLS, a browser makes keys only on localhost.
    url = one.url.replace(one.address, "localhost")
    with (
        run_chromium(f"--host-resolver-rules=MAP localhost {one.address}") as browser,
        open_window(browser, one) as window,
    ):
        page, sent = window.page, []
        page.goto(one.json("people", "login-link")["login_url"].replace(one.url, url))
        page.get_by_role("button", name="Log in").click()
        page.wait_for_selector(".avatar-button")
        page.goto(f"{url}/deployments/shop/")
        page.on("request", lambda request: sent.append(request.post_data or ""))
        open_tab(page, "Network")
        page.get_by_role("button", name="Connect a computer").click()
        page.get_by_label("Name of the computer").fill("laptop")
        expect(page.get_by_text("this browser makes a key")).to_be_visible()
        page.get_by_role("button", name="Connect it").click()
        expect(page.get_by_text("Only this download has the private key")).to_be_visible(
            timeout=WAIT_S * 1000
        )
        with page.expect_download() as download:
            page.get_by_role("button", name="Download").click()
        text = download.value.path().read_text()
        assert text.split("PrivateKey = ")[1][:8] not in str(sent)
        with tunnel(laptop, text, tmp_path) as computer:
            computer.reaches("web.internal", "web")
            expect(page.locator("#computers").get_by_text("Connected", exact=True)).to_be_visible()
            assert window.violations() == []
            page.set_viewport_size({"width": 390, "height": 800})
            assert window.overflow() <= 0
            page.get_by_role("button", name="Disconnect laptop").click()
            wait_for(lambda: not routers(one), what="the end of the lone router", timeout_s=WAIT_S)
        assert window.complaints == []
    assert one.cli("exec", "shop", "--", "wget", "-qO-", "http://web/").stdout.strip() == "web"


def test_site_machine_reaches_remote_work_only_if_it_joins_the_subnet(bed: Bed, shop: Shop) -> None:
    one, two = bed.sites
    machine = Computer(Namespace(one.netns))
    shop.apply({"db": two})
    assert machine.fetch(shop.address("db")) == ""
    shop.apply({"db": two}, subnet={"join": True})

    def router() -> str:
        return "".join(
            one["Routers"][0] for one in shop.network()["Machines"] if one["Joined"] and one["Routers"]
        )

    wait_for(router, what="the router of the site's machine", timeout_s=WAIT_S)
    machine.dns = router()
    machine.reaches("db.internal", "db")
    with machine.inside.serving("private") as server:
        assert machine.fetch(f"127.0.0.1:{server.port}") == "private"
        asked = ("timeout", "3", "wget", "-qO-", f"http://{machine.dns}:{server.port}/")
        assert one.cli("exec", "shop", "--", *asked, check=False).returncode != 0
        assert len(server.arrivals) == 1
