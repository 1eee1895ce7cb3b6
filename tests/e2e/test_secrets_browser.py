"""The page of secrets: it takes values and shows names, owners and users, on wide and narrow windows."""

from playwright.sync_api import expect

from tests.e2e.browser import Visitor
from tests.support.live.operations import IMAGE
from tests.support.live.page_checks import check_page_in_chosen_windows
from tests.support.require import require

VALUE = "s3cr3t-of-the-browser"


def test_a_secret_is_set_used_and_deleted_on_the_page(window: Visitor) -> None:
    require("docker")
    for left in window.site.json("secrets", "list")["Secrets"]:  # by other tests of this site
        window.site.cli("secrets", "delete", left["Name"], "--force")
    page = window.open("/")
    page.get_by_role("link", name="Secrets", exact=True).click()
    expect(page.get_by_role("heading", name="No secrets yet")).to_be_visible()
    check_page_in_chosen_windows(window, "secrets-empty")
    page.get_by_label("Name", exact=True).fill("API KEY")
    page.get_by_label("Value", exact=True).fill(VALUE)
    page.get_by_role("button", name="Store").click()
    expect(page.get_by_role("alert")).to_contain_text("no name of a secret")
    assert VALUE not in page.content()
    page.get_by_label("Name", exact=True).fill("API_KEY")
    page.get_by_label("Value", exact=True).fill(VALUE)
    page.get_by_role("button", name="Store").click()
    row = page.get_by_role("row").filter(has_text="API_KEY")
    expect(row).to_contain_text("you")

    command = ("sh", "-c", "echo $KEY; sleep 600")
    run = ("run", "--detach", "--name", "tool", "-e", "KEY=${secret:API_KEY}", IMAGE, "--", *command)
    key = window.site.cli(*run).stdout.strip()
    page = window.open(f"/deployments/{key}/")
    expect(page.locator("#log-text")).to_contain_text("***")
    assert VALUE not in page.content()
    page = window.open("/secrets/")
    expect(row.get_by_role("link", name="tool")).to_be_visible()
    check_page_in_chosen_windows(window, "secrets")
    page.get_by_label("Name", exact=True).fill("API_KEY")
    page.get_by_label("Value", exact=True).fill("another-value")
    page.get_by_label("Restart what uses it").check()
    page.get_by_role("button", name="Store").click()
    expect(page.get_by_text("Restarting with the new value: tool")).to_be_visible()
    row.get_by_role("button", name="Delete").click()
    expect(page.get_by_role("dialog")).to_contain_text("It is used by tool.")
    check_page_in_chosen_windows(window, "secrets-delete")
    page.get_by_role("button", name="Delete it").click()
    expect(page.get_by_text("API_KEY is deleted")).to_be_visible()
    expect(row).to_have_count(0)
    # The editor says what is missing before anybody deploys.
    page = window.open("/deployments/new/?mode=text")
    page.locator("#source").fill(window.site.json("show", key)["source"])
    expect(page.locator("#problems").get_by_text("there is no secret 'API_KEY'")).to_be_visible()
    window.complaints[:] = [one for one in window.complaints if "422" not in one]
