"""Two people pool their homes with the two dialogs of the dashboard, and change none of their defaults."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from playwright.sync_api import Page, expect

from tests.e2e.browser import log_in, open_window, run_chromium, unfold_form
from tests.support.connections import wait_for_connection
from tests.support.testbed import BedSite, create_testbed


@contextmanager
def open_sites_page(site: BedSite) -> Iterator[Page]:
    """Start a browser on the site's machine."""
    with site.inside.entered(), run_chromium() as browser, open_window(browser, site) as window:
        log_in(window)
        yield window.open("/peers/")
        assert window.violations() == []
        assert window.complaints == []


@pytest.mark.timeout(300)
def test_dialogs_pool_two_homes_and_show_the_path() -> None:
    with create_testbed("--homes", "symmetric,symmetric", "--no-docker") as bed:
        inviter, joiner = bed.sites
        with open_sites_page(inviter) as page:
            unfold_form(page, "Invite a site")
            page.locator("#invite").get_by_role("button").last.click()
            link = page.locator("#invitation-link").inner_text()
        with open_sites_page(joiner) as page:
            page.get_by_label("Invitation link").fill(link)
            page.get_by_role("button", name="Show the invitation").click()
            page.get_by_role("button", name="Join", exact=True).click()
            expect(page.get_by_text(f"Joined {inviter.name}")).to_be_visible()
            wait_for_connection(inviter, joiner, "relayed")

            page.goto(f"{joiner.url}/peers/")
            expect(page.locator("[data-label=Connection]")).to_have_text("iroh, relayed")
