"""Evicted work with kept containers waits for its machine, and continues in the same instances."""

from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.allocations.services.kept_containers import list_kept_containers
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import request_allocation_stop, start_ended_deployment
from deployments.machines.notice import sync_eviction_notices
from deployments.moves.services import move_deployment
from deployments.remote.services.part_messages import find_due_part_message
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.versions.pending_work import iter_unplaced_allocations
from node.machines.services.drain import clear_node_draining, mark_node_draining
from node.models import Onboarding, Reservation
from node.outside import OUTSIDE
from tests.support.deployments import factories, fake_provider
from tests.support.deployments.predicted_facts import check_predicted_facts
from tests.support.deployments.updates import (
    change_ensemble,
    make_service,
    make_service_ensemble,
    run_until_settled,
)
from tests.support.deployments.workspaces import deploy, make_workspace

__all__ = ["check_predicted_facts"]
pytestmark = pytest.mark.ci
with_provider = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])


@pytest.fixture
def node(monkeypatch, db):
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node()


def take_back(node, *, notice=timedelta()):
    now = timezone.now()
    mark_node_draining(
        node, reason="", actor="", now=now, move=True, until=None if notice is None else now + notice
    )
    node.refresh_from_db()
    sync_eviction_notices(node, now)


def ask_again(deployment):
    """Let the pause between two bidding rounds pass."""
    deployment.bid_requests.update(created_at=timezone.now() - timedelta(hours=1))
    run_until_settled(deployment)


def list_states(deployment):
    return [instance.standing for instance in deployment.instances.order_by("name", "round")]


@pytest.fixture
def paused(node):
    deployment = deploy(node)
    take_back(node)
    run_until_settled(deployment)
    return deployment


def test_workspace_waits_with_its_sidecar_although_another_machine_is_free(node):
    deployment = deploy(node, make_service_ensemble(lab=make_workspace(), sidecar=make_service()))
    factories.make_node()
    take_back(node, notice=timedelta(hours=1))
    run_until_settled(deployment)
    assert list_states(deployment) == ["running", "running"]

    take_back(node)
    run_until_settled(deployment)
    assert (deployment.status, list_states(deployment)) == ("Updating", ["paused", "paused"])
    assert "waits for its machine" in deployment.reason
    assert deployment.events.filter(text__contains="keeps the containers' files").count() == 1
    assert (
        list_kept_containers().count(),
        Reservation.objects.count(),
        len(list(iter_unplaced_allocations())),
    ) == (1, 0, 2)

    clear_node_draining(node, actor="")
    ask_again(deployment)
    assert (deployment.status, list_states(deployment)) == ("Running", ["running", "running"])


def test_paused_work_waits_while_the_owner_fills_the_machine(node, paused):
    clear_node_draining(node, actor="")
    own = deploy(node, make_service_ensemble(game=make_service(cores=2)))
    ask_again(paused)
    assert list_states(paused) == ["paused"]
    request_deployment_stop(own, StopRequested("alice"))
    run_until_settled(own)
    ask_again(paused)
    assert list_states(paused) == ["running"]


def test_paused_work_does_not_block_allocations_that_can_move(node):
    ensemble = make_service_ensemble(lab=make_workspace(), web=make_workspace())
    ensemble["nodes"] = {
        "a": {"allocations": ["lab"]},
        "b": {"allocations": ["web"], "failure_recovery": "redeploy"},
    }
    deployment = deploy(node, ensemble)
    take_back(node)
    run_until_settled(deployment)
    factories.make_node()
    for _ in range(3):
        ask_again(deployment)
    assert list_states(deployment) == ["paused", "terminated", "running"]
    assert deployment.events.get(text__contains="do not follow").text.startswith("web:")


@pytest.mark.parametrize("cause", ["move", "offboard"])
def test_paused_work_leaves_when_a_person_gives_up_its_files(node, paused, cause):
    other = factories.make_node()
    if cause == "move":
        move_deployment(paused, paused.owner, "", (), now=timezone.now(), deadline_s=None)
    else:
        Onboarding.objects.filter(node=node).delete()
    ask_again(paused)
    assert (paused.status, paused.allocations.get().node) == ("Running", other)
    assert paused.events.filter(text__contains="do not follow").exists()


def test_operator_can_move_services_with_a_drain(node):
    deployment = deploy(node)
    other = factories.make_node()
    take_back(node, notice=None)
    run_until_settled(deployment)
    assert deployment.allocations.get().node == other


def test_update_that_cannot_be_placed_keeps_the_paused_containers(node, paused):
    change_ensemble(paused, make_service_ensemble(lab=make_workspace(2)))
    for _ in range(3):
        ask_again(paused)
    assert (paused.update, list_states(paused)) == (None, ["paused"])


@pytest.mark.parametrize("whole", [True, False])
def test_stopping_paused_work_ends_its_wait_for_the_machine(node, paused, whole):
    if whole:
        request_deployment_stop(paused, StopRequested("alice"))
    else:
        request_allocation_stop(paused.allocations.get(), actor="", name="alice")
    clear_node_draining(node, actor="")
    ask_again(paused)
    assert (paused.status, list_states(paused)) == ("Completed", ["terminated"])
    start_ended_deployment(paused.pk, actor="", name="alice", now=timezone.now())
    run_until_settled(paused)
    assert list_states(paused) == ["running"]


@with_provider
def test_job_evicted_by_a_provider_resumes_on_that_provider(here, there):
    deployment = fake_provider.start_remote_deployment(
        here, there, allocations=make_service_ensemble(one=make_workspace())["allocations"]
    )
    fake_provider.step_parts(deployment)
    there.status, there.states, there.lapsed = "Failed", {"one": "terminated"}, True
    fake_provider.deliver_report(there, deployment)
    deployment_advance(deployment.pk)
    assert list_states(deployment) == ["paused"]
    assert find_due_part_message(deployment.parts.get(), timezone.now()).payload["Asleep"]

    fake_provider.step_parts(deployment)
    there.status, there.states, there.lapsed = "Running", {"one": "running"}, False
    deployment_advance(deployment.pk)
    fake_provider.collect_bids(deployment)
    fake_provider.step_parts(deployment)
    assert list_states(deployment) == ["running"]
