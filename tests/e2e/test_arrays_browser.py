"""An array in the browser: from the form over its live page to the archive of its results."""

import tarfile

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import Visitor
from tests.support.live.operations import IMAGE
from tests.support.live.page_checks import check_page_in_chosen_windows
from tests.support.require import require

# The task of the line `bad` fails until the volume has seen it.
SCRIPT = (
    "sh -c 'echo task $DMS_ARRAY_INDEX; echo warned >&2; if [ $DMS_ARRAY_LINE = bad -a ! -e /seen/it ]; then "
    "touch /seen/it; exit 7; fi; echo $DMS_ARRAY_LINE > /tmp/out'"
)
FIELDS = {"name": "sweep", "image": IMAGE, "command": SCRIPT, "results": "/tmp/out", "volumes": "seen:/seen"}
SMALL = {"cores": "0.1", "ram": "0.1", "disk": "0.1"}
ENDS_MS = 90_000


@pytest.mark.timeout(420)
def test_an_array_from_the_form_runs_its_failed_task_again_and_gives_all_results(window: Visitor) -> None:
    require("docker")
    page = window.open("/deployments/new/")
    page.locator("#more-options > summary").click()
    page.locator("#size-own").check()
    for name, value in (FIELDS | SMALL).items():
        page.locator(f"#field-{name}").fill(value)
    page.locator("#field-type").select_option("task")
    page.locator("#array-options > summary").click()
    page.get_by_label("Indices").fill("%1")
    page.get_by_label("Lines").fill("good\nbad")
    expect(page.locator("#array-told")).to_contain_text("2 tasks, 1 at once")
    check_page_in_chosen_windows(window, "array-form")
    page.get_by_role("button", name="Deploy", exact=True).click()

    expect(page.locator("#array-head h1")).to_contain_text("Failed", timeout=ENDS_MS)
    expect(page.locator("#progress-title")).to_have_text("1 of 2 done, 1 failed")
    check_page_in_chosen_windows(window, "array-failed")
    page.get_by_role("link", name="Log of task 2").click()
    expect(page.locator("#log-text")).to_contain_text("task 2")
    page.locator("#deployment-head").get_by_role("link", name="sweep", exact=True).click()
    page.get_by_role("button", name="Run the failed ones again").click()
    expect(page.locator("#array-head h1")).to_contain_text("Finished", timeout=ENDS_MS)

    with page.expect_download() as saved:
        page.get_by_role("link", name="Download results").click()
    with tarfile.open(saved.value.path()) as archive:
        files = {one.name: file.read().decode() for one in archive if (file := archive.extractfile(one))}
    assert "2,bad,done," in files.pop("tasks.csv")
    assert files == {
        f"{index}/{name}": f"{text}\n"
        for index, line in ((1, "good"), (2, "bad"))
        for name, text in (
            ("stdout.log", f"task {index}"),
            ("stderr.log", "warned"),
            ("results/tmp/out", line),
        )
    }
    page.get_by_role("link", name="Results of task 1").click()
    expect(page.get_by_role("link", name="out", exact=True)).to_be_visible()

    page = window.open("/deployments/")
    expect(page.get_by_role("row").filter(has_text="sweep")).to_contain_text("2 of 2 done")
    check_page_in_chosen_windows(window, "array-list")
    page.get_by_role("link", name="sweep").click()
    page.get_by_role("button", name="Delete", exact=True).click()
    page.get_by_role("button", name="Delete it").click()
    expect(page.get_by_text("sweep is deleted")).to_be_visible()
