"""The drawing of the network and its card on the overview, with 300 sites that a stand-in for the host sees."""

import json
import os
import socketserver
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, ClassVar

import pytest
from playwright.sync_api import Page, expect

from dmsweb.home import Home
from tests.e2e.browser import Visitor, log_in, open_window, run_chromium
from tests.support.live.page_checks import choose_windows
from tests.support.services import wait_for
from tests.support.site import ROOT, Site, running_site
from workers.p2p.control import SOCKET, encode_control_message
from workers.p2p.rules.framing import LENGTH_BYTES

MAKE = """
import json, sys
from django.utils import timezone
from node.models import NetworkHost
from tests.support.node.fake_p2p_host import create_known_sites, make_fake_host
later = timezone.now() + timezone.timedelta(hours=1)
NetworkHost.objects.update_or_create(pk=1, defaults={"state": "up", "beat_at": later})
sys.stdout.write("SEEN" + json.dumps(make_fake_host(create_known_sites(300)).answers))
"""
# The known sites do not exist, so any message to one of them would mark it as unreachable.
SILENT = {
    "DMS_P2P": "off",
    "DMS_PEER_HELLO_S": "3600",
    "DMS_P2P_GOSSIP_HELLO_S": "3600",
    "DMS_GOSSIP_ROUND_S": "3600",
}
CY = "document.getElementById('topology')._cyreg.cy"
WHERE = "[node.id(), Math.round(node.renderedPosition('x')), Math.round(node.renderedPosition('y'))]"
PLACES = f"{CY}.nodes().map((node) => {WHERE})"
BANNED = f"{CY}.nodes().filter((node) => node.data('colour') === 'red').length"
TABLE_OVER = """
document.querySelector("#peers table").scrollWidth - document.querySelector("#peers section").clientWidth
"""
CHANGED = """
const { group } = document.getElementById("topology").dataset;
document.dispatchEvent(new CustomEvent("dms:changed", { detail: [group] }));
"""


class Asked(socketserver.StreamRequestHandler):
    """Answers questions of the site's processes as the host would."""

    answers: ClassVar[dict[str, Any]] = {}

    def handle(self) -> None:
        while head := self._frame():
            self._frame()
            what = json.loads(head)["ask"]
            self.wfile.write(encode_control_message({what: self.answers.get(what, {})}))

    def _frame(self) -> bytes:
        return self.rfile.read(int.from_bytes(self.rfile.read(LENGTH_BYTES), "little"))


@contextmanager
def seen_by_a_host(site: Site) -> Iterator[dict[str, Any]]:
    """Make 300 sites known, and answer what the host sees of them."""
    done = subprocess.run(
        [sys.executable, "manage.py", "shell", "-v", "0", "-c", MAKE],
        cwd=ROOT,
        env={**os.environ, **site.environment, "DMS_HOME": str(site.home)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    answers: dict[str, Any] = json.loads(done.stdout.partition("SEEN")[2])
    path = Home(site.home).get_socket_path(SOCKET)
    path.unlink(missing_ok=True)
    handler = type("Answering", (Asked,), {"answers": answers})
    with socketserver.ThreadingUnixStreamServer(str(path), handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield answers
        server.shutdown()


def clean(window: Visitor) -> None:
    assert window.violations() == []
    assert window.overflow() <= 0
    assert window.complaints == []


def drawn(page: Page, count: int) -> None:
    there = f"document.getElementById('topology')._cyreg ? {CY}.nodes().length : 0"
    wait_for(lambda: page.evaluate(there) == count, timeout_s=30, what="the drawing")


@pytest.mark.timeout(600)
def test_three_hundred_sites_are_drawn_searchable_and_keep_their_positions():
    with ExitStack() as stack:
        site = stack.enter_context(running_site(SILENT))
        answers = stack.enter_context(seen_by_a_host(site))
        browser = stack.enter_context(run_chromium())
        window = stack.enter_context(open_window(browser, site))
        state = log_in(window)
        page = window.open("/peers/topology/")
        drawn(page, 301)
        expect(page.locator("#topology-states")).to_contain_text("300 online")
        clean(window)

        # A change is drawn where the site was: nothing else moves.
        before = page.evaluate(PLACES)
        next(iter(answers["score"].values()))["BannedFor"] = 480.0
        page.evaluate(CHANGED)
        wait_for(lambda: page.evaluate(BANNED) == 28, timeout_s=30, what="the change to be drawn")
        assert page.evaluate(PLACES) == before

        page.get_by_role("main").get_by_role("searchbox").fill("lab007")
        expect(page.locator("#topology-found")).to_have_text("1 found")
        page.get_by_role("main").get_by_role("searchbox").press("Enter")
        place = page.evaluate(f"{CY}.nodes('.found').renderedPosition()")
        box = page.locator("#topology").bounding_box()
        assert box is not None
        page.mouse.click(box["x"] + place["x"], box["y"] + place["y"])
        expect(page.get_by_role("heading", name="lab007")).to_be_visible()
        clean(window)
        here = window.path
        for width, theme in choose_windows():
            with open_window(browser, site, width=width, theme=theme, state=state) as other:
                for path, name in (
                    ("/", "overview"),
                    ("/peers/", "peers"),
                    (here, "peer"),
                    ("/peers/topology/", "topology"),
                ):
                    page = other.open(path)
                    if name == "topology":
                        drawn(page, 301)
                    if name == "peers":
                        # A table that is wider than its card is cut off without the page being any wider.
                        assert page.evaluate(TABLE_OVER) <= 0
                    clean(other)
                    if folder := os.environ.get("DMS_PICTURES"):
                        page.screenshot(
                            path=str(Path(folder) / f"{name}-300-{width}-{theme}.png"),
                            full_page=name != "peers",
                        )
