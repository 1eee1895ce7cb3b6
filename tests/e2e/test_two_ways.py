"""Two sites with both ways between them: whichever one is lost, they go on by the other, and say by which."""

from __future__ import annotations

import functools
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.support.live import operations
from tests.support.services import wait_for
from tests.support.site import Site, running_site

P2P = {"DMS_P2P": "on", "DMS_P2P_MDNS": "off"}
# The first look ends with a time-out by design, and `wait_for` rests thrice as long: this leaves room for a third.
PATIENCE_S = 90.0


def up(site: Site) -> bool:
    return bool(site.json("peers", "self")["Network"]["state"] == "up")


@pytest.fixture
def sites() -> Iterator[tuple[Site, Site]]:
    with running_site(P2P) as a, running_site(P2P) as b:
        for site in (a, b):
            wait_for(functools.partial(up, site), timeout_s=PATIENCE_S, what="the libp2p host")
        yield a, b


@contextmanager
def silent(site: Site, name: str) -> Iterator[None]:
    """Let one of the site's processes do nothing for a while: it accepts, and never answers."""
    with operations.pause_process(site, name):
        yield


def known(site: Site) -> dict[str, Any]:
    (peer,) = site.json("peers", "list")["Peers"]
    return dict(peer)


def answers(site: Site, did: str) -> bool:
    return site.cli("peers", "ping", did, "--json", check=False).returncode == 0


def test_site_that_loses_one_transport_switches_to_the_other(sites):
    a, b = sites
    did = b.document["did"]
    b.json("join", a.json("invite")["Link"], "--yes")
    assert answers(a, did)
    assert known(a)["via"] == "https"
    with silent(b, "web"):
        wait_for(lambda: answers(a, did), timeout_s=PATIENCE_S, what="an answer by libp2p")
        assert known(a)["via"] == "libp2p"
        answer = a.cli("actor", "cmd", "/public/status", "--dest", did, "--json")
        assert json.loads(answer.stdout)["Status"] == "OK"
    with silent(b, "network"):
        wait_for(lambda: answers(a, did), timeout_s=PATIENCE_S, what="an answer by https")
        assert known(a)["via"] == "https"


def test_connect_takes_addresses_of_both_kinds_and_dids_and_says_which_step_failed(sites):
    a, b = sites
    b.json("join", a.json("invite")["Link"], "--yes")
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
