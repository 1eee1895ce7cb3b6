"""A job that uses free disk ends at the tightest of its limits, and never fills the machine."""

import shutil
import threading
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Quota
from node.models import Volume
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.billing import PartnerSite
from workers.executors.base import Cause
from workers.results.limits import ResultsLimit
from workers.runner import disk_limits

GIB = 1 << 30
RESOURCES = {"cpu": {"cores": 0.5}, "ram": {"size": "256MiB"}, "disk": {"size": "1GiB", "limit": "free"}}


@dataclass
class Machine:
    """A disk of 1,000 GiB, and an executor that notes how a job is ended."""

    free_gib: float = 500
    results_gib: float | None = 0
    detail: str = ""
    killed: bool = False
    stopped: threading.Event = field(default_factory=threading.Event)

    def run_inside(self, *_: object, **__: object) -> tuple[int, bytes]:
        if self.results_gib is None:
            return 127, b"du: not found\n"
        return 1, b"%d\ttotal\ndu: logs: No such file or directory\n" % (self.results_gib * (1 << 20))

    def remember_cause(self, execution_id: str, cause: Cause, detail: str) -> bool:
        is_first, self.detail = not self.detail, detail
        return is_first

    def stop(self, execution_id: str, grace_s: float) -> None:
        self.stopped.set()

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        self.killed, self.detail = True, detail


@pytest.fixture
def machine(db: None, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = Machine()
    monkeypatch.setattr(OUTSIDE, "probe", None)
    monkeypatch.setattr(disk_limits, "get_allocation_executor", lambda _: machine)
    monkeypatch.setattr(
        shutil, "disk_usage", lambda _: SimpleNamespace(total=1_000 * GIB, free=int(machine.free_gib * GIB))
    )
    return machine


def submit_job(offer_gib: int = 50, **changes: Any) -> Allocation:
    task = factories.make_allocation(resources=RESOURCES, results=["out", "logs"]) | changes
    node = factories.make_node(disk_bytes=offer_gib * GIB)
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"main": task})
    )
    deployment_advance(deployment.pk)
    return deployment.allocations.get()


def is_ended(job: Allocation, used_gib: float) -> bool:
    return job in disk_limits.enforce_free_disk(job.node, {job: int(used_gib * GIB)})


def record_version(job: Allocation, attempt: int, size_gib: int) -> None:
    job.results_versions.create(attempt=attempt, is_final=True, digest="a" * 64, size_bytes=size_gib * GIB)
    Volume.objects.create(
        node=job.node, owner=job.owner, folder="f", name=".files", settled_bytes=size_gib * GIB
    )


def list_notices(job: Allocation) -> list[str]:
    """Return the lines that also reach the job's site, if that is another one."""
    job.refresh_from_db()
    return job.timeline_lines.splitlines()


def test_job_is_limited_by_the_offer_minus_volumes_and_stored_results(machine: Machine) -> None:
    job = submit_job()
    Volume.objects.create(node=job.node, owner=job.owner, folder="f", name=".files", settled_bytes=10 * GIB)
    assert not is_ended(job, 40)
    assert is_ended(job, 41)
    assert f"the 50 GiB that {job.node.name} offers; it wrote 41 GiB" in machine.detail


def test_job_is_ended_above_its_disk_quota(machine: Machine) -> None:
    job = submit_job()
    Quota.objects.create(identity=job.owner, disk_bytes=20 * GIB)
    assert (is_ended(job, 20), is_ended(job, 21)) == (False, True)
    assert "quota of 20 GiB" in machine.detail


def test_jobs_on_other_nodes_draw_on_the_same_quota(machine: Machine) -> None:
    job, other = submit_job(), submit_job()
    Quota.objects.create(identity=job.owner, disk_bytes=20 * GIB)
    Allocation.objects.filter(pk=other.pk).update(
        owner=job.owner, node=factories.make_node(), status="running"
    )
    other.samples.create(at=timezone.now(), attempt=other.attempt, disk_used_bytes=6 * GIB)
    assert (is_ended(job, 15), is_ended(job, 16)) == (False, True)


def test_job_is_limited_by_the_share_of_one_owner(machine: Machine) -> None:
    job = submit_job()
    job.node.preferences = {"owner_share": 30.0}
    assert (is_ended(job, 15), is_ended(job, 16)) == (False, True)
    assert "30 %" in machine.detail


def test_job_is_limited_by_the_disk_in_its_contract(machine: Machine) -> None:
    partner = PartnerSite(factories.make_node())
    contract = partner.contract(resource_configuration={"disk": {"size": 8 * GIB}})
    guest = partner.guest("main", contract=contract, resources=RESOURCES)
    guest.run("main")
    assert (is_ended(guest.row("main"), 8), is_ended(guest.row("main"), 9)) == (False, True)
    assert f"the 8 GiB of {contract}" in machine.detail


def test_job_saves_and_ends_when_only_the_reserve_of_the_owner_is_free(machine: Machine) -> None:
    job = submit_job()
    machine.free_gib = 10
    assert not is_ended(job, 5)
    machine.free_gib = 9
    assert is_ended(job, 6) and machine.stopped.wait(10) and not machine.killed
    assert "keeps 10 GiB free for its owner" in machine.detail


def test_job_that_keeps_writing_into_the_reserve_is_killed(machine: Machine) -> None:
    machine.free_gib = 4
    assert is_ended(submit_job(), 11) and machine.killed


def test_job_within_its_reservation_never_ends(machine: Machine) -> None:
    machine.free_gib, machine.results_gib = 1, 1
    assert not is_ended(submit_job(), 1)


@pytest.mark.parametrize(("results_gib", "limit_gib"), [(10, 30), (None, 16)])
def test_space_is_left_for_copies_of_the_results(
    machine: Machine, results_gib: int | None, limit_gib: int
) -> None:
    job, machine.results_gib = submit_job(), results_gib
    assert (is_ended(job, limit_gib), is_ended(job, limit_gib + 1)) == (False, True)


def test_failed_measurement_of_the_results_does_not_end_the_job(machine: Machine) -> None:
    job, machine.results_gib = submit_job(), 1
    assert not is_ended(job, 30)
    machine.results_gib = None
    assert (is_ended(job, 35), is_ended(job, 37)) == (False, True)


def test_resumed_job_has_the_same_limit_as_its_first_attempt(machine: Machine) -> None:
    job, machine.results_gib = submit_job(), 10
    record_version(job, 1, 10)
    assert (is_ended(job, 30), is_ended(job, 31)) == (False, True)


def test_job_is_warned_once_before_its_limit(machine: Machine) -> None:
    job = submit_job()
    for used_gib in (0.9, 30, 41, 42):
        assert not is_ended(job, used_gib)
    [warning] = list_notices(job)
    assert "41 GiB of the 50 GiB" in warning and f"resize {job.deployment_id[:8]} --disk" in warning


def test_large_results_get_no_warning_and_space_for_their_copies(machine: Machine) -> None:
    job, machine.results_gib, machine.free_gib = submit_job(500), 100, 1_000
    assert (is_ended(job, 150), list_notices(job)) == (False, [])
    assert is_ended(job, 301)


def test_only_the_disk_of_its_owner_limits_the_results_of_a_job(machine: Machine) -> None:
    job, machine.free_gib = submit_job(500), 900
    ResultsLimit.for_job(job).require_space_to_restore(400 * GIB, 400 * GIB)
    with pytest.raises(Refusal, match="disk of this machine is too full"):
        ResultsLimit.for_job(job).require_space_to_restore(460 * GIB, 460 * GIB)
    job.node.preferences = {"owner_share": 10.0}
    assert ResultsLimit.for_job(job).disk_bytes == 50 * GIB
    Quota.objects.create(identity=job.owner, disk_bytes=20 * GIB)
    with pytest.raises(Refusal, match="they have 21 GiB, and it may use 20 GiB"):
        ResultsLimit.for_job(job).require_space_to_restore(21 * GIB)
    job.samples.create(at=timezone.now(), attempt=job.attempt, disk_used_bytes=90 * GIB)
    assert ResultsLimit.for_job(job).stored_max_bytes >= 90 * GIB  # it wrote them before the quota was set
