"""A folder that is chosen or dropped on the page "New deployment" travels with the ensemble."""

import os
import re
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import Visitor, wait_for_deployment_page
from tests.support.folders import write_files
from tests.support.live.operations import wait_for_status
from tests.support.python_jobs import tag_official_image, write_wheel
from tests.support.require import require

# No such release exists, so the test cannot replace an image that somebody has pulled.
VERSION = "3.98"


@pytest.fixture
def official_image():
    with tag_official_image(VERSION):
        yield


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    top = tmp_path / "my project"
    (top / "data" / "é").mkdir(parents=True)
    (top / "empty").mkdir()
    (top / "a.txt").write_text("from the folder\n")
    (top / "data" / "é" / "large").write_bytes(os.urandom(1_300_000))
    return top


def test_job_starts_from_the_first_screen_and_ignored_files_stay_behind(
    window: Visitor, folder: Path
) -> None:
    require("docker")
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


@pytest.mark.usefixtures("official_image")
def test_project_runs_fails_and_continues_with_corrected_files(window: Visitor, tmp_path: Path) -> None:
    train = "import alpha, os, sys\nopen('steps', 'a').write(open(sys.argv[1]).read())\nos.system('./show')\n"
    files = {
        "train.py": f"{train}1 / 0",
        "other.py": "",
        "show": "#!/bin/sh\necho steps: $(cat steps) files: $(ls -A data)",
        "requirements.txt": "--no-index\n--find-links wheels\nalpha\n",
        ".python-version": VERSION,
        ".gitignore": "data\n.python-version",
        "data/named": "+",
        "data/private": "",
    }
    write_wheel((folder := write_files(tmp_path / "lab", files)) / "wheels", "alpha", "1.0")
    page = window.open("/deployments/new/?template=job")
    page.set_input_files("#folder-input", folder)
    expect(page.get_by_label("Command")).to_have_value("train.py")
    expect(page.locator("#summary-packages")).to_have_text("requirements.txt")
    page.get_by_label("Command").fill("train.py data/named")
    page.get_by_label("Command").press("Enter")
    job = wait_for_deployment_page(page)
    wait_for_status(window.site, job, "Failed")

    (folder / "train.py").write_text(train)
    page.set_viewport_size({"width": 390, "height": 900})
    expect(page.get_by_role("link", name="Continue with corrected files")).to_be_visible()
    assert window.list_overflowing_buttons() == []
    page.get_by_role("link", name="Continue with corrected files").click()
    expect(page.get_by_role("button", name="Continue", exact=True)).to_be_disabled()
    page.set_input_files("#folder-input", folder)
    expect(page.locator("#folder-state")).to_contain_text("stayed at home: data/private.")
    assert window.violations() == []
    page.get_by_role("button", name="Continue", exact=True).click()
    assert wait_for_deployment_page(page) == job
    wait_for_status(window.site, job, "Completed")
    assert "steps: ++ files: named\n" in window.site.cli("logs", job).stdout


def test_folder_chosen_in_the_browser_appears_in_the_container(window: Visitor, folder: Path) -> None:
    require("docker")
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

    # Dropped from a file manager, with its empty folder.
    (folder / ".env").unlink()
    (folder / ".npmrc").unlink()
    (folder / "laptop").unlink()
    (folder / "a.txt").write_text("changed\n")
    os.utime(folder / "a.txt", (1_600_000_000, 1_600_000_000))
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
    text = page.input_value("#source")
    assert text.count("bundle:") == 1
    # A change in the form keeps it.
    page.get_by_role("button", name="Form", exact=True).click()
    page.get_by_label("Command").fill(
        "sh -c 'cat a.txt; stat -c %Y a.txt; ls -d empty; wc -c < data/é/large'"
    )
    assert re.findall(r"bundle: (\w+)", text) == [page.input_value("#field-folder")]
    page.get_by_label("Service or task").select_option("task")
    page.get_by_role("button", name="Deploy", exact=True).click()
    made = wait_for_deployment_page(page)
    wait_for_status(window.site, made, "Completed")
    assert window.site.cli("logs", made).stdout == "changed\n1600000000\nempty\n1300000\n"
