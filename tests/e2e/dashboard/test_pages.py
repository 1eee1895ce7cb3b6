"""The scripts of the pages: the editor, the form, live updates, the keyboard and the log."""

import json
import re
from datetime import UTC, datetime

import pytest
from playwright.sync_api import Browser, expect

from capabilities.rules.hosts import replace_dashboard_host
from tests.e2e.browser import TIMEOUT_MS, Visitor, open_tab, wait_for_deployment_page
from tests.support.examples import get_search_seed, is_soak
from tests.support.live.operations import deploy, make_ensemble, wait_for_status
from tests.support.recorded_output import read_recorded_output
from tests.support.require import ROOT, require
from tests.support.services import wait_for
from tests.support.site import Site

SERVICE = """\
metadata:
  name: counter
allocations:
  ticker:
    type: service
    executor: process
    resources:
      cpu: {cores: 0.25}
      ram: {size: 64MiB}
      disk: {size: 64MiB}
    execution:
      type: process
      cmd: ["sh", "-c", "i=0; while true; do echo tick $i; i=$((i+1)); sleep 0.5; done"]
nodes:
  here:
    allocations: [ticker]
"""


# Each output is written whole, and one character at a time.
RENDER = """async ([source, output]) => {
  const { LogScreen } = await import(URL.createObjectURL(new Blob([source], { type: "text/javascript" })));
  return [[output], [...output]].map((writes) => {
    const screen = new LogScreen({ lines: 50, characters: Infinity, columns: 400 });
    for (const text of writes) screen.write(text);
    return screen.listLines().map((line) => line.text.trimEnd());
  });
}"""
# Colours do not depend on the width.
WINDOWS = [(1440, "light"), (390, "dark")]
PATHS = (
    "/",
    "/deployments/",
    "/deployments/new/?example=hello",
    "/search/?q=e",
    "/nodes/",
    "/volumes/",
    "/secrets/",
    "/queue/",
    "/usage/?by=deployment",
    "/audit/",
    "/people/",
    "/teams/",
    "/capabilities/?who=admin&can=/dms/node/drain",
    "/account/tokens/",
    "/account/security/",
    "/notices/channels/",
    "/settings/",
    "/api/v1/",
    "/admin/",
    "/admin/deployments/deployment/",
)


def test_the_editor_marks_the_wrong_line_while_typing(window: Visitor) -> None:
    page = window.open("/deployments/new/?mode=text")
    page.locator("#source").fill(SERVICE.replace("type: service", "type: servant"))
    expect(page.locator("#verdict")).to_contain_text("problem")
    expect(page.locator("#gutter .mark-error").first).to_have_text("5")
    wrong = page.locator("#colours .line-error").first
    expect(wrong).to_have_attribute("data-said", re.compile("servant"))
    expect(wrong.locator(".code-key")).to_have_text("type")
    page.locator(".problem-line").first.click()
    expect(page.locator("#source")).to_be_focused()
    page.locator("#source").fill(SERVICE)
    expect(page.locator("#verdict")).to_have_text("valid")
    page.get_by_role("link", name="hello-process").click()
    expect(page.locator("#source")).to_have_value(re.compile("hello from"))
    expect(page.locator("#verdict")).to_have_text("valid")


def test_the_form_and_the_ensemble_change_each_other(window: Visitor) -> None:
    page = window.open("/deployments/new/")
    source = page.locator("#source")
    as_text, as_form = (page.get_by_role("button", name=one, exact=True) for one in ("Edit as text", "Form"))
    page.get_by_label("Image", exact=True).fill('odd "image": {')
    page.get_by_role("radio", name="GPU", exact=True).check()
    page.get_by_label("Port to open").fill("70000")
    expect(page.locator("#field-port-fault")).to_contain_text("a port from 1 to 65535")
    page.get_by_label("Port to open").fill("")
    expect(page.locator("#field-port-fault")).to_be_empty()
    as_text.click()
    expect(source).to_have_value(re.compile(r'gpus: \[\{\}\][\s\S]*image: "odd \\"image\\": \{"\n'))
    source.fill(source.input_value().replace('"service"', '"task"').replace("cores: 4", "cores: 3"))
    as_form.click()
    expect(page.get_by_label("Service or task")).to_have_value("task")
    expect(page.get_by_label("Cores", exact=True)).to_have_value("3")
    expect(page.get_by_label("Custom size")).to_be_checked()
    # What the form cannot show stays until somebody discards it.
    as_text.click()
    source.fill(source.input_value() + "spread: true\n")
    as_form.click()
    expect(page.locator("#template-apart")).to_be_in_viewport()
    expect(source).to_have_value(re.compile("spread: true"))
    page.get_by_role("button", name="Discard the text").click()
    expect(page.get_by_label("Image", exact=True)).to_have_value('odd "image": {')


def test_form_deploys_without_javascript(site: Site, browser: Browser, cookies: str) -> None:
    with browser.new_context(java_script_enabled=False, storage_state=json.loads(cookies)) as context:
        page = context.new_page()
        page.goto(f"{site.url}/deployments/new/")
        page.get_by_label("Name", exact=True).fill("no-scripts")
        page.get_by_label("Image", exact=True).fill("dms.local/base:1")
        page.get_by_label("Custom size").check()
        page.get_by_label("Cores", exact=True).fill("999")
        page.get_by_role("button", name="Deploy", exact=True).click()
        expect(page.locator("#deployment-head .page-title")).to_contain_text("no-scripts")
    assert "cores: 999" in site.json("show", "no-scripts")["source"]


@pytest.mark.ci
def test_deploy_watch_follow_and_shut_down(site: Site, window: Visitor) -> None:
    require("bwrap")
    page = window.open("/deployments/new/?mode=text")
    page.locator("#source").fill(SERVICE)
    page.get_by_role("button", name="Deploy", exact=True).click()
    key = wait_for_deployment_page(page)
    # If this is lost the page has been reloaded; everything below happens without.
    page.evaluate("window.stayed = true")
    head = page.locator("#deployment-head .page-title")
    expect(head).to_contain_text("Running", timeout=2 * TIMEOUT_MS)
    expect(page.locator("#allocations")).to_contain_text("Running")
    expect(page.locator("#steps")).to_have_count(0)
    log = page.locator("#log-text")
    expect(log).to_contain_text("tick 3")
    assert page.evaluate("window.stayed") is True
    assert window.path == "/deployments/admin/counter/"
    open_tab(page, "Details")
    expect(page.locator(".leg-done")).to_have_count(5)
    open_tab(page, "Logs")
    expect(log).to_contain_text("tick 3")
    page.evaluate("window.stayed = true")
    page.get_by_role("button", name="Pause").click()
    page.get_by_label("Search in the log").fill("tick 2")
    expect(log.locator("mark").first).to_have_text("tick 2")
    page.get_by_label("Search in the log").fill("")
    page.get_by_role("button", name="Resume").click()
    expect(log).to_contain_text("tick 8")
    assert page.evaluate("window.stayed") is True
    other = window.context.new_page()
    other.goto(f"{site.url}/")
    expect(other.locator("#running")).to_contain_text("counter")
    other.evaluate("window.stayed = true")
    page.get_by_role("button", name="Stop", exact=True).click()
    expect(page.get_by_role("dialog")).to_contain_text("Stops 1 service on 1 machine")
    page.get_by_role("button", name="Stop it").click()
    expect(head).to_contain_text("Stopped", timeout=2 * TIMEOUT_MS)
    expect(other.locator(f"#row-{key}")).to_contain_text("Stopped")
    assert other.evaluate("window.stayed") is True


def test_a_lost_connection_is_shown_and_caught_up(window: Visitor) -> None:
    # The page believes that its socket cannot be opened, until it can.
    window.page.add_init_script(
        "const Real = WebSocket; window.cut = true;"
        "window.WebSocket = class extends Real { constructor(url) { super(window.cut ? url + 'nowhere/' : url); } };"
    )
    page = window.open("/")
    expect(page.locator("#lost")).to_contain_text("Connection lost. Reconnecting")
    page.evaluate("window.cut = false")
    expect(page.locator("#lost")).to_be_hidden()
    expect(page.locator("html[data-live=on]")).to_be_attached()
    window.complaints.clear()


def test_live_updates_do_not_reset_form_input(window: Visitor) -> None:
    page = window.open("/deployments/?q=anything")  # a list that is empty and unfiltered has no filters
    expect(page.locator("html[data-live=on]")).to_be_attached()
    page.evaluate("""() => {
        const form = document.querySelector("form.filters"), box = document.createElement("div");
        const told = document.createElement("p");
        box.id = "test-box"; told.textContent = "before"; form.before(box); box.append(form, told);
    }""")
    page.locator("form.filters select").first.select_option(index=1)
    chosen = page.locator("form.filters select").first.input_value()
    page.evaluate("""() => {
        const next = document.getElementById("test-box").cloneNode(true);
        next.querySelector("select").selectedIndex = 0; next.querySelector("p").textContent = "after";
        delete next.querySelector("form").dataset.touched;
        document.getElementById("test-box").dataset.liveGroup = "test";
        window.fetch = async () => new Response(`<body>${next.outerHTML}</body>`, { status: 200 });
        document.dispatchEvent(new Event("visibilitychange"));
    }""")
    expect(page.locator("#test-box p")).to_have_text("after")
    assert page.locator("form.filters select").first.input_value() == chosen != ""
    window.complaints.clear()


def test_keyboard_shortcuts_open_help_and_navigate(window: Visitor) -> None:
    # Two keys are a pair for a little more than a second, and this machine may pause for longer between them.
    window.page.clock.set_fixed_time(datetime.now(UTC))
    page = window.open("/")
    page.keyboard.type("gd")
    page.wait_for_url("**/deployments/")
    page.keyboard.press("/")
    expect(page.get_by_label("Search or jump to")).to_be_focused()
    page.get_by_label("Search or jump to").blur()
    page.keyboard.press("?")
    expect(page.get_by_role("dialog", name="Keyboard")).to_be_visible()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog", name="Keyboard")).to_be_hidden()
    page.keyboard.type("gn")
    page.wait_for_url("**/nodes/")


def test_search_opens_a_page_by_keyboard_alone(window: Visitor) -> None:
    page = window.open("/")
    page.keyboard.press("/")
    page.keyboard.type("topol")
    expect(page.locator("#find-hits a")).to_have_text(["Topology"])
    page.keyboard.press("ArrowDown")
    page.keyboard.press("Enter")
    page.wait_for_url("**/peers/topology/")


def test_no_page_exceeds_the_script_and_style_size_budget(site: Site, window: Visitor) -> None:
    sizes: dict[str, int] = {}
    for path in ("/", "/deployments/new/"):
        window.open(path)
        urls = window.page.evaluate(
            "[...document.querySelectorAll('script[src], link[rel=stylesheet]')].map((e) => e.src || e.href)"
        )
        for url in urls:
            answer = window.context.request.get(
                replace_dashboard_host(url), headers={"Accept-Encoding": "gzip"}
            )
            assert answer.ok, url
            sizes[url] = int(answer.headers.get("content-length") or len(answer.body()))
        assert sum(sizes[url] for url in urls) <= 250_000


def render_lines(browser: Browser, output: str) -> list[str]:
    with browser.new_page() as page:
        whole, in_pieces = page.evaluate(RENDER, [(ROOT / "static/dms/log_screen.js").read_text(), output])
    assert whole == in_pieces
    return list(whole)


@pytest.mark.parametrize(
    ("output", "lines"),
    [
        ("one\r\ntwo\r\n\r\n", ["one", "two", ""]),
        ("step 100\r\x1b[2Kdone\nlong text\rshort\x1b[K", ["done", "short"]),
        ("\x1b[1m1/9\x1b[0m 5s\b\b\b\b\b\b\r\x1b[1m2/9\x1b[0m 4s", ["2/9 4s"]),
        ("1/9\b\b\b2/9", ["2/9"]),
        ("\x1b[99A\x1b]0;title\x07top\x1b[2J", ["top"]),
    ],
)
def test_control_characters_work_as_in_a_terminal(browser: Browser, output: str, lines: list[str]) -> None:
    assert render_lines(browser, output) == lines


def test_recorded_nested_bars_leave_the_printed_lines_and_the_last_state(browser: Browser) -> None:
    *printed, bar = render_lines(browser, read_recorded_output("tqdm_nested").decode())
    assert printed == ["loading data", "saved epoch 0", "saved epoch 1"]
    assert bar.startswith("epochs: 100%|██████████| 2/2")
    first, bar, last = render_lines(browser, read_recorded_output("lightning").decode())
    assert (first, last) == ("training starts", "training done")
    assert bar.startswith("Epoch 1: 100%|██████████| 3/3")


def test_pages_are_accessible_and_do_not_overflow(window: Visitor) -> None:
    """Every page must fit all widths. A look of axe-core takes a second, so only a soak gives it all pages."""
    site = window.site
    job = deploy(site, make_ensemble("echo done", kind="task", executor="process"))
    wait_for_status(site, job, "Completed")
    node = f"/nodes/{site.document['node_id']}/"
    paths = [
        *PATHS,
        *(f"{node}{part}" for part in ("", "?tab=usage", "?tab=settings", "onboard/", "capability/")),
        *(f"/deployments/{job}/{tab}" for tab in ("", "logs/", "settings/", "details/")),
        f"/admin/deployments/deployment/{job}/change/",
    ]
    for number, path in enumerate(paths, get_search_seed()):
        width, theme = WINDOWS[number % len(WINDOWS)]
        window.page.emulate_media(color_scheme=theme)
        window.page.set_viewport_size({"width": width, "height": 900})
        window.open(path)
        if is_soak() or number % 3 == 0:
            assert window.violations() == [], path
        # At 1000 pixels, the sidebar leaves the least room.
        for width in (390, 1000, 1440):
            window.page.set_viewport_size({"width": width, "height": 900})
            # Charts follow the window a moment later.
            wait_for(lambda: window.overflow() <= 0, timeout_s=10, what=f"{path} to fit into {width} pixels")
