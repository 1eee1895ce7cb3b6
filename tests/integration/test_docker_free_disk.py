"""A container that uses free disk writes beyond its reservation, and saves before it ends at the limit."""

import pytest

from deployments.models import Allocation
from node.models import Onboarding
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from tests.support.results import read_files
from workers.results.remote import AllocationResults
from workers.runner.disk_limits import enforce_disk_limit, enforce_free_disk, measure_results

__all__ = ["site"]
pytestmark = pytest.mark.django_db

MIB = 1 << 20
RESOURCES = {"cpu": {"cores": 0.5}, "ram": {"size": "256MiB"}, "disk": {"size": "4MiB", "limit": "free"}}
# Like Lightning, it exits with 0 after it has saved.
TRAIN = """trap 'echo saved > /out/last; exit 0' TERM
mkdir /out; head -c 20971520 /dev/zero > /scratch; head -c 8388608 /dev/zero > /out/model
while true; do sleep 0.1; done"""


def check_disk(job: Allocation) -> bool:
    """Do what the periodic check does, and return whether it ends the job."""
    return job in enforce_free_disk(job.node, {job: enforce_disk_limit(job)})


def test_job_saves_and_keeps_its_results_when_the_offer_runs_out(site: SteppedSite) -> None:
    task = make_container("sh", "-c", TRAIN, kind="task", resources=RESOURCES, results=["/out", "/missing"])
    deployment = site.deploy({"main": task})
    site.until(lambda: get_allocation(deployment, "main").status == "running", "the start")
    job = get_allocation(deployment, "main")
    site.until(lambda: (measure_results(job) or 0) >= 8 * MIB, "the checkpoint")
    assert not check_disk(job)

    # Its 28 MiB fit, but the copies of its results do not.
    Onboarding.objects.update(disk_bytes=40 * MIB)
    assert check_disk(get_allocation(deployment, "main"))
    site.until(lambda: get_allocation(deployment, "main").status != "running", "the end")

    job = get_allocation(deployment, "main")
    assert (job.status, job.reason, job.exit_code) == ("failed", "disk_limit", 0)
    assert "no space is left in the 40 MiB" in job.detail and "copies of its results need 16" in job.detail
    assert {"/out/model", "/out/last"} <= read_files(AllocationResults().open(job)).keys()
