"""The day of a student, without a command line: a task with a folder and a secret."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.e2e.browser import Visitor, open_window
from tests.support.require import require
from tests.support.site import Site

pytestmark = pytest.mark.timeout(600)
SLOW_MS = 180_000
TOKEN = "the token of the data set"
SCRIPT = 'mkdir out; echo "$(cat numbers.txt) with ${#DATA_TOKEN} letters" > out/sum.txt\n'


@pytest.fixture(scope="module")
def student(site: Site, browser: Browser) -> Iterator[Visitor]:
    require("docker")
    with open_window(browser, site) as window:
        page = window.page
        page.goto(site.json("people", "invite", "--role", "deployer")["link"])
        page.get_by_label("Name", exact=True).fill("student")
        page.get_by_label("Password").fill("a whole day without a shell")
        page.get_by_role("button", name="Create my account").click()
        page.wait_for_selector(".avatar-button")
        yield window
    # Other modules share the site, and an administrator sees this secret but cannot delete it.
    own = ("--url", site.url, "--token", site.json("people", "token", "student")["token"])
    for left in site.json("secrets", "list", *own)["Secrets"]:
        site.cli("secrets", "delete", left["Name"], "--force", *own)


def begin(window: Visitor, name: str, command: str) -> Page:
    page = window.open("/")
    page.get_by_role("link", name="New deployment").first.click()
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_label("Image", exact=True).fill("dms.local/base:1")
    page.get_by_label("Command").fill(command)
    page.get_by_text("More options").click()
    page.get_by_label("Custom size").check()
    for label, amount in (("Cores", "0.25"), ("Memory in GiB", "0.125"), ("Disk in GiB", "0.25")):
        page.get_by_label(label, exact=True).fill(amount)
    return page


def deploy(page: Page, state: str) -> None:
    expect(page.locator("#summary:not([aria-busy]) #summary-fit")).to_contain_text("Fits now")
    expect(page.locator("#summary-machine")).to_be_in_viewport()
    page.get_by_role("button", name="Deploy", exact=True).click()
    title = page.locator("#deployment-head .page-title")
    expect(title).to_contain_text(state, timeout=SLOW_MS)
    expect(title).to_be_in_viewport()


def test_a_task_with_a_folder_and_a_secret_leaves_its_results(student: Visitor, tmp_path: Path) -> None:
    folder = tmp_path / "thesis"
    folder.mkdir()
    (folder / "sum.sh").write_text(SCRIPT)
    (folder / "numbers.txt").write_text("42")
    page = begin(student, "sums", "sh sum.sh")
    page.set_input_files("#folder-input", folder)
    expect(page.locator("#folder-state")).to_contain_text("thesis is at /work")
    page.get_by_label("Results", exact=True).fill("out")
    page.get_by_text("Add a secret").click()
    page.get_by_label("New secret").fill("DATA_TOKEN")
    page.get_by_label("Its value").fill(TOKEN)
    page.get_by_role("button", name="Store the secret").click()
    expect(page.get_by_text("DATA_TOKEN is stored")).to_be_in_viewport()
    expect(page.get_by_role("checkbox", name="DATA_TOKEN")).to_be_checked()
    assert TOKEN not in page.content()
    deploy(page, "Finished")

    with page.expect_download() as found:
        page.get_by_role("region", name="Results").get_by_role("link", name="sum.txt").click()
    assert found.value.path().read_text() == f"42 with {len(TOKEN)} letters\n"
    assert student.complaints == []
