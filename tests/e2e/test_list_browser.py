"""A chain and the list's actions in the browser, while live updates arrive."""

import json

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import Visitor
from tests.support.live.operations import IMAGE
from tests.support.live.page_checks import check_page_in_chosen_windows
from tests.support.require import require

SMALL = ("--cpu", "0.1", "--ram", "64MiB", "--disk", "100MiB")
SERVE = "sh -c 'echo served > /tmp/index.html; exec httpd -f -p 8000 -h /tmp'"
ENDS_MS = 90_000


@pytest.mark.timeout(420)
def test_selection_survives_updates_and_is_stopped_and_deleted(window: Visitor, tmp_path) -> None:
    require("docker")

    def submit(name: str, *options: str) -> None:
        window.site.cli("run", "-d", "--name", f"crop-{name}", *SMALL, *options, IMAGE, "sleep", "600")

    submit("prepare")
    submit("grid", "--after", "crop-prepare", "--grid", "RATE=0.1,0.01")
    submit("merge", "--after", "crop-grid")
    page = window.open("/deployments/?q=crop-")
    page.get_by_role("link", name="crop-merge", exact=True).click()
    expect(page.locator("#pipeline a")).to_contain_text(["Running", "Waiting", "Waiting"], timeout=ENDS_MS)
    check_page_in_chosen_windows(window, "chain")

    page = window.open("/deployments/?q=crop-")
    page.get_by_label("Select crop-prepare").check()
    page.get_by_label("Name or id").focus()
    web = {"image": IMAGE, "command": SERVE, "expose": ["8000"], "cpus": 0.1, "mem_limit": "64m"}
    (tmp_path / "compose.yaml").write_text(json.dumps({"name": "crop-web", "services": {"web": web}}))
    window.site.cli("compose", "-f", str(tmp_path / "compose.yaml"), "up", "-d")
    with page.expect_popup(timeout=ENDS_MS) as opened:
        page.get_by_role("link", name="Open crop-web").click(timeout=ENDS_MS)
    expect(opened.value.locator("body")).to_contain_text("served")
    opened.value.close()
    expect(page.get_by_label("Select crop-prepare")).to_be_checked()
    expect(page.locator("#selection-count")).to_have_text("1 selected")
    check_page_in_chosen_windows(window, "list")

    # A row's own button leaves the selection out.
    page.get_by_role("button", name="Stop crop-web").click()
    expect(page.locator("#targets strong")).to_have_text(["crop-web"])
    page.get_by_role("link", name="Keep it").click()
    for name in ("prepare", "merge"):
        page.get_by_label(f"Select crop-{name}").check()
    page.locator("#selection").get_by_role("button", name="Stop").click()
    expect(page.locator("#affected")).to_contain_text("crop-grid")
    check_page_in_chosen_windows(window, "confirm")
    page.get_by_role("button", name="Stop them").click()
    expect(page.get_by_text("Stopping: crop-merge, crop-prepare.")).to_be_visible()
    page.get_by_role("link", name="crop-grid", exact=True).click()
    expect(page.locator("#pipeline a")).to_contain_text(["Stopped", "Failed"], timeout=ENDS_MS)
    check_page_in_chosen_windows(window, "grid")
    page.get_by_role("button", name="Run again").click()
    page.get_by_role("button", name="Run all tasks").click()
    expect(page.locator("#announcements")).to_contain_text("crop-prepare was stopped")

    page = window.open("/")
    expect(page.locator("#home-head")).to_contain_text("Failed")
    check_page_in_chosen_windows(window, "home")
    page.get_by_role("button", name="Stop crop-web").click()
    page.get_by_role("button", name="Stop it").click()
    expect(page.get_by_role("row").filter(has_text="crop-web")).to_contain_text("Stopped", timeout=ENDS_MS)
    page = window.open("/deployments/?q=crop-")
    page.get_by_label("Select all on this page").check()
    page.locator("#selection").get_by_role("button", name="Delete").click()
    expect(page.locator("#targets li")).to_have_count(4)
    page.get_by_role("button", name="Delete them").click()
    expect(page.get_by_role("heading", name="Nothing matches")).to_be_visible()
