"""The browsable API in a browser: its forms work under the site's policy, and its reference is grouped by topic."""

from playwright.sync_api import Page, expect

from tests.e2e.browser import Visitor
from tests.support.live.page_checks import check_page_in_chosen_windows

VALUE = "s3cr3t-of-the-api"


def send(page: Page, title: str, **members: str) -> None:
    """Fill in the form of a verb and send it."""
    form = page.get_by_role("form", name=title, include_hidden=True)
    if not form.is_visible():
        page.locator("summary", has_text=title).click()
    for name, value in members.items():
        form.locator(f"[name={name}]").fill(value)
    form.get_by_role("button", name=title).click()


def test_a_secret_is_created_found_and_deleted_with_the_forms(window: Visitor) -> None:
    page = window.open("/")
    page.get_by_text("Account of").locator("..").click()
    page.get_by_role("link", name="REST API").click()
    check_page_in_chosen_windows(window, "api-root")
    page.get_by_role("link", name="secrets", exact=True).click()
    answer = page.locator("#answer")
    send(page, "Create", name="no name", secret=VALUE)
    expect(answer).to_contain_text("urn:dms:problem:invalid_request")
    send(page, "Create", name="FROM_THE_API")
    expect(answer).to_contain_text("201 Created")
    assert VALUE not in page.content()
    send(page, "Filter", search="FROM_THE")
    page.wait_for_url("**/secrets/?search=FROM_THE")
    check_page_in_chosen_windows(window, "api-list")
    page.get_by_role("link", name="FROM_THE_API").click()
    page.get_by_role("button", name="OPTIONS").click()
    expect(answer).to_contain_text('"PUT"')
    send(page, "Delete")
    expect(answer).to_contain_text("204 No Content")
    assert "FROM_THE_API" not in window.site.cli("secrets", "list").stdout
    # The browser reports the status of the refusal.
    assert [one for one in window.complaints if "422" not in one] == []
    window.complaints.clear()


def test_a_behavior_is_invoked_with_its_form(window: Visitor) -> None:
    page = window.open("/api/v1/dms/node/deployment/list")
    send(page, "Invoke", Status="Running")
    expect(page.get_by_role("alert")).to_contain_text("Status must be JSON")
    send(page, "Invoke", Status='["Running"]', Limit="5")
    expect(page.locator("#answer")).to_contain_text('"Total": 0')
    check_page_in_chosen_windows(window, "api-behavior")
    assert [one for one in window.complaints if "405" not in one] == []
    window.complaints.clear()


def test_api_reference_has_topics_that_fit_a_phone_and_sends_requests_with_the_session(
    window: Visitor,
) -> None:
    page = window.open("/api/v1/")
    page.get_by_role("main").get_by_role("link", name="API reference").click()
    page.wait_for_url("**/api/docs/")
    page.set_viewport_size({"width": 390, "height": 800})
    descriptions = page.locator(".opblock-tag > small")
    expect(descriptions.first).to_be_visible()
    assert min(descriptions.evaluate_all("all => all.map(one => one.offsetWidth)")) > 250

    page.set_viewport_size({"width": 1440, "height": 900})
    page.get_by_role("link", name="Your access").click()
    page.get_by_text("List the caller's valid API tokens").click()
    # The example has members of a schema to which the answer's schema only refers.
    expect(page.locator(".responses-table").first).to_contain_text('"ExpiresAt"')
    page.get_by_role("button", name="Try it out").click()
    page.get_by_role("button", name="Execute").click()
    expect(page.locator(".live-responses-table")).to_contain_text('"Tokens"')
