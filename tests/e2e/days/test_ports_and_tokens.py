"""An administrator starts at the dashboard's sidebar, finds who holds a port, and revokes a token."""

import json
import re

from playwright.sync_api import Page, expect

from tests.e2e.browser import Visitor
from tests.support.envelopes import make_rest_client
from tests.support.live.operations import make_ensemble, wait_for_status
from tests.support.require import require

CAPABILITY = "/dms/backup/status"


def open_list(page: Page, title: str) -> None:
    page.get_by_role("navigation", name="Main", exact=True).get_by_role("link", name="Admin panel").click()
    tile = page.get_by_role("navigation", name="Main lists").get_by_role("link", name=title)
    expect(tile).to_be_in_viewport()
    tile.click()
    expect(page.get_by_role("heading", level=1)).to_have_text(title)


def search_list(page: Page, text: str) -> None:
    page.locator("#searchbar").fill(text)
    page.locator("#searchbar").press("Enter")
    page.wait_for_url(re.compile(r"\?q="))


def find_port_holder(admin: Visitor, port: int) -> None:
    page = admin.open("/")
    open_list(page, "Ports")
    search_list(page, str(port))
    row = page.get_by_role("row", name=f"{port} 8080/tcp wiki one port-holder")
    expect(row).to_contain_text("In use")
    assert admin.violations() == []
    row.get_by_role("link", name="one", exact=True).click()
    page.get_by_role("link", name="Logs", exact=True).click()
    expect(page.locator("#log-text")).to_contain_text("listening")


def grant_token(page: Page) -> None:
    open_list(page, "UCAN tokens")
    page.get_by_role("link", name="Grant", exact=True).click()
    page.get_by_label("To", exact=True).fill("port-holder")
    page.get_by_label("Capabilities, one a line").fill(CAPABILITY)
    page.get_by_role("button", name="Grant", exact=True).click()
    expect(page.get_by_text("Granted to port-holder.")).to_be_visible()


def revoke_token(admin: Visitor) -> None:
    page = admin.page
    open_list(page, "UCAN tokens")
    search_list(page, "port-holder")
    row = page.get_by_role("row").filter(has_text=CAPABILITY)
    row.get_by_role("checkbox").check()
    row.get_by_role("checkbox").press("Enter")  # must not skip the confirmation
    page.get_by_role("button", name="Revoke").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_role("listitem")).to_contain_text(f"of port-holder for {CAPABILITY}")
    assert admin.violations() == []
    dialog.get_by_role("button", name="Revoke").click()
    expect(row).to_contain_text("Revoked")


def test_administrator_finds_who_holds_a_port_and_revokes_a_token(window: Visitor) -> None:
    require("docker")
    site = window.site
    site.cli("people", "add", "port-holder")
    with make_rest_client(site, site.json("people", "token", "port-holder")["token"]) as holder:
        wiki = make_ensemble("echo listening; sleep 600", ports=[{"public": 0, "private": 8080}])
        wiki["metadata"] = {"name": "wiki"}
        submitted = holder.post("/dms/node/deployment/new", json={"Ensemble": json.dumps(wiki)})
        wait_for_status(site, submitted.json()["EnsembleID"], "Running")
        (reservation,) = holder.get("/ports/").json()["items"]
        find_port_holder(window, reservation["port"])

        grant_token(window.page)
        assert holder.post(CAPABILITY, json={}).status_code == 200
        revoke_token(window)
        assert holder.post(CAPABILITY, json={}).status_code == 403
        assert holder.post("/dms/node/deployment/list", json={}).status_code == 200
