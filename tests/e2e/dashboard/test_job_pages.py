"""Jobs in the browser: folders, results, logs and progress bars."""

import os
import re
import tarfile
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from dmsweb.client import Client
from tests.e2e.browser import Visitor, open_window, wait_for_deployment_page
from tests.support.folders import write_files
from tests.support.live.operations import IMAGE, deploy, make_ensemble, wait_for_status
from tests.support.services import wait_for
from tests.support.site import Site

# The name needs escaping in a page and in an address.
ODD_NAME = "<b>a&b #1.txt"
SAVES = f"""
mkdir -p out/epochs; echo odd > 'out/{ODD_NAME}'; echo weights > out/epochs/last.pt; echo summary > /tmp/summary
touch -d 2020-01-01 'out/{ODD_NAME}'; echo saved
until [ -e /tmp/end ]; do sleep 0.2; done; echo final > out/epochs/last.pt
"""
# The first lines are older than what the page loads; one steers a terminal, one is very long.
LONG_LOG = (
    "echo needle-at-the-start; seq 1 5000; printf '\\033[31mred\\033[0m\\033[2J\\n'; "
    "head -c 9000 /dev/zero | tr '\\0' x; echo; echo last-line"
)
PROGRESS_BAR = (
    "echo loading data; i=0; while [ $i -lt 20000 ]; do i=$((i+1)); "
    "printf '\\rEpoch 62:  41%%|####   | %s/48000 [02:13<03:10,  3.10it/s, loss=<b>]' $i; done; "
    "trap exit TERM; sleep 600 & wait"
)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    top = tmp_path / "my project"
    (top / "data" / "é").mkdir(parents=True)
    (top / "a.txt").write_text("from the folder\n")
    (top / "data" / "é" / "large").write_bytes(os.urandom(1_300_000))
    return top


def test_job_starts_from_the_first_screen_and_ignored_files_stay_behind(
    window: Visitor, folder: Path
) -> None:
    (folder / ".dmsignore").write_text(".env\ndata\n!data/é/large\n")
    (folder / ".dockerignore").write_text("a.txt\n")
    (folder / ".env").write_text("PASSWORD=1")
    (folder / "data" / "raw").write_text("ignored")
    write_files(
        folder, {".gitignore": "notes", "notes": "-----BEGIN PRIVATE KEY-----", ".venv/pyvenv.cfg": ""}
    )
    page = window.open("/")
    page.get_by_role("link", name="Run a job").click()
    for label in ("Choose a folder", "Command", "Results", "Any GPU"):
        expect(page.get_by_text(label, exact=True).first).to_be_in_viewport(ratio=1)
    page.set_input_files("#folder-input", folder)
    expect(page.locator("#folder-state")).to_contain_text(
        "with 5 files; stayed at home: .env, .venv/, data/raw, notes."
    )
    page.get_by_label("Image", exact=True).fill("dms.local/base:1")
    page.get_by_label("Command").fill("sh -c 'find . -type f | sort; mkdir out; echo trained > out/model'")
    expect(page.locator("#summary-fit")).to_contain_text("Fits now")
    assert window.violations() == []
    page.get_by_role("button", name="Deploy", exact=True).click()
    job = wait_for_deployment_page(page)
    wait_for_status(window.site, job, "Completed")
    files = window.site.cli("logs", job).stdout.split()
    assert files == ["./.dmsignore", "./.dockerignore", "./.gitignore", "./a.txt", "./data/é/large"]
    window.site.cli("cp", f"{job}:/work/out/model", str(folder))
    assert (folder / "model").read_text() == "trained\n"


def test_folder_with_credentials_asks_first_and_a_dropped_folder_replaces_it(
    window: Visitor, folder: Path
) -> None:
    page = window.open("/deployments/new/")
    page.get_by_label("Image", exact=True).fill("dms.local/base:1")
    page.get_by_text("More options").click()
    (folder / ".env").write_text("PASSWORD=1")
    (folder / ".npmrc").write_text("//registry.example.org/:_authToken=made-up")
    (folder / "laptop").write_text("-----BEGIN OPENSSH PRIVATE KEY-----")
    page.set_input_files("#folder-input", folder)
    expect(page.get_by_role("dialog", name="Send credentials?")).to_contain_text(
        "The folder has .env, .npmrc, laptop."
    )
    page.get_by_role("button", name="Leave them out").click()
    expect(page.locator("#folder-state")).to_contain_text(
        "with 2 files; stayed at home: .env, .npmrc, laptop."
    )
    page.set_input_files("#folder-input", folder)
    page.get_by_role("button", name="Send them").click()
    expect(page.locator("#folder-state")).to_have_text(
        "my project is at /work in the container, with 5 files"
    )
    page.get_by_role("button", name="Edit as text").click()
    expect(page.locator("#verdict")).to_have_text("valid")
    first = page.input_value("#source")

    (folder / ".env").unlink()
    (folder / ".npmrc").unlink()
    (folder / "laptop").unlink()
    (folder / "a.txt").write_text("changed\n")
    page.locator("#folder-zone").scroll_into_view_if_needed()
    box = page.locator("#folder-zone").bounding_box()
    assert box is not None
    session = window.context.new_cdp_session(page)
    data = {"items": [], "files": [str(folder)], "dragOperationsMask": 1}
    for kind in ("dragEnter", "dragOver", "drop"):
        place = {"x": box["x"] + 5, "y": box["y"] + 5}
        session.send("Input.dispatchDragEvent", {"type": kind, "data": data, **place})
    expect(page.locator("#source")).not_to_have_value(first)
    expect(page.locator("#folder-state")).to_contain_text("2 files")
    assert page.input_value("#source").count("bundle:") == 1


def download_results(page) -> dict[str, bytes]:
    with page.expect_download() as download:
        page.locator("#deployment-head").get_by_role("link", name="Download results").click()
    with tarfile.open(download.value.path()) as archive:
        return {entry.name: archive.extractfile(entry).read() for entry in archive if entry.isfile()}


def test_results_are_listed_and_downloaded_while_the_job_runs_and_after_its_end(site, browser, cookies):
    with Client(home=site.home) as client, open_window(browser, site, state=cookies) as window:
        job = client.run(IMAGE, ["sh", "-c", SAVES], name="train", results=["out", "/tmp/summary", "absent"])
        next(job.logs(follow=True))
        results = job.results()
        assert (results["total"], results["files"][-1]["name"], results["copy"]) == (
            3,
            f"out/{ODD_NAME}",
            None,
        )
        assert "out/epochs/last.pt" in site.cli("show", "train").stdout

        page = window.open(f"/deployments/{job.id}/")
        card = page.get_by_role("region", name="Results")
        expect(card.get_by_role("link", name="All 3 files")).to_be_visible()
        expect(card).not_to_contain_text("Copy")
        expect(card).to_contain_text("runs on this machine")
        with page.expect_download() as download:
            card.get_by_role("link", name=ODD_NAME).click()
        assert download.value.path().read_text() == "odd\n"
        expected = {
            f"out/{ODD_NAME}": b"odd\n",
            "out/epochs/last.pt": b"weights\n",
            "tmp/summary": b"summary\n",
        }
        assert download_results(page) == expected
        expect(page.get_by_role("region", name="Use")).to_contain_text("Memory")
        assert job.use()["memory"]["used_bytes"] > 0

        site.cli("exec", "train", "--", "touch", "/tmp/end")
        job.wait()
        expect(card).to_contain_text("6 B")
        assert download_results(page) == expected | {"out/epochs/last.pt": b"final\n"}
        assert window.complaints == []


def test_whole_log_is_searchable_and_deleted_with_its_deployment(
    site: Site, browser: Browser, cookies: str
) -> None:
    key = deploy(site, make_ensemble(LONG_LOG, kind="task", executor="process"))
    wait_for_status(site, key, "Completed")
    with open_window(browser, site, width=390, state=cookies) as window:
        page = window.open(f"/deployments/{key}/logs/")
        text = page.locator("#log-text")
        expect(text).to_contain_text("last-line")
        expect(text).to_contain_text("more characters; the download has the whole line")
        expect(text).not_to_contain_text("needle-at-the-start")
        assert "\x1b" not in (text.text_content() or "")
        page.locator("#log-search").fill("NEEDLE")
        expect(text).to_contain_text("No line matches")
        page.locator("#log-whole").click()
        expect(text.locator("mark")).to_have_text("needle")
        page.locator("#log-search").fill("")
        page.locator("#log-times").click()
        expect(text).to_contain_text("Z last-line")
        page.get_by_label("More actions").click()
        page.get_by_role("button", name="Delete").click()
        expect(page.locator("#delete-dialog")).to_contain_text("Its volumes stay, and a short record")
        page.get_by_role("button", name="Delete it").click()
        page.wait_for_url("**/deployments/")
        # The page may still ask for itself once when it hears of the deletion, before it is left.
        assert [said for said in window.complaints if "404" not in said] == []
    kept = site.home / "work" / "deployments" / key
    wait_for(lambda: not kept.exists(), timeout_s=60, what="its folder removed")
    assert "needle" not in site.cli("logs", key, check=False).stdout


def test_long_bar_is_one_line_on_the_page_and_a_few_redraws_in_the_log(
    site: Site, browser: Browser, cookies: str
) -> None:
    tree = make_ensemble(PROGRESS_BAR, kind="task", executor="process")
    tree["allocations"]["one"]["resources"]["cpu"] = {"cores": 0.5}
    key = deploy(site, tree)
    wait_for_status(site, key, "Running")
    with open_window(browser, site, state=cookies) as window:
        page = window.open(f"/deployments/{key}/")
        card = page.locator("#progress")
        expect(card).to_contain_text("20,000 of 48,000 · 3.1 it/s · 3 min left", timeout=30_000)
        expect(card).to_contain_text("loss=<b>")
        log = page.locator("#log-text")
        expect(log).to_contain_text("20000/48000")
        expect(log).to_contain_text("loading data")
        assert log.inner_text().count("Epoch") == 1
    redraws = re.findall(r"(\d+)/48000", site.cli("logs", key).stdout)
    assert (redraws[0], redraws[-1]) == ("1", "20000") and len(redraws) < 200
    site.cli("delete", key, "--stop")
