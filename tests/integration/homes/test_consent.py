"""A site contacts a router or a relay only as far as its owner has consented. The packets are counted as they leave."""

from collections.abc import Iterator

import pytest

from dmsweb.testbed.rules.plan import INTERNET
from tests.support.connections import pool_sites, wait_for_connection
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


@pytest.fixture
def bed() -> Iterator[Bed]:
    """Two sites in one home, whose packets are counted from before their start."""
    with create_testbed("--homes", "upnp,same", "--no-docker") as running:
        for site in running.sites:
            site.cli("site", "down")
            for match in COUNTED_PACKETS.values():
                site.inside.run("iptables", "-A", "OUTPUT", *match)
            site.up()
        yield running


def list_contacted(site: BedSite) -> set[str]:
    """Return to which of the COUNTED_PACKETS the site's machine has sent anything."""
    rules = site.inside.run("iptables", "-nvxL", "OUTPUT").splitlines()[2:]
    return {name for name, rule in zip(COUNTED_PACKETS, rules, strict=True) if int(rule.split()[0])}


def test_site_without_consent_sends_nothing_to_a_relay_or_router(bed: Bed) -> None:
    consenting, silent = bed.sites
    link = consenting.json("machines", "invite", "--pool", "--connect", "anywhere")["Link"]

    # Neither of these is a consent.
    silent.cli("machines", "invite", "--pool", check=False)
    assert silent.cli("machines", "join", link, "--yes", check=False).returncode != 0
    silent.cli("doctor", check=False)

    wait_for(lambda: list_contacted(consenting) >= {"router", "relay"}, what="the packets of the control")
    assert list_contacted(silent) == set()


def test_direct_connection_contacts_no_third_party(bed: Bed) -> None:
    pool_sites(*bed.sites, consent="direct")
    wait_for_connection(*bed.sites, "direct")

    assert [list_contacted(site) for site in bed.sites] == [{"router"}, {"router"}]
