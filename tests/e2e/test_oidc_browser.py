"""Logging in through a provider that is a process of its own, in a real browser: refused, invited, connected, down."""

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from capabilities.rules.hosts import replace_dashboard_host
from tests.e2e.browser import Visitor, log_in, open_window
from tests.support.oidc_process import RunningProvider, run_oidc_provider
from tests.support.site import Site, running_site

PHONE = 390
# Pages that refuse are errors in the console, too.
REFUSALS = ("403", "503")


@pytest.fixture(scope="module")
def provider() -> Iterator[RunningProvider]:
    with run_oidc_provider() as running:
        yield running


@pytest.fixture(scope="module")
def site(provider: RunningProvider) -> Iterator[Site]:
    """A site that lets this provider vouch for people."""
    with running_site(provider.environment) as running:
        yield running


@pytest.fixture
def phone(site: Site, browser: Browser) -> Iterator[Visitor]:
    """A window as narrow as a phone's."""
    with open_window(browser, site, width=PHONE) as window:
        # The provider's own pages wait for a style sheet from the internet, and complain when it fails.
        window.context.route(re.compile("^https://"), lambda route: route.abort())
        yield window
        ours = [text for text in window.complaints if replace_dashboard_host(text).startswith(site.url)]
        assert [text for text in ours if not any(code in text for code in REFUSALS)] == []


def vouch(page: Page, sub: str, *, deny: bool = False) -> None:
    """Log in at the provider."""
    expect(page.get_by_role("heading", name="Authorize Client")).to_be_visible()
    if deny:
        page.get_by_role("button", name="Deny").click()
    else:
        page.locator("input[name=sub]").fill(sub)
        page.get_by_role("button", name="Authorize", exact=True).click()


def fine(window: Visitor) -> None:
    assert window.violations() == []
    assert window.overflow() <= 0


def log_out(window: Visitor) -> None:
    window.page.locator(".avatar-button").click()
    window.page.get_by_role("button", name="Log out").click()
    window.page.get_by_role("button", name="Continue with Acme").wait_for()


def test_people_log_in_through_an_oidc_provider(
    site: Site, phone: Visitor, provider: RunningProvider
) -> None:
    page = phone.open("/login/")
    fine(phone)
    page.get_by_role("button", name="Continue with Acme").click()
    vouch(page, "", deny=True)
    expect(page.get_by_text("The login through Acme was cancelled.")).to_be_visible()
    fine(phone)

    # Known there, unknown here.
    page.get_by_role("link", name="Back to the login").click()
    page.get_by_role("button", name="Continue with Acme").click()
    vouch(page, "paula")
    expect(page.get_by_role("heading", name="No account here yet")).to_be_visible()
    fine(phone)

    # With an invitation: an account; and from then on without.
    page.goto(site.json("people", "invite", "--role", "viewer")["link"])
    page.get_by_role("button", name="Continue with Acme").click()
    vouch(page, "paula")
    page.wait_for_selector(".avatar-button")
    assert sorted(row["role"] for row in site.json("people", "list")["items"]) == ["admin", "viewer"]
    log_out(phone)
    page.get_by_role("button", name="Continue with Acme").click()
    vouch(page, "paula")
    page.wait_for_selector(".avatar-button")


def test_existing_account_links_to_the_provider_and_an_outage_is_reported(
    site: Site, phone: Visitor, provider: RunningProvider
) -> None:
    log_in(phone)
    page = phone.open("/account/connections/")
    expect(page.get_by_text("No provider is connected yet.")).to_be_visible()
    fine(phone)
    page.get_by_role("button", name="Connect Acme").click()
    vouch(page, "the admin")
    expect(page.get_by_role("button", name="Disconnect Acme")).to_be_visible()
    fine(phone)
    log_out(phone)
    page.get_by_role("button", name="Continue with Acme").click()
    vouch(page, "the admin")
    page.wait_for_selector(".avatar-button")
    log_out(phone)

    provider.stop()
    page.get_by_role("button", name="Continue with Acme").click()
    expect(page.get_by_text("Acme cannot be reached.")).to_be_visible()
    fine(phone)
