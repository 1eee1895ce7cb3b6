"""A job that a machine cannot start tries the other machines, and an array stays away from that machine."""

from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.allocations.rules.start_faults import START_MACHINES_MAX
from deployments.bids.services.constraints import AVOIDANCE
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.models import Allocation, Deployment
from deployments.rules.failures import Cause
from node.models import Node
from node.notices.models import Notice
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.arrays import TASK, Batch, ask
from tests.support.web.people import People, people  # noqa: F401

pytestmark = pytest.mark.ci


@pytest.fixture
def site(people: People, monkeypatch: pytest.MonkeyPatch) -> People:  # noqa: F811
    monkeypatch.setattr(OUTSIDE, "probe", None)
    factories.make_node()
    return people


def place(site: People, ensemble: dict[str, object] = TASK, **options: object) -> Deployment:
    job = factories.submit_ensemble(site.node, site.identity("alice"), ensemble, **options)
    deployment_advance(job.pk)
    return job


def fail_start(job: Deployment, cause: Cause = Cause.IMAGE_UNAUTHORIZED) -> Node:
    """Let the pending start fail, and return its machine."""
    instance = job.instances.get(status="pending")
    factories.report_ended(instance, cause, None)
    deployment_advance(job.pk)
    job.refresh_from_db()
    return instance.node


@pytest.mark.parametrize("cause", [Cause.IMAGE_UNAUTHORIZED, Cause.INSTALL_FAILED, Cause.GPU_UNUSABLE])
def test_job_runs_on_another_machine_without_a_notification(site: People, cause: Cause) -> None:
    job = place(site)
    broken = fail_start(job, cause)
    factories.started(job.allocations.get())
    assert deployment_advance(job.pk) == "Running"
    assert job.allocations.get().node != broken
    assert not Notice.objects.exists()


@pytest.mark.parametrize("machines", [2, START_MACHINES_MAX + 1])
def test_job_that_starts_nowhere_fails_with_its_cause_and_can_be_started_again(
    site: People, machines: int
) -> None:
    for _ in range(machines - 2):
        factories.make_node()
    job = place(site, queue=True)
    tries = min(machines, START_MACHINES_MAX)
    assert len({fail_start(job) for _ in range(tries)}) == tries
    assert (job.status, job.reasons[0]["check"]) == ("Failed", Cause.IMAGE_UNAUTHORIZED)

    start_ended_deployment(job.pk, actor="", name="alice", now=timezone.now())
    deployment_advance(job.pk)
    fail_start(job)
    assert job.status == "Provisioning"


@pytest.mark.parametrize(("queue", "status"), [(True, "Preparing"), (False, "Failed")])
def test_job_waits_for_a_busy_machine_only_in_the_queue(site: People, queue: bool, status: str) -> None:
    large = factories.make_allocation()
    large["resources"]["cpu"]["cores"] = 2
    ensemble = factories.make_ensemble({"main": large})
    place(site, ensemble)
    job = place(site, ensemble, queue=queue)
    fail_start(job)
    assert (job.status, job.instances.count()) == (status, 1)
    assert queue or "image unauthorized" in job.reason


def test_crash_of_a_program_is_not_blamed_on_its_machine(site: People) -> None:
    job = place(site)
    factories.started(job.allocations.get())
    factories.report_ended(job.allocations.get(), Cause.DISK_LIMIT, 1)
    assert (deployment_advance(job.pk), job.instances.count()) == ("Failed", 1)


def test_job_that_lost_its_machine_passes_one_that_cannot_start_it(site: People) -> None:
    factories.make_node()
    job = place(site)
    factories.started(job.allocations.get())
    deployment_advance(job.pk)
    factories.report_ended(job.allocations.get(), Cause.GPU_FAILED, None)
    deployment_advance(job.pk)
    job.bid_requests.update(
        created_at=timezone.now() - timedelta(minutes=1)
    )  # rounds have a pause between them
    broken = fail_start(job)
    assert job.instances.get(status="pending").node != broken


def test_array_loses_no_task_to_a_broken_machine_and_stops_sending_it_tasks(site: People) -> None:
    owner, broken = site.identity("alice"), Node.objects.exclude(pk=site.node.pk).get()
    array = Batch(site.node, owner, ask(owner, "array/new", Ensemble=TASK, Indices="1-12%2")["Array"]["ID"])
    refused = Allocation.objects.filter(node=broken)

    def run_tasks() -> None:
        array.feed()
        for job in Deployment.objects.filter(completed_at=None):
            deployment_advance(job.pk)
        for instance in refused.filter(status="pending"):
            fail_start(instance.deployment)
        for instance in Allocation.objects.filter(status="pending"):
            factories.started(instance)
            factories.report_ended(instance, Cause.COMPLETED)
            deployment_advance(instance.deployment_id)

    for _ in range(4):
        run_tasks()
    assert refused.count() == 1

    long_ago = timezone.now() - AVOIDANCE - timedelta(minutes=1)
    refused.update(created_at=long_ago, ended_at=long_ago)
    for _ in range(3):
        run_tasks()
    assert (refused.count(), array.row.state, array.row.done) == (2, "completed", 12)
