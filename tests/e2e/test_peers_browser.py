"""The pages of other sites in a real browser, with two real sites that have joined each other."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import Visitor, log_in, open_window, run_chromium
from tests.support.live.page_checks import choose_windows
from tests.support.services import wait_for
from tests.support.site import running_site

pytestmark = pytest.mark.xdist_group("two_sites")


def clean(window: Visitor) -> None:
    assert window.violations() == []
    assert window.overflow() <= 0
    assert window.complaints == []


# Nothing is sent again, and nobody says hello, by themselves while somebody looks: a hello that is said has to arrive.
SELDOM = {"DMS_OUTGOING_LOOK_S": "3600", "DMS_PEER_HELLO_S": "3600", "DMS_PEER_HELLO_TIMEOUT_S": "30"}


def seen(window: Visitor, name: str) -> None:
    """Keep a picture where somebody wants to look at it (DMS_PICTURES)."""
    if folder := os.environ.get("DMS_PICTURES"):
        window.page.screenshot(path=str(Path(folder) / f"{name}.png"), full_page=True)


@pytest.mark.timeout(600)
def test_known_sites_are_listed_inspected_blocked_and_unblocked():
    with ExitStack() as stack:
        a, b = (stack.enter_context(running_site(SELDOM, start=False, migrated=True)) for _ in range(2))
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda site: site.up(), (a, b)))
        b.cli("join", a.json("invite", "--can", "/dms/node/resources")["Link"], "--yes")
        did_a, did_b = str(a.document["did"]), str(b.document["did"])
        # Both ways at once: whoever was joined has measured the way back without waiting for its own round.
        wait_for(lambda: a.json("peers", "list")["Peers"][0]["rtt_ms"] is not None, timeout_s=20)
        (known,) = a.json("peers", "list")["Peers"]
        assert (known["did"], known["state"]) == (did_b, "reachable")
        assert known["version"]
        browser = stack.enter_context(run_chromium())
        window = stack.enter_context(open_window(browser, a))
        state = log_in(window)
        page = window.open("/peers/")
        expect(page.locator("#peers")).to_contain_text(b.url)
        expect(page.locator("#peers")).to_contain_text("see the offered and the free resources")
        clean(window)
        page.get_by_role("main").get_by_role("searchbox").fill("nowhere")
        page.get_by_role("button", name="Filter").click()
        expect(page.get_by_text("Nothing matches")).to_be_visible()
        page.get_by_role("link", name="Show all").click()
        page.locator("#peers a.name").click()
        expect(page.locator("#history")).to_contain_text("our hello")
        page.get_by_role("button", name="Test the connection").click()
        expect(page.get_by_text("It answered within")).to_be_visible()
        expect(page.locator("#rtt-title")).to_be_visible()
        expect(page.locator(".uplot")).to_be_visible()
        clean(window)
        here = window.path

        page.get_by_role("button", name="Block", exact=True).click()
        page.get_by_label("Reason, which the other site sees").fill("it floods us")
        page.locator("#block-dialog").get_by_role("button", name="Block").click()
        expect(page.locator("#peer-head")).to_contain_text("it floods us")
        clean(window)
        refused = b.cli("actor", "cmd", "/public/hello", "--dest", did_a, check=False)
        assert refused.returncode == 1
        assert "it floods us" in refused.stderr
        assert "has been blocked here since" in a.cli("peers", "ping", did_b, check=False).stderr

        # What must arrive waits meanwhile, and is shown with what can be done about it.
        (used,) = [
            one["id"]
            for one in a.json("cap", "list")["items"]
            if one["capabilities"] == ["/dms/node/peers/accept"]
        ]
        a.cli("cap", "revoke", str(used))
        page = window.open(here)
        expect(page.locator("#messages")).to_contain_text("/dms/cap/revoke/broadcast")
        page = window.open("/peers/")
        page.locator("#undelivered").click()
        # Before its scripts are there nobody knows that somebody fills in the form, and a live change empties it.
        page.wait_for_url("**/peers/messages/")
        expect(page.locator("#messages")).to_contain_text("revocation of a token")
        page.get_by_label("State", exact=True).select_option("undelivered")
        page.get_by_role("button", name="Filter").click()
        expect(page.get_by_text("Nothing matches")).to_be_visible()
        clean(window)
        for width, theme in choose_windows():
            with open_window(browser, a, width=width, theme=theme, state=state) as other:
                for path, name in (
                    ("/peers/", "peers"),
                    (here, "peer"),
                    ("/peers/messages/", "messages"),
                ):
                    other.open(path)
                    clean(other)
                    seen(other, f"{name}-{width}-{theme}")
        page = window.open(here)
        page.get_by_role("button", name="Unblock").click()
        expect(page.get_by_text("The site is unblocked.")).to_be_visible()
        page.get_by_role("button", name="Send again").click()
        wait_for(
            lambda: not a.json("peers", "outgoing")["Messages"], timeout_s=30, what="the revocation to arrive"
        )
        page = window.open(here)
        expect(page.locator("#messages")).to_contain_text("No message waits for this site")
        clean(window)
