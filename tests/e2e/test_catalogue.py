"""An app of a catalogue goes from the gallery to its web address, and through an update to a newer commit."""

from pathlib import Path

from playwright.sync_api import expect

from tests.e2e.browser import Visitor, wait_for_deployment_page
from tests.support.catalogue import FILES, NOTES, NOTES_FILE, commit
from tests.support.git_server import serve_repositories
from tests.support.live.operations import wait_for_status
from tests.support.require import require


def test_app_keeps_its_password_and_address_when_updated_to_a_newer_commit(
    window: Visitor, tmp_path: Path
) -> None:
    require("docker")
    site = window.site
    commit(tmp_path / "apps", FILES)
    with serve_repositories(tmp_path) as server:
        page = window.open("/deployments/new/")
        page.locator("#more-templates > summary").click()
        page.get_by_role("link", name="All apps").click()
        page.get_by_label("Add templates from Git").fill(f"{server}/apps/.git")
        page.get_by_role("button", name="Add", exact=True).click()
        expect(page.locator("#apps img")).to_have_js_property("naturalWidth", 8)
        assert window.violations() == []
        page.get_by_label("Name or purpose").fill("diary")
        page.keyboard.press("Enter")
        expect(page.locator("#apps > a")).to_have_count(1)
        page.locator("#apps > a").click()
        page.get_by_text("More options").click()
        page.get_by_label("GREETING").fill("ahoy")
        assert window.violations() == []
        url = page.locator("#summary dt:text-is('Address') + dd").inner_text()
        page.get_by_role("button", name="Deploy", exact=True).click()
        wait_for_status(site, wait_for_deployment_page(page), "Running")
        login = page.locator("#logins output")
        page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        page.get_by_role("button", name="Copy PASSWORD_ADMIN").click()
        expect(page.locator("#said")).to_have_text("Copied")
        copied = page.evaluate("navigator.clipboard.readText()")
        assert copied not in page.content()
        page.get_by_role("button", name="Show PASSWORD_ADMIN").click()
        expect(login).to_have_text(copied)
        assert window.violations() == []
        page.get_by_role("button", name="Hide PASSWORD_ADMIN").click()
        assert copied not in page.content()
        page.goto(url)
        expect(page.locator("body")).to_have_text(f"ahoy, first at {url}")

        commit(tmp_path / "apps", {NOTES_FILE: NOTES.replace(":-first", ":-second")})
        site.cli("template", "add", f"{server}/apps/.git")
    site.cli("template", "deploy", "notes", "--update", "--wait")
    site.cli("template", "remove", "apps")
    page.goto(f"{url}/?again")
    expect(page.locator("body")).to_have_text(f"ahoy, second at {url}")
    stored, given = site.cli(
        "exec", "notes", "--", "sh", "-c", "cat /data/password; echo $SERVICE_PASSWORD_ADMIN"
    ).stdout.split()
    assert stored == given == copied and len(given) == 32
