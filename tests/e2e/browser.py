"""A real browser on a running site: logged in by a one-time link, with what its console complains about kept."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit, urlunsplit

from playwright.sync_api import Browser, BrowserContext, ConsoleMessage, Page, expect, sync_playwright

from tests.support.require import require
from tests.support.site import Site
from tests.support.without_network_events import install

ROOT = Path(__file__).resolve().parents[2]
AXE = ROOT / "node_modules" / "axe-core" / "axe.min.js"
FLAGS = ["--no-sandbox", "--disable-gpu", "--disable-background-networking"]
IMPACTS = ("serious", "critical")
TIMEOUT_MS = 30_000
# The rule `region` visits every element, and its findings are only moderate.
RUN_AXE = """axe.run(document, {resultTypes: ["violations"], rules: {region: {enabled: false}}})
    .then((results) => results.violations)"""
OVERFLOW = """Math.max(
    document.documentElement.scrollWidth - window.innerWidth,
    ...[...document.querySelectorAll(".card > table")]
        .filter((table) => getComputedStyle(table.parentElement).overflowX === "visible")
        .map((table) => table.offsetWidth - table.parentElement.offsetWidth),
)"""


@contextmanager
def run_chromium(*flags: str) -> Iterator[Browser]:
    """Run the distribution's chromium; containers of other tests come and go without its hearing of it."""
    program = require("chromium")
    with TemporaryDirectory(prefix="dms-browser-") as folder, sync_playwright() as playwright:
        deaf = install(Path(folder), program)
        browser = playwright.chromium.launch(executable_path=deaf, args=[*FLAGS, *flags])
        yield browser
        browser.close()


@dataclass
class Visitor:
    """One browser window on the site."""

    site: Site
    context: BrowserContext
    page: Page
    complaints: list[str] = field(default_factory=list)

    def heard(self, message: ConsoleMessage) -> None:
        """Keep what the console complains about."""
        if message.type == "error":
            self.complaints.append(f"{self.page.url}: {message.text}")

    def open(self, path: str) -> Page:
        """Go to a path of the site."""
        self.page.goto(f"{self.site.url}{path}")
        return self.page

    @property
    def path(self) -> str:
        """The address of the page without its origin."""
        return urlunsplit(urlsplit(self.page.url)._replace(scheme="", netloc=""))

    def violations(self) -> list[str]:
        """What axe-core finds on the page that is serious or critical, one line each."""
        self.page.wait_for_load_state()
        if not self.page.evaluate("'axe' in window"):
            session = self.context.new_cdp_session(self.page)
            session.send("Runtime.evaluate", {"expression": AXE.read_text()})
        violations = self.page.evaluate(RUN_AXE)
        return [
            f"{self.page.url} {violation['id']}: {node['html'][:200]} {node['failureSummary'][:200]}"
            for violation in violations
            if violation["impact"] in IMPACTS
            for node in violation["nodes"][:3]
        ]

    def overflow(self) -> int:
        """Return by how many pixels the page is wider than the window, or a table wider than its card."""
        self.page.wait_for_load_state()
        return int(self.page.evaluate(OVERFLOW))


@contextmanager
def open_window(
    browser: Browser, site: Site, *, width: int = 1440, theme: str = "light", state: str = ""
) -> Iterator[Visitor]:
    """A window of `width` pixels; `state`: the cookies of somebody who is logged in already, as JSON."""
    context = browser.new_context(
        viewport={"width": width, "height": 900},
        color_scheme="dark" if theme == "dark" else "light",
        reduced_motion="reduce",  # without a graphics card each turning icon keeps a processor busy
        storage_state=json.loads(state) if state else None,
    )
    context.set_default_timeout(TIMEOUT_MS)
    expect.set_options(timeout=TIMEOUT_MS)
    page = context.new_page()
    window = Visitor(site, context, page)
    page.on("console", window.heard)
    page.on("pageerror", lambda error: window.complaints.append(f"{page.url}: {error}"))
    try:
        yield window
    finally:
        context.close()


def log_in(window: Visitor) -> str:
    """Log in with a one-time link; return the cookies for further windows."""
    link = window.site.json("people", "login-link")["login_url"]
    window.page.goto(link)
    window.page.get_by_role("button", name="Log in").click()
    window.page.wait_for_selector(".avatar-button")
    return json.dumps(window.context.storage_state())


def unfold_form(page: Page, title: str) -> None:
    """Open the form with this title, which is closed on pages that people visit for something else."""
    form = page.locator("details.card-form", has=page.get_by_role("heading", name=title, exact=True))
    if form.get_attribute("open") is None:
        form.locator("summary").first.click()


def wait_for_deployment_page(page: Page) -> str:
    """Wait for the page of a deployment, and return its id."""
    return str(page.locator("#deployment-head").get_attribute("data-deployment"))


def open_tab(page: Page, title: str) -> None:
    """Go to one of the tabs of the deployment on the page."""
    tabs = page.locator("#deployment-head .tabs")
    tabs.wait_for()
    link = tabs.get_by_role("link", name=title, exact=True)
    if not link.is_visible() and tabs.locator("summary").is_visible():
        tabs.locator("summary").click()
    link.click()
