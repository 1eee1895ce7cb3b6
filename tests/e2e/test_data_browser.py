"""An invited member uploads data, publishes it, and runs a chain of jobs on it, all in the browser."""

import hashlib
import random
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.e2e.browser import Visitor, open_window
from tests.support.live.operations import IMAGE
from tests.support.live.page_checks import check_page_in_chosen_windows
from tests.support.site import Site

pytestmark = pytest.mark.timeout(600)
JOBS_END_MS = 180_000
LARGE_FILE_BYTES = 40 << 20


@pytest.fixture(scope="module")
def member(site: Site, browser: Browser) -> Iterator[Visitor]:
    with open_window(browser, site) as window:
        page = window.page
        page.goto(site.json("people", "invite", "--role", "deployer")["link"])
        page.get_by_label("Name", exact=True).fill("analyst")
        page.get_by_label("Password").fill("all of it without a shell")
        page.get_by_role("button", name="Create my account").click()
        page.wait_for_selector(".avatar-button")
        yield window
    # Other modules share the site.
    for array in site.ask("/dms/node/deployment/list/arrays")["Arrays"]:
        site.ask("/dms/node/deployment/array/delete", ID=array["ID"])
    for dataset in site.ask("/dms/node/volume/list/datasets")["Datasets"]:
        site.ask("/dms/node/volume/dataset/withdraw", Name=f"{dataset['OwnerName']}/{dataset['Name']}")
    assert window.complaints == []


def fill_job(page: Page, name: str, script: str, *, after: str = "", cores: str = "0.1") -> None:
    page.wait_for_load_state()
    if page.locator("#more-options").get_attribute("open") is None:
        page.get_by_text("More options").click()
    page.get_by_label("Custom size").check()
    values = {"name": name, "image": IMAGE, "command": f"sh -c '{script}'", "results": "/tmp/out"}
    for field, value in (values | {"cores": cores, "ram": "0.125", "disk": "0.1"}).items():
        page.locator(f"#field-{field}").fill(value)
    if after:
        page.locator("#after-options > summary").click()
        page.get_by_label("Wait for").select_option(after)
        page.get_by_label("Its results at").first.fill("/in")
        expect(page.locator("#summary")).to_contain_text(f"{after} · results at /in")


def deploy(page: Page) -> None:
    page.get_by_role("button", name="Deploy", exact=True).click()
    page.wait_for_selector("#deployment-head, #array-head")


def test_uploaded_data_goes_through_prepare_grid_and_merge(member: Visitor, tmp_path: Path) -> None:
    folder, large_file = tmp_path / "raw", tmp_path / "large.bin"
    folder.mkdir()
    (folder / "base").write_text("100\n")
    large_file.write_bytes(random.Random(1).randbytes(LARGE_FILE_BYTES))
    page = member.open("/volumes/")
    page.get_by_role("link", name="New volume").click()
    page.get_by_label("Name", exact=True).fill("scans")
    check_page_in_chosen_windows(member, "volume-new")
    page.get_by_role("button", name="Create the volume").click()
    page.get_by_role("link", name="Upload").click()
    page.wait_for_load_state()
    page.locator("#files-input").set_input_files(large_file)
    expect(page.locator("#files-state")).to_contain_text("%")
    for tens in range(10):  # the upload has to advance, at whatever speed
        expect(page.locator("#files-state")).not_to_contain_text(re.compile(rf": [0-{tens}]?\d %"))
    expect(page.get_by_role("link", name="large.bin", exact=True)).to_be_visible()
    page.wait_for_load_state()
    page.locator("#files-folder").set_input_files(folder)
    expect(page.get_by_role("link", name="raw", exact=True)).to_be_visible()
    check_page_in_chosen_windows(member, "volume-files")
    page.get_by_role("link", name="go to the volume").click()
    check_page_in_chosen_windows(member, "volume")
    page.get_by_role("button", name="Publish", exact=True).click()
    page.get_by_role("button", name="Publish it").click()
    deploy_link = page.locator("#datasets-live").get_by_role("link", name="Deploy with this")
    expect(deploy_link).to_be_visible(timeout=JOBS_END_MS)
    check_page_in_chosen_windows(member, "datasets")
    deploy_link.click()
    fill_job(page, "prepare", "cp /data/raw/base /tmp/out")
    deploy(page)

    member.open("/deployments/new/")
    fill_job(page, "grid", "expr $(cat /in/tmp/out) + $A > /tmp/out", after="prepare")
    page.locator("#array-options > summary").click()
    page.get_by_label("Grid", exact=True).fill("A=1,2")
    deploy(page)

    member.open("/deployments/new/")
    fill_job(page, "merge", "(cat /in/*/tmp/out; sha256sum /data/large.bin) > /tmp/out", after="grid")
    page.get_by_label("Dataset to mount").select_option("scans")
    page.get_by_label("Volume to mount").select_option("scans")
    volume_rows = page.locator("#field-volumes-rows")
    expect(volume_rows.get_by_label("Mounted at").first).to_have_value("/data2")
    expect(page.locator("#summary")).to_contain_text("scans · exists")
    check_page_in_chosen_windows(member, "form")
    volume_rows.get_by_role("button", name="Remove this row").click()
    expect(page.locator("#summary")).not_to_contain_text("scans · exists")
    deploy(page)
    expect(page.locator("#deployment-head")).to_contain_text("Finished", timeout=JOBS_END_MS)
    with page.expect_download() as download:
        page.get_by_role("link", name="Download results").click()
    digest = hashlib.sha256(large_file.read_bytes()).hexdigest()
    assert download.value.path().read_text().split() == ["101", "102", digest, "/data/large.bin"]

    member.open("/volumes/")
    expect(page.locator("#volumes-live a.name")).to_have_text(["scans"])
    check_page_in_chosen_windows(member, "volumes")
    page.get_by_role("link", name="Download from an address").click()
    page.get_by_text("More options").click()
    check_page_in_chosen_windows(member, "volume-download")


def test_work_that_does_not_fit_is_queued_unless_the_checkbox_is_cleared(member: Visitor) -> None:
    page = member.open("/deployments/new/")
    title = page.locator("#deployment-head .page-title")
    fill_job(page, "holder", "trap exit TERM; sleep 600 & wait", cores="0.7")
    deploy(page)
    expect(title).to_contain_text("Running", timeout=JOBS_END_MS)

    member.open("/deployments/new/")
    fill_job(page, "impatient", "true", cores="0.7")
    page.get_by_label("Wait in the queue").uncheck()
    expect(page.locator("#summary-fit")).to_contain_text("Does not fit now")
    deploy(page)
    expect(title).to_contain_text("Failed")
    check_page_in_chosen_windows(member, "no-capacity")
    page.get_by_role("button", name="Wait in the queue").click()
    expect(title).to_contain_text("place 1 of 1")

    member.open("/deployments/new/")
    fill_job(page, "patient", "true", cores="0.7")
    expect(page.locator("#summary-fit")).to_contain_text("Would wait")
    deploy(page)
    expect(title).to_contain_text("place 2 of 2")
