"""A deployment is changed, paused, promoted, broken and rolled back in a browser, without a reload."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.e2e.browser import Visitor
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

COMPOSE = """
name: pages
x-small: &small {image: "dms.local/base:1", init: true, cpus: 0.05, mem_limit: 32m}
services:
  db:
    <<: *small
    command: [sleep, "1000"]
    volumes: ["data:/data"]
  web:
    <<: *small
    scale: 2
    environment: {GREETING: one}
    command: [sh, -c, 'echo "<b>$$GREETING</b>"; [ $$GREETING != crash ] && exec sleep 1000']
    depends_on: [db]
volumes: {data: }
"""
SLOW_MS = 180_000
Look = Callable[[str], None]


@pytest.fixture(scope="module")
def path(site: Site) -> str:
    require("docker")
    return f"/deployments/{site.json('deploy', '-f', '-', '--wait', stdin=COMPOSE, timeout_s=300)['id']}/"


@pytest.fixture
def look(window: Visitor) -> Look:
    """Checks the page in a wide and a narrow window. DMS_PICTURES names a folder for pictures of it."""

    def at(name: str) -> None:
        for width in (390, 1440):
            window.page.set_viewport_size({"width": width, "height": 900})
            # Charts follow the window a moment later.
            wait_for(lambda: window.overflow() <= 0, what=f"{name} to fit into {width} pixels")
            if folder := os.environ.get("DMS_PICTURES"):
                window.page.screenshot(path=Path(folder) / f"{name}-{width}.png", full_page=True)
        assert window.violations() == []

    return at


def review(window: Visitor, path: str, variables: str) -> Page:
    page = window.open(path)
    page.get_by_role("link", name="Change", exact=True).click()
    page.locator("#service-web").get_by_label("Variables").fill(variables)
    page.get_by_role("button", name="Review").click()
    return page


def test_first_version_has_no_rollback_and_review_shows_no_changes(
    window: Visitor, path: str, look: Look
) -> None:
    page = window.open(f"{path}versions/")
    expect(page.locator("#history")).to_contain_text("This is the first version.")
    look("versions-first")
    page.get_by_role("link", name="Change", exact=True).click()
    expect(page.locator("#verdict")).to_have_text("valid")
    look("change")
    page.get_by_role("button", name="Review").click()
    expect(page.locator("#review-title")).to_have_text("Nothing differs from version 1")


def test_single_machine_site_shows_that_there_is_nowhere_to_move(
    window: Visitor, path: str, look: Look
) -> None:
    window.open(f"{path}settings/").get_by_role("link", name="Move").click()
    expect(window.page.locator("#move-form")).to_contain_text("This site has one machine")
    look("move-nowhere")


def test_a_change_pauses_after_its_canary_until_it_is_promoted(
    window: Visitor, path: str, look: Look
) -> None:
    page = review(window, path, "GREETING=two")
    expect(page.locator("#fate-web-1")).to_contain_text("Variable GREETING one → two")
    expect(page.locator("#fate-db")).to_contain_text("Stays")
    page.get_by_label("Note for the history").fill("Say <i>two</i>")
    page.get_by_role("button", name="Keep editing").click()
    page.locator("#service-db").get_by_label("Memory").fill("48 MiB")
    page.get_by_role("button", name="Review").click()
    expect(page.locator("#fate-db")).to_contain_text("only one instance may write to its volume")
    page.get_by_label("Pause after the first replica").check()
    look("review")
    page.get_by_role("button", name="Apply version 2").click()
    update = page.locator("#update")
    expect(update).to_contain_text("Say <i>two</i>")
    look("update")
    expect(update.get_by_role("button", name="Promote")).to_be_visible(timeout=SLOW_MS)
    look("update-paused")
    update.get_by_role("button", name="Promote").click()
    expect(update).to_have_count(0, timeout=SLOW_MS)
    expect(page.locator("#service-web #allocation-node1\\.web-2")).to_contain_text("v2")


def test_a_failed_version_shows_its_last_lines(window: Visitor, path: str, look: Look) -> None:
    page = review(window, path, "GREETING=crash")
    page.get_by_role("button", name="Apply version 3").click()
    expect(page.locator("#update")).to_contain_text(
        "Version 3 failed, and version 2 is back", timeout=SLOW_MS
    )
    expect(page.locator(".last-lines")).to_contain_text("<b>crash</b>")
    look("update-failed")


def test_a_rollback_makes_a_version_and_a_draft_survives_it(window: Visitor, path: str, look: Look) -> None:
    draft = window.open(f"{path}change/")
    draft.locator("#service-db").get_by_label("Cores").fill("0.1")
    window.page = page = window.context.new_page()
    window.open(f"{path}versions/")
    look("versions")
    page.get_by_role("link", name="Roll back to version 1").click()
    expect(page.locator("#review-form")).to_contain_text("does not undo what was written to volumes")
    look("rollback")
    page.get_by_role("button", name="Roll back to version 1").click()
    expect(page.locator("#update")).to_contain_text("Update from version 2 to 4")
    window.page = draft
    draft.get_by_role("button", name="Review").click()
    expect(draft.locator("#overtaken")).to_contain_text("has applied version 4")
    expect(draft.locator("#fate-db")).to_contain_text("0.1")
    look("review-overtaken")
