"""The thread that keeps the leases of jobs does only what the tasks are late with. The orchestrator is played."""

from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.services import ensure_peer_identity
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment, Job
from node.workers.rules import HOST_VARIABLE
from tests.support.deployments.fake_orchestrator import allocate
from tests.support.node.committed_job import ID, here, orchestrator  # noqa: F401 - fixtures
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import LocalSite
from tests.support.runner import InlineRunner
from workers.runtime import leases
from workers.runtime.leases import JobLeaseKeeper

pytestmark = [
    pytest.mark.ci,
    pytest.mark.django_db(transaction=True, databases=["default", "nonces"]),
    pytest.mark.postgresql,
]
LEASE_S = NUMBERS.job_lease_s
STOP_S = NUMBERS.sites_sweep_s + NUMBERS.lapse_stop_grace_s


@pytest.fixture
def killed(orchestrator: FakeSite, monkeypatch: pytest.MonkeyPatch) -> list[str]:  # noqa: F811
    """Let the job run with a lease, and return the executions that are killed."""
    allocate(ensure_peer_identity(orchestrator.did), lease_s=LEASE_S)
    Allocation.objects.update(status=Allocation.Status.RUNNING, execution_id="one-1")
    found: list[str] = []
    engine = SimpleNamespace(kill=lambda execution_id, *_: found.append(execution_id))
    monkeypatch.setattr(leases, "get_executors", lambda _: {"process": engine, "docker": engine})
    return found


@pytest.fixture
def keeper(here: LocalSite) -> JobLeaseKeeper:  # noqa: F811
    return JobLeaseKeeper(here.node, InlineRunner(here.node.pk))


def silent_for(seconds: float, *, due: bool = True) -> None:
    now = timezone.now()
    Job.objects.update(confirmed_at=now - timedelta(seconds=seconds), next_at=now + timedelta(hours=not due))


def renewed() -> bool:
    return timezone.now() - Job.objects.get().confirmed_at < timedelta(seconds=NUMBERS.job_report_s)


@pytest.mark.usefixtures("killed")
@pytest.mark.parametrize("lease_s", [LEASE_S, 0.0, 3_600.0])
@pytest.mark.parametrize(("silent_s", "late"), [(NUMBERS.job_report_s, False), (LEASE_S / 2, True)])
def test_lease_thread_sends_a_report_only_when_the_periodic_task_is_late(
    keeper: JobLeaseKeeper, lease_s: float, silent_s: float, late: bool
) -> None:
    Job.objects.update(lease_s=lease_s)
    silent_for(silent_s)
    keeper.enforce_leases()
    assert renewed() is late


def test_job_is_killed_when_its_stop_grace_period_is_over(keeper: JobLeaseKeeper, killed: list[str]) -> None:
    silent_for(LEASE_S + STOP_S + 1, due=False)
    for _ in range(2):
        keeper.enforce_leases()
    assert killed == ["one-1"]
    assert (Job.objects.get().lapsed, Deployment.objects.get().status) == (True, "Failed")


def test_a_late_answer_does_not_save_a_job_whose_lease_was_over(
    keeper: JobLeaseKeeper, killed: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    silent_for(LEASE_S + 0.1, due=False)
    deployment_advance(ID)
    keeper.enforce_leases()
    assert killed == []
    silent_for(0, due=False)
    later = timezone.now() + timedelta(seconds=STOP_S)
    monkeypatch.setattr(leases, "timezone", SimpleNamespace(now=lambda: later))
    keeper.enforce_leases()
    assert killed == ["one-1"]


def test_a_worker_node_kills_only_what_the_host_node_has_ended(
    keeper: JobLeaseKeeper, killed: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its clock may be ahead, and it lacks the key for reports."""
    monkeypatch.setenv(HOST_VARIABLE, "did:key:zhost")
    silent_for(LEASE_S + STOP_S + 1)
    keeper.enforce_leases()
    assert (killed, renewed(), Job.objects.get().lapsed) == ([], False, False)
    deployment_advance(ID)
    keeper.enforce_leases()
    assert killed == ["one-1"]


def test_next_round_of_a_job_does_not_inherit_the_previous_expiry(
    keeper: JobLeaseKeeper, killed: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    silent_for(LEASE_S + 0.1, due=False)
    deployment_advance(ID)
    keeper.enforce_leases()
    Deployment.objects.update(desired="run", failure="")
    Allocation.objects.update(desired="run")
    Job.objects.update(epoch=2, lapsed=False)
    silent_for(0, due=False)
    later = timezone.now() + timedelta(seconds=STOP_S)
    monkeypatch.setattr(leases, "timezone", SimpleNamespace(now=lambda: later))
    keeper.enforce_leases()
    assert killed == []
