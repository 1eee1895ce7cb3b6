"""Services in the browser: the terminal, charts, the list, changes, secrets, the catalogue and the admin panel."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.e2e.browser import Visitor, open_tab, wait_for_deployment_page
from tests.support.catalogue import FILES, NOTES, NOTES_FILE, commit
from tests.support.git_server import serve_repositories
from tests.support.live.operations import IMAGE, deploy, make_ensemble, shut_down, wait_for_status
from tests.support.site import Site

SIZE = "window.dmsTerminal.size()"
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
VALUE = "s3cr3t-of-the-browser"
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


def open_terminal(window: Visitor, deployment: str) -> Page:
    page = window.open(f"/deployments/{deployment}/terminal/here.one/")
    expect(page.locator("#terminal-state")).to_have_text("connected")
    return page


def test_terminal_of_a_running_allocation_opens_and_runs_commands(window: Visitor, deployment: str) -> None:
    page = window.open(f"/deployments/{deployment}/")
    open_tab(page, "Terminal")
    expect(page.locator("#terminal-state")).to_have_text("connected")
    page.keyboard.type("echo an''swer-$((6*7)) ; tty\n")
    wait_for_text(page, "answer-42")
    wait_for_text(page, "/dev/pts/")
    assert window.violations() == []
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


def test_the_shell_follows_the_windows_size(window: Visitor, deployment: str) -> None:
    page = open_terminal(window, deployment)
    before = page.evaluate(SIZE)
    page.keyboard.type("stty size; echo fir''st\n")
    wait_for_text(page, "first")
    assert f"\n{before[0]} {before[1]}\n" in page.evaluate(TEXT)
    page.set_viewport_size({"width": 800, "height": 700})
    page.wait_for_function(f"before => {SIZE}[1] !== before", arg=before[1])
    after = page.evaluate(SIZE)
    wanted = f"{after[0]} {after[1]}"
    page.keyboard.type(f"until stty size | grep -x '{wanted}'; do sleep 0.1; done; echo sec''ond\n")
    wait_for_text(page, "second")


def test_terminal_does_not_trap_the_keyboard_and_ends_with_a_click(window: Visitor, deployment: str) -> None:
    page = open_terminal(window, deployment)
    page.keyboard.press("Tab")
    expect(page.locator(".xterm-helper-textarea")).to_be_focused()
    page.keyboard.press("Control+Shift+X")
    expect(page.get_by_role("button", name="End")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.locator("#terminal-state")).to_have_text("ended")
    page.get_by_role("button", name="New shell").click()
    expect(page.locator("#terminal-state")).to_have_text("connected")
    page.keyboard.type("echo ag''ain\n")
    wait_for_text(page, "again")


def test_output_flood_is_throttled_and_can_be_interrupted(window: Visitor, deployment: str) -> None:
    page = open_terminal(window, deployment)
    page.keyboard.type("yes flooding\n")
    wait_for_text(page, "flooding\nflooding")
    page.keyboard.press("Control+C")
    page.keyboard.type("echo o''ver\n")
    wait_for_text(page, "over")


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


def test_charts_are_drawn_when_responses_are_slow(window: Visitor, deployment: str) -> None:
    held = []

    def answer_one_request_late(route):
        held.append(route)
        if len(held) > 1:
            held.pop(0).continue_()

    window.page.route(re.compile(r"/stats/\?"), answer_one_request_late)
    page = window.open(f"/deployments/{deployment}/usage/")
    page.locator("#stats-charts").scroll_into_view_if_needed()
    expect(page.locator("#chart-memory canvas")).to_be_visible()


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
    assert window.violations() == []
    page.get_by_role("button", name="Apply version 2").click()

    update = page.locator("#update")
    expect(update).to_contain_text("Say <i>two</i>")
    update.get_by_role("button", name="Promote").click(timeout=SLOW_MS)
    expect(page.locator("#service-web #allocation-node1\\.web-2")).to_contain_text("v2", timeout=SLOW_MS)

    window.open(f"/deployments/{key}/versions/").get_by_role("link", name="Roll back to version 1").click()
    expect(page.locator("#review-form")).to_contain_text("does not undo what was written to volumes")
    page.get_by_role("button", name="Roll back to version 1").click()
    expect(update).to_contain_text("Update from version 2 to 3")
    shut_down(window.site, key)


def test_a_secret_is_set_used_and_deleted_on_the_page(window: Visitor) -> None:
    for left in window.site.json("secrets", "list")["Secrets"]:  # by other tests of this site
        window.site.cli("secrets", "delete", left["Name"], "--force")
    page = window.open("/")
    page.get_by_role("link", name="Secrets", exact=True).click()
    expect(page.get_by_role("heading", name="No secrets yet")).to_be_visible()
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

    command = ("sh", "-c", "trap exit TERM; echo $KEY; sleep 600 & wait")
    run = ("run", "--detach", "--name", "tool", "-e", "KEY=${secret:API_KEY}", IMAGE, "--", *command)
    key = window.site.cli(*run).stdout.strip()
    page = window.open(f"/deployments/{key}/")
    expect(page.locator("#log-text")).to_contain_text("***")
    assert VALUE not in page.content()
    page = window.open("/secrets/")
    expect(row.get_by_role("link", name="tool")).to_be_visible()
    page.get_by_label("Name", exact=True).fill("API_KEY")
    page.get_by_label("Value", exact=True).fill("another-value")
    page.get_by_label("Restart what uses it").check()
    page.get_by_role("button", name="Store").click()
    expect(page.get_by_text("Restarting with the new value: tool")).to_be_visible()
    row.get_by_role("button", name="Delete").click()
    expect(page.get_by_role("dialog")).to_contain_text("It is used by tool.")
    page.get_by_role("button", name="Delete it").click()
    expect(page.get_by_text("API_KEY is deleted")).to_be_visible()
    expect(row).to_have_count(0)
    # The editor says what is missing before anybody deploys.
    page = window.open("/deployments/new/?mode=text")
    page.locator("#source").fill(window.site.json("show", key)["source"])
    expect(page.locator("#problems").get_by_text("there is no secret 'API_KEY'")).to_be_visible()
    window.complaints[:] = [one for one in window.complaints if "422" not in one]
    window.site.cli("delete", key, "--stop")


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
        assert window.violations() == []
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
