"""Real sites that speak libp2p alone, given one address: they find each other, and gossip revocations."""

import functools
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from dmsweb.home import Home
from node.p2p.admission import REVOCATION
from tests.support.multisite.deployments import (
    get_peer_id,
)
from tests.support.multisite.revocations import grant_and_revoke, read_revocations
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from workers.p2p.control import SOCKET
from workers.transport.libp2p import Libp2pTransport


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    with create_testbed("--nodes", "3", "--no-docker", "--transport", "libp2p") as testbed:
        yield testbed


def listed(site: BedSite) -> dict[str, dict[str, Any]]:
    return {peer["did"]: peer for peer in site.json("peers", "list")["Peers"]}


def sees(site: BedSite, others: set[str]) -> bool:
    """Say whether a site is connected with all of these, by libp2p, reaches them and has heard them."""
    wanted = ("reachable", "libp2p", True)
    return others == {
        did
        for did, peer in listed(site).items()
        if (peer["state"], peer["via"], peer["connected"]) == wanted and peer["rtt_ms"] and peer["topics"]
    }


def in_dht(site: BedSite, others: set[str]) -> bool:
    return {peer["id"] for peer in site.json("peers", "dht")["Peers"]} == others


def test_sites_discover_each_other_from_one_bootstrap_address(bed):
    for site in bed.sites:
        others = {other.did for other in bed.sites} - {site.did}
        wait_for(functools.partial(sees, site, others), timeout_s=30, what=f"{site.name} to see everybody")
        for peer in listed(site).values():
            assert peer["rtt_ms"] > 0
            assert peer["host"].startswith("/ip4/10.")
            assert peer["topics"]
        peers = {get_peer_id(other) for other in bed.sites} - {get_peer_id(site)}
        wait_for(functools.partial(in_dht, site, peers), timeout_s=30, what="the DHT to know everybody")
        score = site.json("peers", "score")["Score"]
        assert {one["Meaning"] for one in score.values()} == {"it takes part"}, score


def test_reply_records_its_source_address(bed):
    """The firewall opens a deployment's ports on other sites only at such addresses."""
    one, two, _ = bed.sites
    wanted = [(one.address,), (two.address,)]

    def sources():
        found = []
        for site, other in ((two, one), (one, two)):
            site.greet(other)
            with closing(sqlite3.connect(f"file:{site.home}/db/dms.sqlite3?mode=ro", uri=True)) as rows:
                found += rows.execute("SELECT answered_from FROM node_peer WHERE did = ?", [other.did])
        return found

    assert sources() == wanted


def on_the_topic(site: BedSite) -> dict[str, int]:
    """Return what has become of messages on the topic of revocations, as the site's host counts them."""
    counts = Libp2pTransport(Home(site.home).get_socket_path(SOCKET)).query_host("counts", 5.0)
    return {what: count for topic, what, count in counts if topic == REVOCATION}


def knows(site: BedSite, key: str) -> bool:
    return key in read_revocations(site)


def taken_in(site: BedSite, before: int) -> bool:
    return on_the_topic(site).get("accept", 0) > before


def test_revocation_spreads_by_gossip(bed):
    one, two, three = bed.sites
    before = {site.name: on_the_topic(site).get("accept", 0) for site in (two, three)}
    key = grant_and_revoke(one)
    for site in (two, three):
        wait_for(functools.partial(knows, site, key), timeout_s=60, what="the news", every_s=0.3)
        came = functools.partial(taken_in, site, before[site.name])
        wait_for(came, timeout_s=60, what="the message on the topic", every_s=0.3)


def test_no_site_logged_a_traceback(bed):
    for site in bed.sites:
        for log in (site.home / "log").glob("*.log"):
            assert "Traceback" not in log.read_text(errors="replace"), log
