"""A deployment spreads from one real site to a second one behind NAT, and a laptop joins it with plain WireGuard.

The tests share the deployment, and run in order. The last one ends it.
"""

import json
import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

import docker
import pytest
from playwright.sync_api import expect

from capabilities.rules.refusal import Refusal
from deployments.networks.rules.clients import CLIENT, NETWORK
from dmsweb.testbed.rules import LAN_ROUTER
from dmsweb.testbed.shell import run_ip_batch, run_program
from dmsweb.testbed.state import require_running_testbed
from tests.e2e.browser import open_tab, open_window, run_chromium
from tests.support.guest import write_guest_files
from tests.support.leftovers import list_leftovers, list_routers, read_private_keys
from tests.support.multisite.deployments import WEB, get_peer_id
from tests.support.namespaces import Namespace
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from workers.executors.base import LABEL

pytestmark = pytest.mark.timeout(600)
WAIT_S = 120
VIRTUAL_MACHINE = {
    "type": "service",
    "executor": "vm",
    "resources": {"cpu": {"cores": 0.5}, "ram": {"size": "300MiB"}, "disk": {"size": "100MiB"}},
    "execution": {"type": "vm", "kernel_image": "${folder:vmlinuz}", "initrd": "${folder:initrd}"},
}


def make_server(word: str, first: str = "true") -> dict[str, Any]:
    """Return a service that answers with a word, unless the command `first` fails."""
    script = f"{first} || exit; echo {word} > /tmp/index.html; httpd -p 80 -h /tmp; trap exit TERM; sleep 9999 & wait"
    return WEB | {"execution": WEB["execution"] | {"cmd": ["sh", "-c", script]}}


@dataclass
class Shop:
    """A deployment of the site `home`. The site `away` is behind NAT."""

    home: BedSite
    away: BedSite
    folder: Path
    services: dict[str, tuple[BedSite, dict[str, Any]]] = field(default_factory=dict)
    router_keys: set[str] = field(default_factory=set)

    def apply(self) -> None:
        tree = {
            "version": "V1",
            "metadata": {"name": "shop"},
            "allocations": {name: service for name, (_, service) in self.services.items()},
            "nodes": {
                f"of-{name}": {"allocations": [name], "peer": get_peer_id(site)}
                for name, (site, _) in self.services.items()
            },
        }
        (file := self.folder / "shop.json").write_text(json.dumps(tree))
        self.home.cli("apply", "-f", str(file), "--wait", "--yes", timeout_s=300)

    def read_network(self) -> Any:
        return self.home.ask(NETWORK, ID="shop")

    def fetch(self, service: str, host: str) -> str:
        """Return the page that a service gets from a host, or ""."""
        command = ("timeout", "3", "wget", "-qO-", f"http://{host}/")
        return self.home.cli("exec", "-T", "shop", service, "--", *command, check=False).stdout.strip()

    def wait_for_page(self, service: str, host: str, word: str) -> None:
        wait_for(
            lambda: self.fetch(service, host) == word, what=f"the page of {host}", timeout_s=WAIT_S, every_s=1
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

    def resolve(self, name: str) -> str:
        try:
            output = self.inside.run("timeout", "3", "busybox", "nslookup", "-type=a", name, self.dns)
        except Refusal:
            return ""
        return output.rpartition("Address: ")[2].split()[0]

    def wait_for_page(self, name: str, word: str) -> None:
        def has_page() -> bool:
            return bool(address := self.resolve(name)) and self.fetch(address) == word

        wait_for(has_page, what=f"the page of {name}", timeout_s=WAIT_S)


@contextmanager
def open_tunnel(inside: Namespace, text: str, folder: Path) -> Iterator[Computer]:
    """Start a tunnel with `wg-quick`."""
    file = folder / f"shop{os.getpid()}.conf"
    (line,) = (line for line in text.splitlines() if line.startswith("DNS = "))
    file.touch(0o600)
    file.write_text(text.replace(line, ""))
    # wireguard-go stays in the background, and must not hold the pipes of the command.
    inside.run("sh", "-c", f"wg-quick up {file} > {file}.log 2>&1 || ! cat {file}.log >&2")
    try:
        yield Computer(inside, line.split()[2].rstrip(","))
    finally:
        inside.run("wg-quick", "down", str(file))


def list_workloads(site: BedSite) -> list[str]:
    with closing(docker.APIClient(site.docker)) as engine:
        return [
            container["Id"]
            for container in engine.containers(all=True, filters={"label": f"{LABEL}.allocation"})
        ]


def has_taken_network(site: BedSite) -> bool:
    """Say whether a deployment still has a network. A site releases it only after the last container."""
    return bool(json.loads((site.home / "work" / "networks.json").read_text())["taken"])


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    for program in ("wg", "wireguard_go", "nft", "dnsmasq"):
        require(program)
    with create_testbed("--nodes", "2", "--nat", "site2", "--lans") as testbed:
        yield testbed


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


@pytest.fixture(scope="module")
def shop(bed: Bed, tmp_path_factory: pytest.TempPathFactory) -> Shop:
    """At first it has only `web`, on its own site."""
    home, away = bed.sites
    shop = Shop(home, away, tmp_path_factory.mktemp("shop"), {"web": (home, make_server("web"))})
    shop.apply()
    return shop


def test_deployment_spreads_to_a_site_behind_nat_without_new_containers(shop: Shop) -> None:
    containers = list_workloads(shop.home)
    assert list_routers(shop.home) == []
    # It serves only if its first and only request to `web` is answered.
    db = make_server("db", "timeout 20 wget -qO /dev/null http://web.internal/") | {
        "wait_for": {"web": "started"}
    }
    shop.services["db"] = (shop.away, db)
    shop.apply()
    shop.wait_for_page("web", "db", "db")
    assert list_workloads(shop.home) == containers
    assert [link["Way"] for link in shop.read_network()["Links"]] == ["direct"]
    shop.router_keys = read_private_keys(shop.home) | read_private_keys(shop.away)


def test_laptop_reaches_only_the_services_and_accepts_no_connection(
    shop: Shop, laptop: Namespace, tmp_path: Path
) -> None:
    config = shop.home.cli("connect", "shop").stdout
    own_address = config.partition("Address = ")[2].partition("/")[0]
    gateway = next(IPv4Network(shop.read_network()["Networks"][0]["Subnet"]).hosts())
    run_ip_batch(["link set lo up"], laptop.name)
    with open_tunnel(laptop, config, tmp_path) as computer:
        for service in ("web", "db"):
            computer.wait_for_page(f"{service}.internal", service)
        with shop.home.inside.serving("private") as server:
            assert Computer(shop.home.inside).fetch(f"{gateway}:{server.port}") == "private"
            assert computer.fetch(f"{gateway}:{server.port}") == ""
        with laptop.serving("private") as server:
            assert computer.fetch(f"{own_address}:{server.port}") == "private"
            assert shop.fetch("db", f"{own_address}:{server.port}") == ""
            assert len(server.arrivals) == 1

        address = computer.resolve("db.internal")
        shop.home.cli("disconnect", "shop")
        wait_for(lambda: not computer.fetch(address), what="the end of the tunnel", timeout_s=30)


def test_browser_makes_the_key_of_a_laptop_and_does_not_send_it(
    shop: Shop, laptop: Namespace, tmp_path: Path
) -> None:
    site = shop.home
    # Without TLS, a browser makes keys only on localhost.
    url = site.url.replace(site.address, "localhost")
    with (
        run_chromium(f"--host-resolver-rules=MAP localhost {site.address}") as browser,
        open_window(browser, site) as window,
    ):
        page, sent = window.page, []
        page.goto(site.json("people", "login-link")["login_url"].replace(site.url, url))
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
        with open_tunnel(laptop, text, tmp_path) as computer:
            computer.wait_for_page("web.internal", "web")
            expect(page.locator("#computers").get_by_text("Connected", exact=True)).to_be_visible()
            page.get_by_role("button", name="Disconnect laptop").click()
            wait_for(lambda: not site.ask(f"{CLIENT}/list", ID="shop")["Clients"], what="its removal")
        assert window.complaints == []


def test_virtual_machine_reaches_its_deployment_but_not_the_local_network(shop: Shop, bed: Bed) -> None:
    require("qemu")
    write_guest_files(shop.folder)
    shop.services["box"] = (shop.away, VIRTUAL_MACHINE)
    shop.apply()
    shop.wait_for_page("web", "box", "hello from the guest")

    machine = require_running_testbed(bed.folder).plan.sites[1]
    with Namespace(machine.lan_netns).serving("printer") as printer:
        address = f"{machine.lan(LAN_ROUTER)}:{printer.port}"
        assert Computer(shop.away.inside).fetch(address) == "printer"
        shop.wait_for_page("box", "web", "web")
        assert (shop.fetch("box", address), len(printer.arrivals)) == ("", 1)


def test_no_container_network_rule_or_key_remains_after_the_end(shop: Shop, bed: Bed) -> None:
    keys = shop.router_keys
    assert len(keys) == 2
    # The control: the search sees each kind while the deployment runs.
    assert {"containers", "networks", "rules", "ports", "keys"} <= set(list_leftovers(shop.away, keys))

    shop.home.cli("rm", "shop", "--force", timeout_s=WAIT_S)
    wait_for(
        lambda: (
            not any(
                list_routers(site) or list_workloads(site) or has_taken_network(site) for site in bed.sites
            )
        ),
        what="the end on both sites",
        timeout_s=WAIT_S,
    )
    for site in bed.sites:
        site.cli("down")
    assert [list_leftovers(site, keys) for site in bed.sites] == [{}, {}]
