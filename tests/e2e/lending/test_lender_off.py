"""A training job on the lender, in order: while it runs, while the lender is off, and after the lender's return."""

import hashlib
import shutil

import pytest
from playwright.sync_api import expect

from dmsweb.client import Client
from tests.e2e.browser import log_in, open_window
from tests.support.live.operations import deploy, get_only_allocation, make_ensemble, wait_for_status
from tests.support.live.page_checks import check_page_in_chosen_windows
from tests.support.live.result_copies import IMAGE, list_copies, wait_for_copies
from tests.support.services import wait_for

pytestmark = [pytest.mark.xdist_group("lending"), pytest.mark.timeout(600)]
# It keeps its file open, as loggers do, behind newer folders. It logs a last row when the test creates a file.
TRAINING = """
mkdir -p out/logs; exec 3>out/logs/metrics.csv; sleep 1
head -c 3000000 /dev/urandom >out/weights; md5sum <out/weights >out/weights.md5
for i in $(seq 20); do mkdir out/checkpoint-$i; echo weights >out/checkpoint-$i/model.pt; done
echo 'step,train_loss,<img src=x>' >&3
i=0; while [ $i -lt 2000 ]; do i=$((i+1)); echo $i,$((900000 / (i+100) + i % 7 * 40))e-3,$((i/25))e-2; done >&3
until [ -e /tmp/finish ]; do date +%s >next; mv next out/time; sleep 0.5; done; printf 2001,nan,0.875 >&3
"""
CURVE = "train_loss: 0.628 at step 2,000"


@pytest.fixture(scope="module")
def earlier_copies(sites):
    """The copies that the jobs of other modules have left."""
    return list_copies(sites[0])


@pytest.fixture(scope="module")
def job(sites, earlier_copies):
    """The job, of whose results the site has a copy."""
    site, _ = sites
    with Client(home=site.home) as client:
        job = client.run(IMAGE, ["sh", "-c", TRAINING], name="training", results="out", on="lender")
        wait_for_copies(site, 2)
        yield job
        site.cli("stop", job.id, "--wait", check=False)


@pytest.fixture(scope="module")
def window(browser, sites):
    """A logged-in window. Tests leave the job's page, whose live updates keep both sites busy."""
    with open_window(browser, sites[0]) as opened:
        log_in(opened)
        yield opened


@pytest.fixture(scope="module")
def ended_task(sites):
    """A task that has ended on the lender, and whose log has reached the site."""
    site, _ = sites
    task = deploy(site, make_ensemble("echo out; echo err >&2", kind="task", executor="process"))
    wait_for_status(site, task, "Completed")
    wait_for(lambda: list(site.home.glob(f"work/deployments/{task}/*/attempt-1/.whole")), what="the kept log")
    return task


def list_snapshots(site):
    return list(site.home.glob("work/volumes/*/.files/snapshots/*"))


def test_curves_of_the_running_job_come_from_the_lender(sites, job, window):
    card = window.open(f"/deployments/{job.id}/").locator("#metrics")
    expect(card.get_by_role("img", name=CURVE).locator("canvas")).to_be_visible()
    expect(card).to_contain_text("<img src=x>")
    card.locator(".u-over").first.hover()
    expect(card.locator(".metrics-readout").first).to_contain_text("at step")
    check_page_in_chosen_windows(window, "job-metrics")
    window.page.goto("about:blank")
    assert "0.628 at step 2,000" in sites[0].cli("show", "training").stdout


@pytest.mark.usefixtures("job")
def test_older_copies_are_deleted_on_both_sites(sites, earlier_copies):
    site, lender = sites
    wait_for(lambda: len(list_copies(site) - earlier_copies) == 2, what="the deletion of the older copies")
    assert [len(list(folder.glob("bundles/*"))) <= 2 for folder in list_snapshots(lender)] == [True]


class TestWhileTheLenderIsOff:
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def outage(cls, sites, job, ended_task):
        """Stop the lender. It returns with a new certificate, which the site must accept from its signed record."""
        _, lender = sites
        port = lender.document["port"]
        lender.cli("down")
        yield
        shutil.rmtree(lender.home / "tls")
        lender.up("--port", str(port))

    def test_copy_serves_downloads(self, sites, job, tmp_path):
        with pytest.warns(UserWarning, match="lender is unreachable, so this is the site's copy"):
            (out,) = job.download(into=tmp_path)
        assert hashlib.md5((out / "weights").read_bytes()).hexdigest() in (out / "weights.md5").read_text()

        copied = sites[0].cli("deployments", "cp", f"{job.id}:/", str(tmp_path / "all"))
        assert " s ago" in copied.stderr
        (time,) = (tmp_path / "all").glob("**/out/time")
        assert time.read_text() == (out / "time").read_text()
        assert not list((tmp_path / "all").glob("**/paths.json"))

    def test_log_of_an_ended_task_stays_and_running_work_is_unreachable(self, sites, job, ended_task):
        site, _ = sites
        done = site.cli("logs", ended_task)
        assert (done.stdout + done.stderr).split() == ["out", "err"]
        assert get_only_allocation(site, ended_task)["exit_code"] == 0
        refused = site.cli("logs", job.id, check=False)
        assert (refused.returncode, "no connection" in refused.stderr + refused.stdout) == (1, True)
        assert site.cli("exec", job.id, "--", "true", check=False).returncode == 125


def test_job_ends_after_the_return_and_its_curves_come_from_the_stored_results(sites, job, window):
    site, lender = sites
    wait_for_copies(site, 1)
    site.cli("exec", "training", "--", "touch", "/tmp/finish")
    job.wait()

    page = window.open(f"/deployments/{job.id}/")
    last_curve = page.locator("#metrics").get_by_role("img", name="NaN or infinite since step 2,001")
    expect(last_curve).to_be_visible(timeout=60_000)
    assert job.metrics()["<img src=x>"]["values"][-1] == 0.875
    assert window.complaints == []
    wait_for(lambda: not list_snapshots(lender), what="the deletion of the lender's snapshots")
    assert not any("Traceback" in member.log("worker") for member in sites)
