"""While a worker node is off, the copy of a job's results is shown, and the job can continue from it."""

import tarfile
from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

from dmsweb.client import Client
from tests.e2e.browser import Visitor, log_in, open_window
from tests.support.live.result_copies import IMAGE, wait_for_copies
from tests.support.live.timers import COPY_TIMERS
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.workers import Machines, run_machines

pytestmark = pytest.mark.timeout(600)
# The first attempt runs for ever, the second one fails, and the third one finishes.
THREE_ATTEMPTS = """
mkdir -p out; echo weights | md5sum >out/weights.md5
found=$(ls out | grep -c attempt); touch out/attempt$found; echo found $found
case $found in 0) while sleep 0.5; do date +%s > next; mv next out/time; done;; 1) exit 1;; esac
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Machines]:
    """A host and the worker node `rack`, both onboarded."""
    for requirement in ("assets", "docker", "postgres", "redis"):
        require(requirement)
    with run_machines(COPY_TIMERS) as machines:
        machines.join("rack")
        machines.reached("rack", "not onboarded")
        machines.host.cli("machines", "onboard")
        machines.host.cli("machines", "onboard", "--node", "rack")
        yield machines


def check_copy_is_shown(window: Visitor, deployment: str) -> None:
    page = window.open(f"/deployments/{deployment}/")
    card = page.get_by_role("region", name="Results")
    expect(card.locator("#results-copy")).to_contain_text("from")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download results").click()
    with tarfile.open(download.value.path()) as archive:
        assert "out/weights.md5" in archive.getnames()
    card.get_by_role("link", name="All").click()
    expect(page.get_by_text("rack is unreachable, so this is the site's copy")).to_be_visible()
    expect(page.get_by_role("button", name="New folder")).to_have_count(0)
    assert window.overflow() == 0
    page.get_by_role("link", name="weights.md5", exact=True).click()
    expect(page.locator(".files-text")).to_contain_text("  -")
    assert window.complaints == []


def test_copy_is_shown_and_the_job_resumes_from_it_elsewhere_and_again_after_a_failure(browser, cluster):
    site, worker = cluster.host, cluster.workers["rack"]
    with Client(home=site.home) as client:
        job = client.run(IMAGE, ["sh", "-c", THREE_ATTEMPTS], name="training", results="out", on="rack")
        wait_for_copies(site, 1)
        worker.cli("down")
        try:
            with open_window(browser, site) as window:
                cookies = log_in(window)
                check_copy_is_shown(window, job.id)
                with open_window(browser, site, width=390, state=cookies) as narrow_window:
                    check_copy_is_shown(narrow_window, job.id)

                page = window.open(f"/deployments/{job.id}/")
                expect(page.get_by_role("button", name="Continue elsewhere")).to_be_visible()
                page.get_by_role("button", name="Continue elsewhere").click()
                expect(page.get_by_text("it may run twice until rack is reached")).to_be_visible()
                page.get_by_role("button", name="Move it").click()
                wait_for(
                    lambda: site.read(f"/deployments/{job.id}/")["status"] == "Failed", what="its failure"
                )
                assert site.cli("logs", "training").stdout == "found 1\n"

                page = window.open(f"/deployments/{job.id}/")
                page.get_by_role("button", name="Start", exact=True).click()
                expect(page.get_by_text("training starts again")).to_be_visible()
                site.cli("deployments", "wait", "training")
                assert site.cli("logs", "training").stdout == "found 2\n"
                assert window.complaints == []
        finally:
            # Only the worker can remove the container of the first attempt.
            worker.cli("machines", "worker", "--detach")
            site.cli("stop", job.id, check=False)
