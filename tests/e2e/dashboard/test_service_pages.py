"""Services in the browser: the terminal, charts, the list, changes, the catalogue and the admin panel."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.e2e.browser import Visitor, open_tab, wait_for_deployment_page
from tests.support.catalogue import FILES, NOTES, NOTES_FILE, commit
from tests.support.git_server import serve_repositories
from tests.support.live.operations import deploy, make_ensemble, shut_down, wait_for_status
from tests.support.site import Site

TEXT = "window.dmsTerminal.text()"
COMPOSE = """
name: pages
x-small: &small {image: "dms.local/base:1", init: true, cpus: 0.05, mem_limit: 32m}
services:
  db:
    <<: *small
    command: [sleep, "1000"]
    volumes: ["data:/data"]
  web:
    <<: *small
    scale: 2
    environment: {GREETING: one}
    command: [sh, -c, 'echo "<b>$$GREETING</b>"; [ $$GREETING != crash ] && exec sleep 1000']
    depends_on: [db]
volumes: {data: }
"""
SLOW_MS = 180_000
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


@pytest.fixture(scope="module")
def deployment(site: Site) -> str:
    """A sandboxed service that waits."""
    tree = make_ensemble("trap exit TERM; sleep 600 & wait", executor="process")
    made = deploy(site, tree, Name="waits")
    wait_for_status(site, made, "Running")
    return made


def wait_for_text(page: Page, text: str) -> None:
    """Wait until the terminal shows `text`."""
    page.wait_for_function(f"text => {TEXT}.includes(text)", arg=text)


def test_terminal_of_a_running_allocation_opens_and_runs_commands(window: Visitor, deployment: str) -> None:
    page = window.open(f"/deployments/{deployment}/")
    open_tab(page, "Terminal")
    expect(page.locator("#terminal-state")).to_have_text("connected")
    page.keyboard.type("echo an''swer-$((6*7)) ; tty\n")
    wait_for_text(page, "answer-42")
    wait_for_text(page, "/dev/pts/")
    window.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.evaluate("text => navigator.clipboard.writeText(text)", "printf '%s|%s|\\n' 'ä漢字😀é' e''nd")
    page.get_by_role("button", name="Paste").click()
    wait_for_text(page, "e''nd")
    page.keyboard.press("Enter")
    wait_for_text(page, "ä漢字😀é|end|")
    # Colours come as classes, and as inline styles that the policy lets a script set.
    page.keyboard.type("printf '\\033[38;2;10;200;30mtrue''colour\\033[0m\\n'\n")
    wait_for_text(page, "truecolour")
    # A function: a mere expression is evaluated anew at each look, which the pages' policy forbids after the first.
    drawn = (
        "[...document.querySelectorAll('.xterm-rows span')].some(s => s.style.color === 'rgb(10, 200, 30)')"
    )
    page.wait_for_function(f"() => {drawn}")
    page.keyboard.type("exit 7\n")
    expect(page.locator("#terminal-state")).to_have_text("exit code 7")
    expect(page.get_by_role("button", name="New shell")).to_be_focused()


def test_charts_of_usage_change_live(window: Visitor, deployment: str) -> None:
    page = window.open(f"/deployments/{deployment}/usage/")
    page.evaluate("window.stayed = true")
    # Only what is in view is drawn anew.
    page.locator("#stats-charts").scroll_into_view_if_needed()
    expect(page.locator("#chart-cpu canvas")).to_be_visible()
    newest = page.locator("#stats-charts").get_attribute("data-newest")
    page.wait_for_function("at => document.getElementById('stats-charts').dataset.newest > at", arg=newest)
    expect(page.locator("#stats-now")).to_contain_text("of 64 MiB")
    assert page.evaluate("window.stayed") is True
    page.get_by_label("Time of the charts").select_option("day")
    expect(page.locator("#chart-memory")).to_have_attribute("aria-label", re.compile("last day"))


def test_selection_in_the_list_survives_updates_and_is_stopped_and_deleted(
    window: Visitor, deployment: str
) -> None:
    page = window.open("/deployments/?q=waits")
    expect(page.locator("html[data-live=on]")).to_be_attached()
    page.get_by_label("Select waits").check()
    page.get_by_label("Name or id").focus()
    deploy(window.site, make_ensemble("true", kind="task", executor="process"), Name="waits-not")
    expect(page.get_by_role("row").filter(has_text="waits-not")).to_contain_text("Finished")
    expect(page.get_by_label("Select waits", exact=True)).to_be_checked()
    expect(page.locator("#selection-count")).to_have_text("1 selected")

    page.locator("#selection").get_by_role("button", name="Stop").click()
    expect(page.locator("#targets strong")).to_have_text(["waits"])
    page.get_by_role("button", name="Stop it").click()
    expect(page.locator(f"#row-{deployment}")).to_contain_text("Stopped")
    page.get_by_label("Select all on this page").check()
    page.locator("#selection").get_by_role("button", name="Delete").click()
    expect(page.locator("#targets li")).to_have_count(2)
    page.get_by_role("button", name="Delete them").click()
    expect(page.get_by_role("heading", name="Nothing matches")).to_be_visible()


def test_change_is_reviewed_pauses_after_its_canary_and_is_promoted(window: Visitor) -> None:
    key = window.site.json("deploy", "-f", "-", "--wait", stdin=COMPOSE)["id"]
    page = window.open(f"/deployments/{key}/")
    page.get_by_role("link", name="Change", exact=True).click()
    page.locator("#service-web").get_by_label("Variables").fill("GREETING=two")
    page.get_by_role("button", name="Review").click()
    expect(page.locator("#fate-web-1")).to_contain_text("Variable GREETING one → two")
    expect(page.locator("#fate-db")).to_contain_text("Stays")
    page.get_by_label("Note for the history").fill("Say <i>two</i>")
    page.get_by_label("Pause after the first replica").check()
    page.get_by_role("button", name="Apply version 2").click()

    update = page.locator("#update")
    expect(update).to_contain_text("Say <i>two</i>")
    update.get_by_role("button", name="Promote").click(timeout=SLOW_MS)
    expect(page.locator("#service-web #allocation-node1\\.web-2")).to_contain_text("v2", timeout=SLOW_MS)

    shut_down(window.site, key)


def test_app_keeps_its_password_and_address_when_updated_to_a_newer_commit(
    window: Visitor, tmp_path: Path
) -> None:
    site = window.site
    commit(tmp_path / "apps", FILES)
    with serve_repositories(tmp_path) as server:
        page = window.open("/deployments/new/")
        page.locator("#more-templates > summary").click()
        page.get_by_role("link", name="All apps").click()
        page.get_by_label("Add templates from Git").fill(f"{server}/apps/.git")
        page.get_by_role("button", name="Add", exact=True).click()
        expect(page.locator("#apps img")).to_have_js_property("naturalWidth", 8)
        page.get_by_label("Name or purpose").fill("diary")
        page.keyboard.press("Enter")
        expect(page.locator("#apps > a")).to_have_count(1)
        page.locator("#apps > a").click()
        page.get_by_text("More options").click()
        page.get_by_label("GREETING").fill("ahoy")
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
    site.cli("delete", "notes", "--stop")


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
