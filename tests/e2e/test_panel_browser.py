"""The main job in the admin panel alone: onboard a machine, deploy, see it run, stop it."""

import re

from playwright.sync_api import expect

from tests.e2e.browser import Visitor

SERVICE = """\
metadata: {name: from-the-panel}
allocations:
  ticker:
    type: service
    executor: process
    resources: {cpu: {cores: 0.25}, ram: {size: 64MiB}, disk: {size: 64MiB}}
    execution: {type: process, cmd: [sh, -c, "while true; do echo tick; sleep 0.5; done"]}
nodes:
  here: {allocations: [ticker]}
"""


def test_admin_panel_alone_can_onboard_deploy_and_stop(window: Visitor) -> None:
    page = window.open("/")
    page.get_by_role("link", name="Admin panel").click()
    page.wait_for_url("**/admin/")
    visited: list[str] = []
    page.on("framenavigated", lambda frame: visited.append(frame.url))
    page.get_by_role("button", name=re.compile("^Stop offering ")).click()
    page.get_by_role("dialog", name="Stop offering").get_by_role("button", name="Stop offering").click()
    expect(page.locator("#panel-nodes")).to_contain_text("nothing yet")

    page.get_by_role("link", name=re.compile("^Offer ")).click()
    for label, amount in (("CPU", "1"), ("Memory", "4"), ("Disk", "10")):
        page.get_by_label(label, exact=True).fill(amount)
    page.get_by_role("button", name="Offer this machine").click()
    expect(page.locator("#panel-nodes")).to_contain_text("1 core · 4 GiB")

    page.get_by_role("link", name="Deploy", exact=True).click()
    page.get_by_role("button", name="Edit as text").click()
    page.locator("#source").fill(SERVICE)
    expect(page.locator("#verdict")).to_have_text("valid")
    page.get_by_role("button", name="Deploy", exact=True).click()
    expect(page.locator("#panel-state")).to_contain_text("Running")
    expect(page.locator("#log-text")).to_contain_text("tick")

    page.get_by_role("button", name="Stop").click()
    page.get_by_role("dialog", name="Stop admin/from-the-panel?").get_by_role("button", name="Stop").click()
    expect(page.get_by_role("button", name="Start again")).to_be_visible()
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("dialog", name="Delete admin/from-the-panel?").get_by_role(
        "button", name="Delete"
    ).click()
    expect(page.get_by_role("status").first).to_contain_text("from-the-panel is deleted")
    assert visited
    assert [url for url in visited if "/admin/" not in url] == []


def test_quotas_and_rights_are_set_in_the_panel(window: Visitor) -> None:
    page = window.open("/admin/")
    page.get_by_role("link", name=re.compile("^Quotas")).click()
    page.get_by_text("Change limits").click()
    page.get_by_role("textbox", name="GPUs").fill("2")
    page.locator(".card-form").get_by_role("button", name="Set").click()
    expect(page.get_by_role("row", name=re.compile("^everybody"))).to_contain_text("2 GPUs")
    page.get_by_text("Change limits").click()
    page.get_by_role("textbox", name="GPUs").fill("unlimited")
    page.locator(".card-form").get_by_role("button", name="Set").click()
    expect(page.get_by_role("row", name=re.compile("^everybody"))).not_to_contain_text("2 GPUs")

    window.open("/admin/").get_by_role("link", name=re.compile("^Rights")).click()
    page.get_by_label("To", exact=True).fill("admin")
    page.get_by_label("Capabilities, one a line").fill("/dms/node/drain")
    page.get_by_role("button", name="Grant", exact=True).click()
    expect(page.get_by_text("Granted to admin.")).to_be_visible()

    window.open("/admin/capabilities/token/").locator(".action-select").first.check()
    page.get_by_role("button", name="Revoke").click()
    page.get_by_role("dialog").get_by_role("button", name="Revoke").click()
    expect(page.get_by_role("status").first).to_contain_text("is revoked")


def test_list_marks_its_current_page(window: Visitor) -> None:
    for _ in range(13):  # a page has 25 rows, and each call is audited
        window.site.ask("/dms/role/set", Name="reader", Capabilities=["/dms/deployment"])
        window.site.ask("/dms/role/remove", Name="reader")
    pages = window.open("/admin/capabilities/auditentry/?p=2").get_by_role(
        "navigation", name="Pages", exact=True
    )
    expect(pages.get_by_text("2", exact=True)).to_have_css("font-weight", "700")
    expect(pages.get_by_text("1", exact=True)).not_to_have_css("font-weight", "700")
