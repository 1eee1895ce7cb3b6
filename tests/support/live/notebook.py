"""Sign up and open a notebook in the browser."""

from playwright.sync_api import Page

from tests.e2e.browser import Visitor


def sign_up(window: Visitor, name: str, role: str) -> Page:
    """Accept an invitation as somebody who is new here."""
    window.page.goto(window.site.json("people", "invite", "--role", role)["link"])
    window.page.get_by_label("Name").fill(name)
    window.page.get_by_label("Password").fill("a notebook for everybody")
    window.page.get_by_role("button", name="Create my account").click()
    window.page.wait_for_selector(".avatar-button")
    return window.page


def open_notebook(window: Visitor, deployment: str) -> Page:
    """Open the notebook with its button."""
    page = window.open(f"/deployments/{deployment}/")
    with window.context.expect_page() as found:
        page.get_by_role("link", name="Open port 8888 of main").click()
    lab: Page = found.value
    lab.wait_for_url("**/lab*")
    return lab
