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


def test_site_without_the_libp2p_host_uses_https_and_reports_it():
    with running_site() as site:
        said = site.json("peers", "self")
        assert said["Network"]["state"] == "off"
        assert "only HTTPS" in said["Network"]["detail"]
        assert said["listen_addr"].startswith("http://")
        assert "/ip4/" not in said["listen_addr"]
        assert "only HTTPS" in site.json("status")["network"]
        assert "network" not in {one["name"] for one in site.json("status")["processes"]}
        assert site.cli("peers", "dht").stdout == "(none)\n"


def test_libp2p_host_starts_when_the_first_other_site_is_added():
    alone = {"DMS_P2P": "", "DMS_P2P_MDNS": "off"}
    with running_site(P2P) as a, running_site(alone) as b, running_site(alone) as c:
        wait_for(lambda: up(a), timeout_s=PATIENCE_S, what="the libp2p host")
        for site in (b, c):
            assert "network" not in {one["name"] for one in site.json("status")["processes"]}
            assert "another one" in site.json("peers", "self")["Network"]["detail"]
        address = a.json("peers", "self")["listen_addr"].split(",")[1]
        # A site without an invitation is refused, but only by a host that was reached.
        assert b.json("peers", "connect", address, check=False)["Step"] == "refused"
        c.json("join", a.json("invite")["Link"], "--yes")
        for site in (b, c):
            wait_for(lambda site=site: up(site), timeout_s=PATIENCE_S, what="the host that started later")
        c.cli("down")
        c.up()
        assert "network" in {one["name"] for one in c.json("status")["processes"]}
