"""A sweep on a lent machine: its curves, and its best model in the browser, the command line and Python."""

import csv
import tarfile

import pytest
from playwright.sync_api import expect

from dmsweb.client import Client
from tests.e2e.browser import log_in, open_window
from tests.support.live.page_checks import check_page_in_chosen_windows
from tests.support.live.result_copies import IMAGE
from tests.support.live.sweep import RATES, TRAINING

pytestmark = [pytest.mark.xdist_group("lending"), pytest.mark.timeout(600)]


def test_best_model_of_a_sweep_is_found_and_downloaded(browser, sites, tmp_path):
    site, _ = sites
    project = tmp_path / "project"
    project.mkdir()
    # The time on a lender counts in whole seconds.
    (project / "train.sh").write_text(f"sleep 2; touch /tmp/finish{TRAINING}")
    with Client(home=site.home) as client, open_window(browser, site) as window:
        options = {"name": "rates", "upload": project, "results": "out", "on": "lender", "cpu": 0.2}
        sweep = client.run(IMAGE, ["sh", "train.sh"], grid={"LR": RATES[:2]}, **options)
        sweep.wait()
        log_in(window)
        page = window.open(f"/deployments/compare/?run={sweep.id}")
        expect(page.get_by_role("region", name="Best run")).to_contain_text("0.807", timeout=60_000)
        expect(page.locator(".comparison-notes")).to_have_count(0, timeout=60_000)
        overlay = page.get_by_role("img", name="val_accuracy of 2 runs by step")
        expect(overlay.locator("canvas")).to_be_visible()
        check_page_in_chosen_windows(window, "compare")
        overlay.locator(".u-over").hover()
        expect(page.locator(".comparison-readout:visible > li")).to_have_count(2)
        with page.expect_download() as saved:
            page.get_by_role("link", name="Download the best run").click()
        with tarfile.open(saved.value.path()) as archive:
            assert archive.extractfile("out/model.pt").read() == b"weights for 0.01\n"
        assert window.complaints == []

        printed = site.cli("compare", "rates", "--download", str(tmp_path / "best"))
        assert printed.stdout.splitlines()[1].split()[1:4] == ["rates#1", "0.01", "0.807"]
        assert (tmp_path / "best/out/model.pt").read_text() == "weights for 0.01\n"
        table = csv.DictReader(site.cli("compare", "rates", "--csv").stdout.splitlines())
        assert [row["LR"] for row in table] == ["0.01", "0.1"]
        comparison = client.compare(folder=project)
        assert comparison.best == sweep.tasks()[1].job
        assert comparison.document == site.json("compare", "rates")
        assert all(run["duration_s"] > 0 for run in comparison.runs)
