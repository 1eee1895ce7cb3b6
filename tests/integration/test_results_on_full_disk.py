"""A job whose machine has no space for its log or its results waits, and then continues without a loss."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from deployments.engine.advance import deployment_advance
from tests.support import runner
from tests.support.deployments import factories
from tests.support.executors.each_executor import executor, node
from tests.support.executors.waiting import has_ended, wait_until
from tests.support.resumed_jobs import build_job, list_copied_files
from workers.streams.log.storage import get_logs_root

__all__ = ["executor", "node"]
pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.parametrize("executor", ["docker"], indirect=True),
    pytest.mark.usefixtures("executor"),
]
TRAIN = """echo found $(ls out); rm -f out/uploaded; head -c 3000000 /dev/urandom > out/epoch$(ls out | wc -l)
    seq 100000 >&2; exit 1"""


@contextmanager
def limit_space(folder: Path, size: str) -> Iterator[None]:
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "small", folder], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


def launch_job(node):
    owner = factories.make_owner()
    deployment = factories.submit_ensemble(node, owner, build_job(owner, TRAIN))
    deployment_advance(deployment.pk)
    return deployment, deployment.allocations.get()


def wait_for_disk_wait(job):
    runner.start_allocation(job.pk)
    wait_until(lambda: has_ended(job) or job.is_waiting_for_disk, "the program ended")
    assert job.is_waiting_for_disk and f"the disk of {job.node.name} is full" in job.progress


def finish_attempt(deployment, job):
    wait_until(lambda: has_ended(job), "the job ended")
    wait_until(lambda: deployment_advance(deployment.pk) in ("Failed", "Completed"), "the deployment ended")


def test_log_is_not_cut_off_by_a_full_disk_and_results_can_be_copied_meanwhile(node):
    deployment, job = launch_job(node)
    with limit_space(get_logs_root(), "64k"):
        wait_for_disk_wait(job)
        assert list_copied_files(job) == ({"out": 0, "out/epoch0": 3_000_000}, 0)
    finish_attempt(deployment, job)
    assert next(get_logs_root().glob(f"{deployment.pk}/*/stderr.log")).read_text().endswith("\n100000\n")
    assert (job.reason, job.held_bytes) == ("exit_code", 0)
