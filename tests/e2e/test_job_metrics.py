"""The curves of a job on a lent machine: while it runs, while the lender is off, and after its end."""

import pytest
from playwright.sync_api import expect

from dmsweb.client import Client
from tests.e2e.browser import log_in, open_window
from tests.support.live.page_checks import check_page_layout
from tests.support.live.result_copies import IMAGE, wait_for_copies
from tests.support.live.timers import COPY_TIMERS
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import running_site

pytestmark = [pytest.mark.xdist_group("two_sites"), pytest.mark.timeout(600)]
# It keeps its file open, as loggers do, behind newer folders. It logs one more row for each file that the test creates.
TRAINING = """
mkdir -p out/logs; exec 3>out/logs/metrics.csv; sleep 1
for i in $(seq 20); do mkdir out/checkpoint-$i; echo weights >out/checkpoint-$i/model.pt; done
echo 'step,train_loss,<img src=x>' >&3
i=0; while [ $i -lt 2000 ]; do i=$((i+1)); echo $i,$((900000 / (i+100) + i % 7 * 40))e-3,$((i/25))e-2; done >&3
until [ -e /tmp/more ]; do date +%s >next; mv next out/time; sleep 0.5; done; echo 2001,0.375, >&3
until [ -e /tmp/finish ]; do date +%s >next; mv next out/time; sleep 0.5; done; printf 2002,nan,0.875 >&3
"""


@pytest.fixture
def sites():
    require("docker")
    require("assets")
    with running_site(COPY_TIMERS | {"DMS_SITE_NAME": "lender"}) as lender, running_site(COPY_TIMERS) as site:
        lender.cli("machines", "onboard")
        site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        yield site, lender


def test_curves_come_from_the_lender_then_the_copy_then_the_stored_results(browser, sites):
    site, lender = sites
    lender_port = lender.document["port"]
    with Client(home=site.home) as client, open_window(browser, site) as window:
        job = client.run(IMAGE, ["sh", "-c", TRAINING], name="training", results="out", on="lender")
        log_in(window)
        wait_for_copies(site, 1)
        page = window.open(f"/deployments/{job.id}/")
        card = page.locator("#metrics")
        expect(
            card.get_by_role("img", name="train_loss: 0.628 at step 2,000").locator("canvas")
        ).to_be_visible()
        expect(card).to_contain_text("<img src=x>")
        card.locator(".u-over").first.hover()
        expect(card.locator(".metrics-readout").first).to_contain_text("at step")
        check_page_layout(window, "job-metrics")

        site.cli("exec", "training", "--", "touch", "/tmp/more")
        # The list of files is kept for some time, and the page asks at intervals.
        expect(card.get_by_role("img", name="train_loss: 0.375 at step 2,001")).to_be_visible(timeout=60_000)
        assert "0.375 at step 2,001" in site.cli("show", "training").stdout

        wait_for_copies(site, 2)
        lender.cli("down")
        try:
            wait_for(lambda: site.json("show", "training").get("metrics", {}).get("notes"), timeout_s=120)
            page.reload()
            expect(card).to_contain_text("from the copy on this site")
            expect(card.get_by_role("img", name="train_loss: 0.375 at step 2,001")).to_be_visible()
        finally:
            lender.up("--port", str(lender_port))
        wait_for_copies(site, 1)

        site.cli("exec", "training", "--", "touch", "/tmp/finish")
        job.wait()
        expect(card.get_by_role("img", name="NaN or infinite since step 2,002")).to_be_visible(timeout=60_000)
        assert job.metrics()["<img src=x>"]["values"][-1] == 0.875
        assert window.complaints == []
