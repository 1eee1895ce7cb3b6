"""A job's results in the browser, the command line and the Python API, while it runs and after its end."""

import os
import tarfile
from contextlib import closing

import docker
import pytest
from playwright.sync_api import expect

from dmsweb.client import Client
from tests.e2e.browser import log_in, open_tab, open_window
from tests.support.live.result_copies import IMAGE
from tests.support.require import require

# The name needs escaping in a page and in an address.
ODD_NAME = "<b>a&b #1.txt"
SCRIPT = f"""
mkdir -p out/epochs; echo odd > 'out/{ODD_NAME}'; echo weights > out/epochs/last.pt; echo summary > /tmp/summary
touch -d 2020-01-01 'out/{ODD_NAME}'; echo saved
until [ -e /tmp/end ]; do sleep 0.2; done; echo final > out/epochs/last.pt
"""


@pytest.fixture
def workspace_image(site):
    """An image with a working directory of its own, as those of PyTorch have."""
    require("docker")
    name = f"dms.local/workspace-{os.getpid()}"
    with closing(docker.from_env()) as engine:
        container = engine.containers.create(IMAGE, "true")
        container.commit(name, "1", changes="WORKDIR /workspace")
        container.remove()
        yield f"{name}:1"
        engine.images.remove(f"{name}:1", force=True)


def download_results(page) -> dict[str, bytes]:
    with page.expect_download() as download:
        page.locator("#deployment-head").get_by_role("link", name="Download results").click()
    with tarfile.open(download.value.path()) as archive:
        return {entry.name: archive.extractfile(entry).read() for entry in archive if entry.isfile()}


def test_results_are_listed_and_downloaded_while_the_job_runs_and_after_its_end(site, browser):
    require("docker")
    with Client(home=site.home) as client, open_window(browser, site) as window:
        job = client.run(IMAGE, ["sh", "-c", SCRIPT], name="train", results=["out", "/tmp/summary", "absent"])
        next(job.logs(follow=True))
        results = job.results()
        assert (results["total"], results["files"][-1]["name"], results["copy"]) == (
            3,
            f"out/{ODD_NAME}",
            None,
        )
        assert "out/epochs/last.pt" in site.cli("show", "train").stdout

        log_in(window)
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


def test_files_tab_opens_at_results_below_the_working_directory_of_the_image(site, browser, workspace_image):
    with Client(home=site.home) as client, open_window(browser, site) as window:
        command = ["sh", "-c", "mkdir out; echo 1 > out/model.pt; echo saved; exec sleep 600"]
        job = client.run(workspace_image, command, results="out")
        next(job.logs(follow=True))
        assert [file["path"] for file in job.results()["files"]] == ["/workspace/out/model.pt"]
        log_in(window)
        page = window.open(f"/deployments/{job.id}/")
        open_tab(page, "Files")
        expect(page.get_by_role("link", name="model.pt", exact=True)).to_be_visible()
        job.delete(stop=True)
