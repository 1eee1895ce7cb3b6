"""Three sites behind home routers connect as far as their owners consent, and strangers cannot disturb them.

The tests build on each other. Work over such connections is tested in `e2e/week`.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from dmsweb.testbed.rules import INTERNET, SEALED_PREFIX
from dmsweb.testbed.shell import build_netns_prefix
from node.peers.rules.invitations import InvitationLink
from tests.support.connections import (
    is_answered,
    list_tracebacks,
    pool_sites,
    wait_for_connection,
)
from tests.support.iroh_stranger import CROWD_SIZE
from tests.support.namespaces import Namespace
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(600)
# UPnP's search, and NAT-PMP with its successor PCP.
ROUTER_PORTS = "1900,5351"
COUNTED_PACKETS = {
    "router": ("-p", "udp", "-m", "multiport", "--dports", ROUTER_PORTS),
    "name server": ("-p", "udp", "--dport", "53"),
    "relay": ("-d", INTERNET),
}


@dataclass(frozen=True)
class Sites:
    bed: Bed
    desktop: BedSite  # its router forwards a port over UPnP
    flatmate: BedSite  # in the desktop's home
    friend: BedSite  # behind an ordinary NAT


@pytest.fixture(scope="module")
def sites() -> Iterator[Sites]:
    with create_testbed("--homes", "upnp,same,nat", "--no-docker") as bed:
        for site in bed.sites:
            for match in COUNTED_PACKETS.values():
                site.inside.run("iptables", "-A", "OUTPUT", *match)
        yield Sites(bed, *bed.sites)
        assert [line for site in bed.sites for line in list_tracebacks(site)] == []


def list_contacted(site: BedSite) -> set[str]:
    """Return to which of the COUNTED_PACKETS the site's machine has sent anything."""
    rules = site.inside.run("iptables", "-nvxL", "OUTPUT").splitlines()[2:]
    return {name for name, rule in zip(COUNTED_PACKETS, rules, strict=True) if int(rule.split()[0])}


def restart_site(site: BedSite) -> None:
    site.cli("site", "down")
    site.up()


def list_broadcast_responders(site: BedSite) -> set[str]:
    envelope = site.cli("actor", "msg", "/broadcast/hello", "--broadcast", "/nunet/hello").stdout
    replies = json.loads(site.cli("actor", "broadcast", "-", stdin=envelope).stdout)
    return {reply["from"]["did"]["uri"] for reply in replies}


def list_known_dids(site: BedSite) -> set[str]:
    return {peer["did"] for peer in site.ask("/dms/node/peers/list")["Peers"]}


def build_stranger_command(target: BedSite, *arguments: str) -> list[str]:
    endpoint = InvitationLink.parse(target.json("machines", "invite", "--pool")["Link"]).endpoint
    return [sys.executable, "-m", "tests.support.iroh_stranger", str(endpoint), *arguments]


def test_sites_listen_on_loopback_and_have_no_way_to_the_real_internet(sites: Sites) -> None:
    for site in sites.bed.sites:
        assert site.netns.startswith(SEALED_PREFIX)
        assert (site.document["bind"], list_known_dids(site)) == ("127.0.0.1", set())
    interfaces = json.loads(Namespace(sites.bed.plan.hub).run("ip", "-json", "link", "show", "type", "veth"))
    assert {interface["ifname"] for interface in interfaces} == {"site1", "site3"}


def test_direct_connection_contacts_no_third_party(sites: Sites) -> None:
    pool_sites(sites.desktop, sites.flatmate, consent="direct")
    wait_for_connection(sites.desktop, sites.flatmate, "direct")

    assert list_contacted(sites.desktop) == list_contacted(sites.flatmate) == {"router"}


def test_site_without_consent_sends_nothing_to_a_relay_or_router(sites: Sites) -> None:
    consenting, silent = sites.desktop, sites.friend
    link = consenting.json("machines", "invite", "--pool", "--connect", "anywhere")["Link"]

    # None of these is a consent.
    restart_site(silent)
    silent.cli("machines", "invite", "--pool", check=False)
    assert silent.cli("machines", "join", link, "--yes", check=False).returncode != 0
    silent.cli("doctor", check=False)

    wait_for(lambda: "relay" in list_contacted(consenting), what="the packets of the control")
    assert list_contacted(silent) == set()


def test_forwarded_port_gives_a_direct_connection_between_homes(sites: Sites) -> None:
    pool_sites(sites.desktop, sites.friend)

    wait_for_connection(sites.desktop, sites.friend, "direct")


def test_third_site_of_an_ordinary_pool_learns_nothing_of_the_first(sites: Sites) -> None:
    assert list_broadcast_responders(sites.desktop) >= {sites.flatmate.did, sites.friend.did}

    stored = b"".join(file.read_bytes() for file in (sites.friend.home / "db").iterdir())
    assert sites.desktop.did.encode() in stored
    assert sites.flatmate.did.encode() not in stored


def test_members_of_a_shared_pool_reach_each_other_without_a_link(sites: Sites) -> None:
    for inviter, joiner in ((sites.friend, sites.desktop), (sites.desktop, sites.flatmate)):
        link = inviter.json("machines", "invite", "--pool", "--shared")["Link"]
        joined = joiner.cli("machines", "join", link, "--yes", "--connect", "anywhere")
        assert "This is a shared pool" in joined.stderr

    wait_for_connection(sites.friend, sites.flatmate)


def test_stranger_reaches_no_page_and_no_rest_route(sites: Sites) -> None:
    paths = ["/", "/login/", "/admin/", "/static/dms/app.js", "/api/v1/deployments/", "/api/v1/actor/handle"]

    output = sites.flatmate.within(*build_stranger_command(sites.desktop, "get", *paths))

    assert output.splitlines() == ["HTTP/1.1 404 Not Found"] * len(paths)


def test_pooled_site_returns_without_the_relay_while_strangers_crowd_the_endpoint(
    sites: Sites, tmp_path: Path
) -> None:
    command = [*build_netns_prefix(sites.flatmate.netns), *build_stranger_command(sites.desktop, "crowd")]
    sites.bed.cli("relay", "stop")
    assert is_answered(sites.desktop, sites.friend) and is_answered(sites.friend, sites.desktop)
    log = tmp_path / "crowd.log"
    with log.open("w") as output, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output) as crowd:
        wait_for(lambda: log.read_text().count("connected") > CROWD_SIZE, what="the crowd")

        # After a restart, the friend needs a new connection beside those of the strangers.
        restart_site(sites.friend)

        wait_for_connection(sites.friend, sites.desktop, "direct")
        assert crowd.poll() is None
