"""A site starts its libp2p host when it needs one, and then connects by both HTTPS and libp2p."""

import json
from typing import Any

from tests.support.services import wait_for
from tests.support.site import Site, running_site

P2P = {"DMS_P2P": "on", "DMS_P2P_MDNS": "off"}
# The first look ends with a time-out by design, and `wait_for` rests thrice as long: this leaves room for a third.
PATIENCE_S = 90.0


def up(site: Site) -> bool:
    return bool(site.json("peers", "self")["Network"]["state"] == "up")


def known(site: Site) -> dict[str, Any]:
    (peer,) = site.json("peers", "list")["Peers"]
    return dict(peer)


def answers(site: Site, did: str) -> bool:
    return site.cli("peers", "ping", did, "--json", check=False).returncode == 0


def check_connect(a: Site, b: Site) -> None:
    """Check that `peers connect` takes addresses of both kinds and DIDs, and says which step has failed."""
    addresses = b.json("peers", "self")["listen_addr"].split(",")
    assert {address.split("/")[1] for address in addresses} == {"", "ip4"}
    for place in (*addresses, b.document["did"], b.document["peer_id"]):
        assert a.json("peers", "connect", place)["Status"] == "CONNECTED", place
    nobody = "12D3KooWAzqCiyCDzeYSWdHTxnW5r81UoLrmcaci6BTFnDCcxRzi"
    for place, step in (
        (f"/ip4/127.0.0.1/tcp/1/p2p/{nobody}", "connect"),
        (f"/ip4/127.0.0.1/tcp/1/p2p/{b.document['peer_id']}x", "address"),
        (f"/p2p/{nobody}", "resolve"),
        (addresses[1].partition("/p2p/")[0] + f"/p2p/{nobody}", "tls"),
    ):
        done = a.cli("peers", "connect", place, "--json", check=False)
        assert (done.returncode, json.loads(done.stdout)["Step"]) == (1, step), (place, done.stdout)


def has_network_worker(site: Site) -> bool:
    return "network" in {process["name"] for process in site.json("status")["processes"]}


def test_libp2p_host_starts_only_for_a_site_without_another_route():
    with running_site(P2P) as both, running_site({"DMS_P2P": ""}) as site:
        wait_for(lambda: up(both), timeout_s=PATIENCE_S, what="the libp2p host")
        site.json("join", both.json("invite")["Link"], "--yes")
        assert any("/p2p/" in address for address in known(site)["addresses"])
        assert answers(site, both.document["did"])
        site.cli("down")
        site.up()
        assert not has_network_worker(site)
        with running_site(P2P | {"DMS_ADVERTISE": "none"}) as only:
            wait_for(lambda: up(only), timeout_s=PATIENCE_S, what="the libp2p host")
            site.json("join", only.json("invite")["Link"], "--yes")
            assert up(site)
            site.cli("down")
            site.up()
            assert has_network_worker(site)
            wait_for(lambda: answers(site, only.document["did"]), timeout_s=PATIENCE_S, what="an answer")
            check_connect(site, both)
