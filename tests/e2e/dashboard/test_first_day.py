"""The first day of a lab in the browser, in order: the setup, a colleague, and the machine of a friend."""

import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.e2e.browser import Visitor, log_in, open_window, unfold_form
from tests.support.live.operations import make_ensemble, remove_all_work
from tests.support.live.timers import QUICK_TIMERS
from tests.support.oidc_process import run_oidc_provider
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site, running_site

SERVICE = make_ensemble("trap exit TERM; sleep 600 & wait") | {"metadata": {"name": "spectra"}}
DRAWN_SITES = "() => document.getElementById('topology')._cyreg?.cy.nodes().length === 2"


@pytest.fixture(scope="module")
def sites() -> Iterator[tuple[Site, Site]]:
    """A new lab whose people may log in through a provider, and the new site of a friend."""
    require("docker")
    with ExitStack() as stack:
        provider = stack.enter_context(run_oidc_provider())
        lab, home = (
            stack.enter_context(running_site(settings, start=False, migrated=True))
            for settings in (QUICK_TIMERS | provider.environment, QUICK_TIMERS)
        )
        with ThreadPoolExecutor(2) as pool:
            lab.first_output, _ = pool.map(lambda site: site.up().stdout, (lab, home))
        yield lab, home
        remove_all_work(lab)


@pytest.fixture(scope="module")
def admin(sites: tuple[Site, Site], browser: Browser) -> Iterator[Visitor]:
    """The window of the lab's administrator, who logs in during the first test."""
    with open_window(browser, sites[0]) as window:
        yield window


@pytest.fixture(scope="module")
def owner(sites: tuple[Site, Site], browser: Browser) -> Iterator[Visitor]:
    """The window of the friend."""
    with open_window(browser, sites[1]) as window:
        log_in(window)
        yield window
        assert window.complaints == []


def submit_address(page: Page, address: str, answer: str) -> None:
    page.get_by_label("Address under which others reach it").fill(address)
    page.get_by_role("button", name=re.compile("^(Set up|Save)$")).click()
    expect(page.locator("#answer")).to_contain_text(answer)
    expect(page.locator("#answer")).to_be_in_viewport(ratio=1)


def submit_form(page: Page) -> None:
    page.get_by_role("main").locator("form button.btn-primary").first.click()


def log_in_at_provider(page: Page, subject: str) -> None:
    page.get_by_role("button", name="Continue with Acme").click()
    page.locator("input[name=sub]").fill(subject)
    page.get_by_role("button", name="Authorize", exact=True).click()


def test_administrator_logs_in_and_sets_the_site_up(admin: Visitor) -> None:
    site, page = admin.site, admin.open("/")
    wait_for(lambda: site.read("/nodes/")["items"][0]["last_seen_at"], what="the first look at the machine")
    assert admin.violations() == []
    password = re.search(r"password: (\S+)", site.first_output)
    assert password
    page.get_by_label("Name", exact=True).fill("admin")
    page.get_by_label("Password", exact=True).fill(password[1])
    page.get_by_role("button", name="Log in", exact=True).click()
    page.get_by_role("link", name="Set up this site").click()
    page.get_by_label("Name of the site").fill("physics-lab")
    for label, amount in (("CPU", "1"), ("Memory", "1"), ("Disk", "10")):
        page.get_by_label(label, exact=True).fill(amount)
    submit_address(page, f"http://127.0.0.1:{find_free_port()}", "cannot reach")
    submit_address(page, site.url, "This site answers")
    expect(page).to_have_title(re.compile("physics-lab"))
    expect(page.get_by_role("heading", name="physics-lab is ready")).to_be_in_viewport()


def test_invited_colleague_signs_up_through_the_provider(admin: Visitor, browser: Browser) -> None:
    inviting = admin.page
    inviting.get_by_role("link", name="Invite people").click()
    inviting.get_by_role("button", name="Create a link").click()
    expect(inviting.locator("#only-here")).to_contain_text("points to 127.0.0.1")

    with open_window(browser, admin.site) as colleague:
        page = colleague.open("/login/")
        log_in_at_provider(page, "paula")
        expect(page.get_by_role("heading", name="No account here yet")).to_be_visible()
        page.goto(inviting.locator("#invitation-link").inner_text())
        log_in_at_provider(page, "paula")
        expect(page.get_by_role("link", name="New deployment").first).to_be_visible()


def test_friend_offers_a_machine_and_pools_it(owner: Visitor, admin: Visitor) -> None:
    page = owner.open("/lending/")
    page.get_by_role("link", name="Offer this machine").click()
    for name, amount in (("cpu", "1"), ("ram", "4"), ("disk", "10")):
        page.locator(f"input[name={name}]").fill(amount)
    submit_form(page)
    owner.open("/lending/").get_by_role("link", name="Price and hours").click()
    page.locator("input[name=price]").fill("2 EUR per core")
    submit_form(page)

    inviting = admin.open("/peers/")
    unfold_form(inviting, "Invite a site")
    inviting.get_by_role("radio", name="Off").check()  # this test has no namespace for an endpoint
    inviting.get_by_role("button", name="Create a link").click()
    link = inviting.locator("#invitation-link").inner_text()
    owner.open("/lending/").get_by_role("link", name="Invite or join a site").click()
    unfold_form(page, "Join a site")
    page.get_by_label("Invitation link").fill(link)
    page.get_by_role("button", name="Show the invitation").click()
    page.get_by_role("button", name="Join", exact=True).click()
    expect(page.locator("#nodes")).to_contain_text("physics-lab Lends to you")


def test_administrator_agrees_to_the_price_and_the_friend_sees_the_work(
    owner: Visitor, admin: Visitor
) -> None:
    page = owner.open("/lending/")
    expect(page.locator("#lent-work")).to_contain_text("Nothing runs here for guests")
    # The invitation has accepted the other site. Without that, the form asks.
    places = admin.open("/account/machines/")
    places.get_by_role("button", name="Take back").click()
    expect(places.locator("#accepted")).to_contain_text("None yet")
    # With an offer of its own, the lab would run the work itself.
    admin.site.cli("offboard", "--yes")

    form = admin.open("/deployments/new/?mode=text")
    form.fill("#source", json.dumps(SERVICE))
    question = form.locator("[data-consent]")
    expect(question).to_contain_text("0.10 EUR an hour")
    expect(question).to_contain_text("can read the files and secrets of this work")
    expect(question).to_be_in_viewport()
    question.get_by_role("checkbox").check()
    form.get_by_role("button", name="Deploy", exact=True).click()
    expect(form.locator("#deployment-head .page-title")).to_contain_text("Running")
    expect(page.locator("#lent-work tr", has_text="spectra")).to_contain_text("Running")
    expect(page.locator("#lending")).to_contain_text("0.05 of 1 lent")


def test_other_site_is_drawn_tested_blocked_and_unblocked(owner: Visitor, admin: Visitor) -> None:
    page = admin.open("/peers/topology/")
    page.wait_for_function(DRAWN_SITES)
    admin.open("/peers/")
    expect(page.locator("#peers")).to_contain_text(owner.site.url)
    page.locator("#peers a.name").click()
    page.get_by_role("button", name="Test the connection").click()
    expect(page.get_by_text("It answered within")).to_be_visible()

    remove_all_work(admin.site)
    page.get_by_role("button", name="Block", exact=True).click()
    page.get_by_label("Reason, which the other site sees").fill("it floods us")
    page.locator("#block-dialog").get_by_role("button", name="Block").click()
    expect(page.locator("#peer-head")).to_contain_text("it floods us")
    hello = ("actor", "cmd", "/public/hello", "--dest", admin.site.document["did"])
    assert "it floods us" in owner.site.cli(*hello, check=False).stderr
    page.get_by_role("button", name="Unblock").click()
    expect(page.get_by_text("The site is unblocked.")).to_be_visible()
    owner.site.cli(*hello)
    assert admin.complaints == []
