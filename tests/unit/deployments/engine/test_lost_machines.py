"""Redeployable instances of a lost local machine are placed again, but only after its lease has expired."""

from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from deployments.allocations.services.recovery import build_execution_id
from deployments.engine.advance import deployment_advance, list_lost_node_deployments
from deployments.machines.loss import handle_node_heartbeat, list_unfenced_instances
from deployments.models import Allocation, Deployment, Job
from deployments.quotas.services import set_quota
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from node.models import Node, Reservation
from node.workers.services import mark_node_offline
from tests.support.deployments import factories, updates
from tests.support.deployments.lost_nodes import LATE, mark_lost, mark_lost_long_ago, start_deployment

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def test_instance_is_redeployed_after_the_lease_of_its_machine_expires(
    three: tuple[Node, Node, Node],
) -> None:
    deployment, row = start_deployment(three[0])
    lost = row.node
    (other,) = {node.pk for node in three[1:]} - {lost.pk}
    mark_lost(lost)
    assert list_lost_node_deployments(timezone.now()) == []
    assert deployment_advance(deployment.pk) == states.RUNNING
    mark_lost_long_ago(lost)
    assert list_lost_node_deployments(timezone.now()) == [deployment.pk]
    assert deployment_advance(deployment.pk) == states.UPDATING
    again = deployment.allocations.get()
    assert (again.node_id, again.attempt, bool(again.execution_id)) == (other, 2, True)
    assert again.execution_id == build_execution_id(again) != row.execution_id
    assert list(Reservation.objects.values_list("node_id", flat=True)) == [other]
    factories.started(again)
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert list_lost_node_deployments(timezone.now()) == []
    timeline = list(deployment.events.values_list("text", flat=True))
    assert "looking for a machine again" in timeline
    assert timeline.count("one started") == 2


@pytest.mark.parametrize("node", [{"failure_recovery": "stay_down"}, {"peer": "it"}])
def test_stay_down_or_pinned_instance_waits_for_its_lost_machine(
    three: tuple[Node, Node, Node], node: dict[str, str]
) -> None:
    spec = {"peer": three[1].peer_id} if "peer" in node else node
    deployment, row = start_deployment(three[0], **spec)
    mark_lost(row.node)
    mark_lost_long_ago(row.node)
    assert deployment_advance(deployment.pk) == states.RUNNING
    handle_node_heartbeat(row.node, timezone.now())
    assert deployment.allocations.get().attempt == 1


def test_machine_that_returns_before_the_next_step_keeps_its_instances(
    three: tuple[Node, Node, Node],
) -> None:
    deployment, row = start_deployment(three[0])
    mark_lost(row.node)
    mark_lost_long_ago(row.node)
    assert list_lost_node_deployments(timezone.now()) == [deployment.pk]
    handle_node_heartbeat(row.node, timezone.now())
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert list(deployment.instances.values_list("pk", "status")) == [(row.pk, "running")]


def test_deployment_reports_that_a_lost_instance_cannot_be_placed(three: tuple[Node, Node, Node]) -> None:
    deployment, row = start_deployment(three[0])
    for node in three[1:]:
        if node.pk != row.node_id:
            Node.objects.filter(pk=node.pk).update(draining_at=timezone.now(), drain_reason="a new disk")
    mark_lost(row.node)
    mark_lost_long_ago(row.node)
    assert deployment_advance(deployment.pk) == states.UPDATING
    deployment.refresh_from_db()
    assert "the workload cannot be placed now" in deployment.reason
    assert list(deployment.instances.values_list("status", "reason")) == [("failed", "node_lost")]


def test_attempt_killed_by_fencing_is_restarted(
    three: tuple[Node, Node, Node],
) -> None:
    """The machine returns in time. Fencing is not a workload failure, so the restart policy does not apply."""
    deployment, row = start_deployment(three[0])
    mark_lost(row.node)
    handle_node_heartbeat(row.node, timezone.now())
    factories.report_ended(row, "cut_off", 137)
    row.refresh_from_db()
    assert (row.status, row.attempt) == ("pending", 2)
    assert deployment_advance(deployment.pk) == states.RUNNING


def test_a_shutdown_does_not_wait_for_a_lost_machine(three: tuple[Node, Node, Node]) -> None:
    deployment, row = start_deployment(three[0], failure_recovery="stay_down")
    mark_lost(row.node)
    request_deployment_stop(deployment, StopRequested("alice"))
    assert deployment_advance(deployment.pk) == states.COMPLETED
    row.refresh_from_db()
    assert (row.status, row.reason) == ("terminated", "unconfirmed")
    assert "removed when it is back" in row.detail
    assert not Reservation.objects.exists()
    # Nobody says that it has stopped before its worker has removed it.
    assert Deployment.objects.get(pk=deployment.pk).outcome == "unconfirmed"
    assert handle_node_heartbeat(row.node, timezone.now())
    row.refresh_from_db()
    assert (row.reason, Deployment.objects.get(pk=deployment.pk).outcome) == ("stopped", "stopped")


def test_a_shutdown_does_not_wait_for_a_machine_that_was_stopped(three: tuple[Node, Node, Node]) -> None:
    deployment, row = start_deployment(three[0])
    mark_node_offline(row.node, timezone.now())
    assert deployment_advance(deployment.pk) == states.RUNNING
    request_deployment_stop(deployment, StopRequested("alice"))
    assert deployment_advance(deployment.pk) == states.COMPLETED
    row.refresh_from_db()
    assert (row.status, "is offline" in row.detail) == ("terminated", True)


def test_shutdown_waits_for_instances_on_the_offline_host(three: tuple[Node, Node, Node]) -> None:
    deployment, row = start_deployment(three[0])
    Allocation.objects.update(node=three[0])
    mark_node_offline(three[0], timezone.now())
    request_deployment_stop(deployment, StopRequested("alice"))
    assert deployment_advance(deployment.pk) == states.SHUTTING_DOWN
    row.refresh_from_db()
    assert (row.status, row.stopping) == ("running", True)


def test_only_instances_without_redeploy_are_unfenced(three: tuple[Node, Node, Node]) -> None:
    _, stays = start_deployment(three[0]), start_deployment(three[0], failure_recovery="restart")
    unfenced = [list_unfenced_instances(node) for node in three]
    assert set().union(*unfenced) == {stays[1].pk}


def convert_to_job(row: Allocation, site: Identity, lease_s: float, *, whole: bool) -> None:
    Deployment.objects.filter(pk=row.deployment_id).update(site=site.did)
    Job.objects.create(
        deployment_id=row.deployment_id, site=site.did, epoch=1, lease_s=lease_s, generation=0 if whole else 1
    )


@pytest.mark.parametrize("whole", [False, True])
def test_leased_job_fails_when_its_machine_is_lost(
    three: tuple[Node, Node, Node],
    whole: bool,
) -> None:
    deployment, row = start_deployment(three[0])
    convert_to_job(row, factories.make_owner("another site"), 30.0, whole=whole)
    mark_lost(row.node)
    assert list_lost_node_deployments(timezone.now()) == []
    mark_lost_long_ago(row.node)
    assert list_lost_node_deployments(timezone.now()) == [deployment.pk]
    assert deployment_advance(deployment.pk) == states.FAILED
    deployment.refresh_from_db()
    assert deployment.reason == f"its machine {row.node.name} is lost"
    row.refresh_from_db()
    assert (row.status, row.reason) == ("failed", "node_lost")


@pytest.mark.parametrize("whole", [False, True])
def test_unleased_job_waits_for_its_lost_machine(three: tuple[Node, Node, Node], whole: bool) -> None:
    deployment, row = start_deployment(three[0], failure_recovery="stay_down")
    convert_to_job(row, factories.make_owner("another site"), 0.0, whole=whole)
    mark_lost(row.node)
    mark_lost_long_ago(row.node)
    assert deployment_advance(deployment.pk) == states.RUNNING


def build_movable_service(version: int, cores: float = 0.25) -> dict[str, Any]:
    ensemble = updates.make_service_ensemble(
        web=updates.make_service(version, cores=cores, update={"order": "stop-first"})
    )
    ensemble["nodes"]["here"]["failure_recovery"] = "redeploy"
    return ensemble


def lower_quota_during_update(host: Node, cores: float = 0.25) -> tuple[Deployment, Allocation]:
    """Return a deployment whose old instance has stopped, and its new instance, which is about to start."""
    deployment = factories.submit_ensemble(host, factories.make_owner(), build_movable_service(1))
    updates.run_until_settled(deployment)
    updates.change_ensemble(deployment, build_movable_service(2, cores))
    starting = deployment.instances.filter(version__number=2, desired="run").exclude(execution_id="")
    while deployment_advance(deployment.pk) and not starting.exists():
        assert updates.run_worker_step(deployment)
    set_quota(deployment.owner, {"cpu_centicores": 1})
    return deployment, starting.get()


def test_update_above_a_lowered_quota_survives_the_loss_of_its_machine(three) -> None:
    deployment, lost = lower_quota_during_update(three[0])
    mark_lost(lost.node)
    mark_lost_long_ago(lost.node)
    for _round in ("its former machine", "any machine"):
        deployment.bid_requests.update(created_at=timezone.now() - LATE)  # skips the pause between rounds
        updates.run_until_settled(deployment)
    instance = deployment.allocations.get()
    assert (instance.status, instance.workload.image) == ("running", "web:2")
    assert instance.node != lost.node


@pytest.mark.parametrize(("cores", "images"), [(0.25, ["web:1"]), (0.1, [])])
def test_failed_update_above_a_lowered_quota_rolls_back_unless_that_needs_more(three, cores, images) -> None:
    deployment, failing = lower_quota_during_update(three[0], cores)
    factories.report_ended(failing, "start_failed", None)
    updates.run_until_settled(deployment)
    assert [row.workload.image for row in deployment.instances.filter(status="running")] == images
