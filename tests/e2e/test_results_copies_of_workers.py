"""A site copies the results of jobs on its worker nodes, and its Files tab shows the copy while the node is off."""

from __future__ import annotations

import tarfile

import pytest
from playwright.sync_api import expect

from dmsweb.client import Client
from tests.e2e.browser import log_in, open_window
from tests.support.live.result_copies import IMAGE, TRAINING, wait_for_copies
from tests.support.live.timers import COPY_TIMERS
from tests.support.require import require
from tests.support.workers import run_machines

pytestmark = pytest.mark.timeout(600)


def test_files_tab_shows_the_copy_while_the_worker_node_is_off(browser):
    for requirement in ("assets", "docker", "postgres", "redis"):
        require(requirement)
    with run_machines(COPY_TIMERS) as cluster:
        site, worker = cluster.host, cluster.join("rack")
        cluster.reached("rack", "not onboarded")
        site.cli("machines", "onboard", "--node", "rack")
        with Client(home=site.home) as client:
            job = client.run(IMAGE, ["sh", "-c", TRAINING], name="training", results="out", on="rack")
            try:
                wait_for_copies(site, 1)
                worker.cli("down")
                for width in (1440, 390):
                    with open_window(browser, site, width=width) as window:
                        log_in(window)
                        page = window.open(f"/deployments/{job.id}/")
                        card = page.get_by_role("region", name="Results")
                        expect(card.locator("#results-copy")).to_contain_text("from")
                        with page.expect_download() as download:
                            page.get_by_role("link", name="Download results").click()
                        with tarfile.open(download.value.path()) as archive:
                            assert "out/weights.md5" in archive.getnames()
                        card.get_by_role("link", name="All").click()
                        expect(
                            page.get_by_text("rack is unreachable, so this is the site's copy")
                        ).to_be_visible()
                        expect(page.get_by_role("button", name="New folder")).to_have_count(0)
                        assert window.overflow() == 0
                        page.get_by_role("link", name="weights.md5", exact=True).click()
                        expect(page.locator(".files-text")).to_contain_text("  -")
                        assert window.complaints == []
            finally:
                worker.cli("machines", "worker", "--detach")
                job.stop()
