"""Deployments that stay stuck after a restart of the orchestrator are placed again or fail after a timeout."""

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine import observe
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, BidRequest, Deployment, Part
from deployments.rules import states
from deployments.services import deadlines
from deployments.statements.steps import StalledAfterRestart
from node.machines.services.hardware import WORKER_STARTED, record_node_event
from node.models import NodeEvent
from node.peers.rules.delivery import Unreachable
from node.statements import MachineOnline
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    make_messages_due,
    offer_capacity,
    simulate_silence,
    start_remote_deployment,
    step_parts,
    submit_deployment,
)
from tests.support.node.messaging import LocalSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
LIMIT_S = 60.0


def set_limits(monkeypatch: pytest.MonkeyPatch, **changes: Any) -> None:
    for module in (deadlines, observe):
        monkeypatch.setattr(module, "NUMBERS", replace(NUMBERS, **changes))


def simulate_restart(here: LocalSite, deployment: Deployment, seconds: float) -> None:
    """Let the worker have been started so long ago, when the deployment was where it is."""
    at = timezone.now() - timedelta(seconds=seconds)
    record_node_event(here.node, WORKER_STARTED, MachineOnline())
    NodeEvent.objects.filter(kind=WORKER_STARTED).update(at=at)
    Deployment.objects.filter(pk=deployment.pk).update(updated_at=at - timedelta(seconds=1))


def test_deployment_stuck_in_committing_is_placed_again(here: LocalSite, there: FakeProvider) -> None:
    there.last = "commit"
    deployment = submit_deployment(here)
    deadline_at = deployment.deadline_at
    collect_bids(deployment)
    step_parts(deployment)
    assert deployment_advance(deployment.pk) == states.COMMITTING
    simulate_restart(here, deployment, NUMBERS.restore_committing_s / 2)
    assert deployment_advance(deployment.pk) == states.COMMITTING
    assert Part.objects.get().state == Part.State.ALLOCATING
    simulate_restart(here, deployment, NUMBERS.restore_committing_s + 1)
    assert deployment_advance(deployment.pk) == states.PREPARING
    assert (Part.objects.get().state, BidRequest.objects.count()) == (Part.State.REVERTING, 1)
    there.other.failures, there.last, there.status = [], "", "Failed"
    make_messages_due(deployment)
    assert BidRequest.objects.latest("pk").asked == [there.other.did]
    there.status = "Provisioning"
    collect_bids(deployment)
    step_parts(deployment)
    assert again(deployment).status == states.RUNNING
    assert deployment.deadline_at == deadline_at
    assert deployment.events.filter(kind="status", fields__reason__code=StalledAfterRestart.code).count() == 1


def test_deployment_continues_if_all_sites_have_confirmed(here: LocalSite, there: FakeProvider) -> None:
    there.last = "commit"
    deployment = submit_deployment(here)
    collect_bids(deployment)
    step_parts(deployment)
    Part.objects.update(state=Part.State.ALLOCATED, observed_generation=F("generation"))
    simulate_restart(here, deployment, NUMBERS.restore_committing_s + 1)
    assert deployment_advance(deployment.pk) == states.PROVISIONING


@pytest.mark.parametrize("limit_s", [0.0, LIMIT_S])
def test_deployment_stuck_in_provisioning_is_placed_again_if_a_timeout_is_set(
    here: LocalSite, monkeypatch: pytest.MonkeyPatch, limit_s: float
) -> None:
    set_limits(monkeypatch, restore_provisioning_s=limit_s)
    offer_capacity(here)
    tree = factories.make_ensemble({name: factories.make_allocation("service") for name in ("one", "two")})
    deployment = factories.submit_ensemble(here.node, here.root, tree)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    instance = Allocation.objects.get(name="one")
    factories.started(instance)
    simulate_restart(here, deployment, LIMIT_S + 1)
    assert deployment_advance(deployment.pk) == (states.PREPARING if limit_s else states.PROVISIONING)
    instance.refresh_from_db()
    assert instance.stopping is bool(limit_s)
    if limit_s:
        for row in Allocation.objects.exclude(status="terminated"):
            factories.report_ended(row, "stopped", None)
        assert deployment_advance(deployment.pk) == states.PROVISIONING
        assert again(deployment).attempt == 2
        assert set(deployment.allocations.values_list("status", "desired")) == {("pending", "run")}


def test_failed_deployment_is_not_retried_after_a_restart(
    here: LocalSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_limits(monkeypatch, restore_provisioning_s=LIMIT_S)
    offer_capacity(here)
    deployment = factories.submit_ensemble(
        here.node, here.root, factories.make_ensemble({"one": factories.make_allocation()})
    )
    deployment_advance(deployment.pk)
    Allocation.objects.update(status="failed", reason="exit_code")
    simulate_restart(here, deployment, LIMIT_S + 1)
    assert deployment_advance(deployment.pk) == states.FAILED


@pytest.mark.parametrize("limit_s", [0.0, LIMIT_S])
def test_deployment_on_a_silent_site_fails_if_a_timeout_is_set(
    here: LocalSite, there: FakeProvider, monkeypatch: pytest.MonkeyPatch, limit_s: float
) -> None:
    set_limits(monkeypatch, restore_running_s=limit_s)
    deployment = start_remote_deployment(here, there)
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    simulate_restart(here, deployment, LIMIT_S + 1)
    simulate_silence(timedelta(seconds=LIMIT_S))  # it was heard of since the start
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert simulate_silence(timedelta(seconds=2 * LIMIT_S)) == [deployment.pk]
    assert deployment_advance(deployment.pk) == (states.FAILED if limit_s else states.RUNNING)
    # It may run there still, and is stopped as soon as that can be said.
    there.other.failures, there.told = [], []
    make_messages_due(deployment)
    assert there.told == (["revert"] if limit_s else ["state"])


def test_abandoned_site_is_reported_once_while_the_rest_runs(here: LocalSite, there: FakeProvider) -> None:
    offer_capacity(here)
    allocations = {name: factories.make_allocation("service") for name in ("one", "two")}
    nodes = {
        "n": {"allocations": ["one"], "peer": there.peer_id},
        "m": {"allocations": ["two"], "peer": here.node.peer_id},
    }
    deployment = submit_deployment(here, allocations=allocations, nodes=nodes)
    collect_bids(deployment)
    step_parts(deployment)
    factories.started(Allocation.objects.get(name="two"))
    assert deployment_advance(deployment.pk) == states.RUNNING
    gone = timezone.now() - timedelta(seconds=NUMBERS.job_orphaned_s + 1)
    Part.objects.update(heard_at=gone, lost_at=gone, problem={"parted": "it has ended the agreement"})
    deployment_advance(deployment.pk)
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert deployment.events.filter(text__contains="has ended its agreement with this site").count() == 1
