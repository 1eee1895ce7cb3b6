"""Ports of what runs on another site: reached as if it ran here, and by nobody else."""

import hashlib
import os
from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support.envelopes import make_rest_client
from tests.support.live.forwarding import SERVES, exchange_data, forward_port
from tests.support.live.operations import IMAGE, deploy, make_ensemble, shut_down, wait_for_status
from tests.support.live.site_pair import sites
from tests.support.services import wait_for
from tests.support.site import Site

__all__ = ["sites"]

BLOB_BYTES = 20 << 20


@pytest.fixture(scope="module")
def deployment(sites: tuple[Site, Site]) -> Iterator[str]:
    asking, _ = sites
    made = deploy(asking, make_ensemble(SERVES, image=IMAGE), Name="echoes")
    wait_for_status(asking, made, "Running")
    yield made
    shut_down(asking, made)


def test_a_port_of_another_site_is_forwarded(sites: tuple[Site, Site], deployment: str) -> None:
    asking, providing = sites
    blob = os.urandom(BLOB_BYTES)
    with forward_port(asking, "echoes", "0:7000") as (port, _):
        assert hashlib.sha256(exchange_data(port, blob)).digest() == hashlib.sha256(blob).digest()
        # One signed message serves many connections, and each site has one entry about it.
        assert {exchange_data(port, f"{number}".encode()) for number in range(5)} == {
            b"0",
            b"1",
            b"2",
            b"3",
            b"4",
        }
        providing.cli("down")
        providing.up()
        wait_for(lambda: _again(port), what="the port after a restart of its site", every_s=0.5)
    opened = "/dms/node/deployment/open", f"/dms/ensemble/{deployment}/allocation/open"
    for site, behavior in zip((asking, providing), opened, strict=True):
        with make_rest_client(site, site.token) as http:
            assert 1 <= len(http.get("/audit/", params={"path": behavior}).json()["items"]) <= 2


def test_both_sites_show_the_deployment_in_full(sites: tuple[Site, Site], deployment: str) -> None:
    with run_chromium() as browser:
        for site, card in zip(sites, ("#parts", "#job"), strict=True):
            with open_window(browser, site) as window:
                log_in(window)
                for width in (1440, 390):
                    window.page.set_viewport_size({"width": width, "height": 900})
                    page = window.open(f"/deployments/{deployment}/details/")
                    expect(page.locator(card)).to_be_visible()
                    assert window.overflow() <= 0, (card, width)
                    # A long label must leave room for the values beside it.
                    values = page.locator(f"{card} dd").evaluate_all("all => all.map(one => one.offsetWidth)")
                    assert all(value > width / 3 for value in values), (card, width)


def _again(port: int) -> bool:
    try:
        return exchange_data(port, b"again") == b"again"
    except OSError:
        return False
