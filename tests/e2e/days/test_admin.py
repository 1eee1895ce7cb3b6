"""The day of an administrator, without a command line: from the first login to a colleague's running notebook.

The notebook's image is a stand-in with a plain web server. `test_notebook` starts the real JupyterLab.
"""

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.e2e.browser import Visitor, open_window
from tests.support.engine import connect_to_engine
from tests.support.live.operations import remove_all_work
from tests.support.live.timers import QUICK_TIMERS
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.site import running_site
from workers.images.base_files import build_host_tools_layer

pytestmark = pytest.mark.timeout(600)
IMAGE = "dms-test/notebook-of-a-day"
# The template's health check asks for /api.
START = b"#!/bin/sh\ncd /tmp\necho '<h1>A notebook</h1>' | tee api >index.html\nexec python3 -m http.server 8888\n"


@pytest.fixture
def image() -> Iterator[str]:
    require("docker")
    layer, engine = build_host_tools_layer(), connect_to_engine()
    assert layer is not None
    layer.add("bin/start-notebook.py", START, 0o755)
    engine.api.import_image_from_data(layer.build_tar(), repository=IMAGE, tag="1")
    yield f"{IMAGE}:1"
    engine.images.remove(f"{IMAGE}:1", force=True)
    engine.close()


def address_tested(page: Page, address: str, answer: str) -> None:
    page.get_by_label("Address under which others reach it").fill(address)
    page.get_by_role("button", name=re.compile("^(Set up|Save)$")).click()
    expect(page.locator("#answer")).to_contain_text(answer)
    expect(page.locator("#answer")).to_be_in_viewport(ratio=1)


def set_up(admin: Visitor) -> None:
    site, page = admin.site, admin.open("/")
    password = re.search(r"password: (\S+)", site.first_output)
    assert password
    page.get_by_label("Name", exact=True).fill("admin")
    page.get_by_label("Password", exact=True).fill(password[1])
    page.get_by_role("button", name="Log in", exact=True).click()
    page.get_by_role("link", name="Set up this site").click()
    page.get_by_label("Name of the site").fill("physics-lab")
    for label, amount in (("CPU", "1"), ("Memory", "1"), ("Disk", "10")):
        page.get_by_label(label, exact=True).fill(amount)
    assert admin.violations() == []
    address_tested(page, f"http://127.0.0.1:{find_free_port()}", "cannot reach")
    address_tested(page, site.url, "This site answers")
    expect(page).to_have_title(re.compile("physics-lab"))
    expect(page.get_by_role("heading", name="physics-lab is ready")).to_be_in_viewport()


def invited(page: Page) -> str:
    page.get_by_role("link", name="Invite people").click()
    page.get_by_role("button", name="Create a link").click()
    expect(page.locator("#only-here")).to_contain_text("points to 127.0.0.1")
    expect(page.locator("#only-here")).to_be_in_viewport()
    return page.locator("#invitation-link").inner_text()


def notebook_started(page: Page, link: str, image: str) -> None:
    page.goto(link)
    page.get_by_label("Name", exact=True).fill("colleague")
    page.get_by_label("Password").fill("a notebook on the first day")
    page.get_by_role("button", name="Create my account").click()
    page.get_by_role("link", name="New deployment").first.click()
    page.get_by_role("link", name="JupyterLab").click()
    expect(page.get_by_label("Name", exact=True)).to_have_value("notebook")
    page.get_by_label("Custom size").check()
    for label, amount in (("Cores", "0.25"), ("Memory in GiB", "0.25"), ("Disk in GiB", "0.25")):
        page.get_by_label(label, exact=True).fill(amount)
    page.get_by_text("More options").click()
    page.get_by_label("Image", exact=True).fill(image)
    expect(page.locator("#summary:not([aria-busy]) #summary-fit")).to_contain_text("Fits now")
    page.get_by_role("button", name="Deploy", exact=True).click()
    expect(page.locator("#deployment-head .page-title")).to_contain_text("Running", timeout=180_000)


def test_an_administrator_gets_from_the_first_login_to_a_colleagues_notebook(
    browser: Browser, image: str
) -> None:
    with (
        running_site(QUICK_TIMERS) as site,
        open_window(browser, site) as admin,
        open_window(browser, site) as colleague,
    ):
        wait_for(
            lambda: site.read("/nodes/")["items"][0]["last_seen_at"], what="the first look at the machine"
        )
        try:
            set_up(admin)
            notebook_started(colleague.page, invited(admin.page), image)
            with colleague.context.expect_page() as opened:
                colleague.page.get_by_role("link", name="Open port 8888").click()
            expect(opened.value.get_by_role("heading")).to_have_text("A notebook")

            home = admin.open("/")
            expect(home.get_by_role("row", name=re.compile("notebook.*Running.*colleague"))).to_be_visible()
            expect(home.locator("#first-run")).to_have_count(0)
            assert admin.complaints == []
        finally:
            remove_all_work(site)
