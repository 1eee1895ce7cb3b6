"""The day of somebody who owns a second machine: they pool it with a lab, see what runs on it, and pause that."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from playwright.sync_api import Page, expect

from tests.e2e.browser import Visitor, log_in, open_window, run_chromium, unfold_form
from tests.support.engine import connect_to_engine
from tests.support.live.operations import deploy, make_ensemble, shut_down, wait_for_status
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(400)
SERVICE = make_ensemble("trap exit TERM; sleep 600 & wait") | {"metadata": {"name": "spectra"}}


@pytest.fixture
def sites() -> Iterator[tuple[Site, Site]]:
    """A lab without a machine to offer, and the site of the owner."""
    connect_to_engine().close()
    with ExitStack() as stack:
        lab, home = (stack.enter_context(running_site(start=False, migrated=True)) for _ in range(2))
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda site: site.up(), (lab, home)))
        yield lab, home


def clean(window: Visitor) -> None:
    assert window.violations() == []
    assert window.overflow() <= 0


def submit(page: Page) -> None:
    page.get_by_role("main").locator("form button.btn-primary").first.click()


def offer_and_pool(owner: Visitor, admin: Visitor) -> None:
    page = owner.open("/lending/")
    page.get_by_role("link", name="Offer this machine").click()
    for name, amount in (("cpu", "1"), ("ram", "4"), ("disk", "10")):
        page.locator(f"input[name={name}]").fill(amount)
    submit(page)
    owner.open("/lending/").get_by_role("link", name="Price and hours").click()
    page.locator("input[name=price]").fill("2 EUR per core")
    submit(page)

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
    expect(page.locator("#nodes")).to_contain_text("Lends you nothing at present")


def test_owner_pools_a_machine_sees_its_work_and_pauses_lending(sites: tuple[Site, Site]) -> None:
    lab, home = sites
    with run_chromium() as browser, open_window(browser, home) as owner, open_window(browser, lab) as admin:
        log_in(owner)
        log_in(admin)
        offer_and_pool(owner, admin)
        page = owner.open("/lending/")
        expect(page.locator("#lending-head .page-title")).to_contain_text("Lending")
        expect(page.locator("#lent-work")).to_contain_text("Nothing runs here for other sites")

        # The invitation has accepted the other site. Without that, the form asks.
        places = admin.open("/account/machines/")
        places.get_by_role("button", name="Take back").click()
        expect(places.locator("#accepted")).to_contain_text("None yet")
        form = admin.open("/deployments/new/?mode=text")
        form.fill("#source", json.dumps(SERVICE))
        question = form.locator("[data-consent]")
        expect(question).to_contain_text("0.10 EUR an hour")
        expect(question).to_contain_text("can read the files and secrets of this work")
        expect(question).to_be_in_viewport()
        clean(admin)
        question.get_by_role("checkbox").check()
        form.get_by_role("button", name="Deploy", exact=True).click()
        expect(form.locator("#deployment-head .page-title")).to_contain_text("Running")

        row = page.locator("#lent-work tr", has_text="spectra")
        expect(row).to_contain_text("Running")
        expect(row).to_be_in_viewport()
        expect(page.locator("#lending")).to_contain_text("0.05 of 1 lent")
        clean(owner)
        page.get_by_role("button", name="Pause lending").click()
        expect(page.locator("#lending-paused")).to_be_in_viewport()
        expect(row).to_contain_text("Running")
        clean(owner)

        refused = wait_for_status(lab, deploy(lab, SERVICE, Name="second"), "Failed")
        assert "lending" in {one["check"] for one in refused["Reasons"]}
        own = deploy(home, SERVICE, Name="own")
        wait_for_status(home, own, "Running")
        shut_down(home, own)

        row.get_by_role("button", name="Stop").click()
        expect(row).to_have_count(0)
        page.get_by_role("button", name="Resume lending").click()
        expect(page.locator("#lending-head .page-title")).to_contain_text("Lending")
        assert owner.complaints == []
