"""A job whose machine has no space for its log or its results waits, and then continues without a loss."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from tests.support import runner
from tests.support.deployments import factories
from tests.support.executors.each_executor import executor, node
from tests.support.executors.waiting import has_ended, wait_until
from tests.support.resumed_jobs import build_job, list_copied_files, read_output, run_attempt, start
from workers.storage.results.store import ResultsStore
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


def launch_job(node, script=TRAIN):
    owner = factories.make_owner()
    deployment = factories.submit_ensemble(node, owner, build_job(owner, script))
    deployment_advance(deployment.pk)
    return deployment, deployment.allocations.get()


def wait_for_disk_wait(job):
    runner.start_allocation(job.pk)
    wait_until(lambda: has_ended(job) or job.is_waiting_for_disk, "the program ended")
    assert job.is_waiting_for_disk and f"the disk of {job.node.name} is full" in job.progress


def finish_attempt(deployment, job):
    wait_until(lambda: has_ended(job), "the job ended")
    wait_until(lambda: deployment_advance(deployment.pk) in ("Failed", "Completed"), "the deployment ended")


def stop_job(deployment, job):
    request_deployment_stop(deployment, StopRequested("owner"))
    deployment_advance(deployment.pk)
    runner.stop_allocation(job.pk)
    job.refresh_from_db()


def test_log_is_not_cut_off_by_a_full_disk(node):
    deployment, job = launch_job(node)
    with limit_space(get_logs_root(), "64k"):
        wait_for_disk_wait(job)
    finish_attempt(deployment, job)
    assert next(get_logs_root().glob(f"{deployment.pk}/*/stderr.log")).read_text().endswith("\n100000\n")


@pytest.mark.ci
def test_results_can_be_copied_during_the_wait_and_are_stored_when_there_is_space(node, monkeypatch):
    deployment, job = launch_job(node)
    with monkeypatch.context() as patch:
        patch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 1 << 60)
        wait_for_disk_wait(job)
        assert list_copied_files(job) == ({"out": 0, "out/epoch0": 3_000_000}, 0)
    finish_attempt(deployment, job)
    assert (job.reason, job.held_bytes) == ("exit_code", 0)
    assert read_output(start(deployment)) == "found epoch0"


def test_job_that_answers_a_stop_with_exit_code_0_waits_and_is_not_finished(node):
    script = "trap 'head -c 3000000 /dev/urandom > out/saved; exit 0' TERM; ls out; touch out/ready; sleep 60 & wait"
    deployment, job = launch_job(node, script)
    runner.start_allocation(job.pk)
    job.refresh_from_db()
    wait_until(lambda: "out/ready" in list_copied_files(job)[0], "the trap was set")
    with limit_space(ResultsStore.for_job(job).root, "1m"):
        for _ in range(2):
            stop_job(deployment, job)
            assert job.is_waiting_for_disk
    wait_until(lambda: stop_job(deployment, job) or job.ended_at is not None, "the job ended")
    assert (job.reason, job.results_versions.get().size_bytes > 3_000_000) == ("stopped", True)


def test_stop_ends_the_wait_and_the_job_continues_with_the_last_whole_results(node, monkeypatch):
    deployment, job = launch_job(node)
    run_attempt(deployment)
    with monkeypatch.context() as patch:
        start_ended_deployment(deployment.pk, actor="", name="owner", now=timezone.now())
        deployment_advance(deployment.pk)
        patch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 1 << 60)
        wait_for_disk_wait(job)
        stop_job(deployment, job)
    finish_attempt(deployment, job)
    assert "out/epoch1" in list_copied_files(job)[0]
    with pytest.raises(Refusal, match="a start deletes the results"):
        start(deployment)
    assert read_output(start(deployment, force=True)) == "found epoch0"
    assert "with the results of attempt 1" in str(deployment.events.get(code="results_passed_over").statement)
