"""The owner of a job whose machine stays off continues it elsewhere in the browser, and later resumes its failure."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from dmsweb.client import Client
from tests.e2e.browser import log_in, open_window
from tests.support.live.result_copies import IMAGE, wait_for_copies
from tests.support.live.timers import COPY_TIMERS
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.workers import run_machines

pytestmark = pytest.mark.timeout(600)
# The first attempt runs for ever, the second one fails, and the third one finishes.
TRAINING = """
mkdir -p out; found=$(ls out | grep -c attempt); touch out/attempt$found; echo found $found
case $found in 0) while sleep 0.5; do date +%s > next; mv next out/time; done;; 1) exit 1;; esac
"""


def test_job_resumes_elsewhere_from_its_results_copy_and_again_after_a_failure(browser):
    for requirement in ("assets", "docker", "postgres", "redis"):
        require(requirement)
    with run_machines(COPY_TIMERS) as cluster, Client(home=cluster.host.home) as client:
        site, worker = cluster.host, cluster.join("rack")
        cluster.reached("rack", "not onboarded")
        site.cli("machines", "onboard")
        site.cli("machines", "onboard", "--node", "rack")
        job = client.run(IMAGE, ["sh", "-c", TRAINING], name="training", results="out", on="rack")
        wait_for_copies(site, 1)
        worker.cli("down")
        try:
            with open_window(browser, site) as window:
                log_in(window)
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
            worker.cli("machines", "worker", "--detach")
