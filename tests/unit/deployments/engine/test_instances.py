"""An allocation that moves gets a new instance; one that starts again where it was gets another attempt."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.services import lifecycle
from deployments.engine import desired_state
from deployments.engine.advance import deployment_advance, handle_freed_resources
from deployments.machines.loss import handle_node_heartbeat
from deployments.models import Allocation, AllocationSample, AllocationTombstone, Deployment
from deployments.removal.services import delete_ended_deployments, purge_deleted_deployments
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.usage.services import compute_uncounted_usage
from deployments.volumes.selectors import list_volume_mounts, map_mounting_allocations
from node.machines.services.drain import mark_node_draining
from node.models import Node, Reservation, Volume
from tests.support.deployments import factories
from tests.support.deployments.lost_nodes import Three, lose_for_good, start_deployment

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def move(deployment: Deployment) -> Allocation:
    """Lose the node of a deployment's one allocation until that runs elsewhere, and return the new instance."""
    before = deployment.allocations.get()
    lose_for_good(before.node)
    assert deployment_advance(deployment.pk) == states.UPDATING
    after = deployment.allocations.get()
    assert factories.started(after)
    assert deployment_advance(deployment.pk) == states.RUNNING
    handle_node_heartbeat(before.node, timezone.now())
    return after


def test_a_moved_allocation_keeps_its_old_row_with_attempts_and_samples(three: Three) -> None:
    deployment, first = start_deployment(three[0])
    AllocationSample.objects.create(allocation=first, attempt=1)
    second = move(deployment)
    first.refresh_from_db()
    assert (second.pk, second.public_id, second.replaces) == (f"{first.pk}~2", first.pk, first)
    assert (second.dns_name, second.node != first.node) == (first.dns_name, True)
    assert (first.current, first.desired, first.status, first.reason) == (
        False,
        "retire",
        "failed",
        "node_lost",
    )
    assert list(first.attempts.values_list("number", "cause")) == [(1, "node_lost")]
    assert list(second.attempts.values_list("number", "cause")) == [(2, "")]
    assert (first.samples.count(), second.samples.count()) == (1, 0)
    assert list(Reservation.objects.values_list("allocation_id", "node")) == [(second.pk, second.node_id)]


def test_replaced_failed_instance_does_not_fail_the_deployment(three: Three) -> None:
    deployment, _ = start_deployment(three[0])
    second = move(deployment)
    assert Deployment.objects.get().reason == ""
    desired_state.request_allocation_stop(second, actor="", name="alice")
    factories.report_ended(second, "stopped")
    assert deployment_advance(deployment.pk) == states.COMPLETED


def test_restart_and_start_are_attempts_of_the_current_instance(three: Three) -> None:
    deployment, first = start_deployment(three[0])
    second = move(deployment)

    def runs_again() -> None:
        assert factories.started(second)
        assert deployment_advance(deployment.pk) == states.RUNNING

    desired_state.request_allocation_restart(second, actor="", name="alice")
    factories.report_ended(second, "stopped")
    runs_again()
    request_deployment_stop(deployment, StopRequested("alice"))
    deployment_advance(deployment.pk)
    factories.report_ended(second, "stopped")
    assert deployment_advance(deployment.pk) == states.COMPLETED
    desired_state.start_ended_deployment(deployment.pk, actor="", name="alice", now=timezone.now())
    runs_again()
    assert set(deployment.instances.values_list("pk", "attempt")) == {(first.pk, 1), (second.pk, 4)}
    assert list(second.attempts.values_list("number", flat=True)) == [2, 3, 4]
    assert Reservation.objects.get().allocation_id == second.pk


def test_each_started_instance_has_usage_and_a_tombstone(three: Three) -> None:
    deployment, first = start_deployment(three[0])
    AllocationSample.objects.create(allocation=first, attempt=1)
    second = move(deployment)
    AllocationSample.objects.create(allocation=second, attempt=2)
    assert {row.node_id for row in compute_uncounted_usage(timezone.now())} == {first.node_id, second.node_id}
    request_deployment_stop(deployment, StopRequested("alice"))
    deployment_advance(deployment.pk)
    factories.report_ended(second, "stopped")
    deployment_advance(deployment.pk)
    assert (
        delete_ended_deployments([deployment.pk], actor="")
        == purge_deleted_deployments(lambda key: None)
        == 1
    )
    stones = AllocationTombstone.objects.values_list("allocation_id", "node_name", "reason")
    assert set(stones) == {
        (first.instance_id, first.node.name, "node_lost"),
        (second.public_id, second.node.name, "stopped"),
    }


def test_volume_lists_an_unplaced_allocation_once(three: Three) -> None:
    volume = {"type": "local", "src": "rows", "mount_destination": "/rows"}
    nodes = {"here": {"allocations": ["one"], "failure_recovery": "redeploy"}}
    tree = factories.make_ensemble(
        {"one": factories.make_allocation("service", volume=[volume])}, nodes=nodes
    )
    deployment = factories.submit_ensemble(three[0], factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    factories.started(row)
    deployment_advance(deployment.pk)
    rows = Volume.objects.create(node=row.node, owner=row.owner, folder="alice", name="rows")
    Node.objects.update(draining_at=timezone.now())
    lose_for_good(row.node)
    assert deployment_advance(deployment.pk) == states.UPDATING
    assert [mount.waits for mount in list_volume_mounts(rows, map_mounting_allocations([rows])[rows.pk])] == [
        True
    ]


def is_drained(node: Node) -> bool:
    handle_freed_resources(Node.objects.get(pk=node.pk))
    return Node.objects.get(pk=node.pk).drained_at is not None


@pytest.mark.parametrize(("recovery", "moves"), [("redeploy", True), ("restart", False)])
def test_a_node_that_is_lost_during_a_drain_is_like_any_lost_node(
    three: Three, recovery: str, moves: bool
) -> None:
    deployment, row = start_deployment(three[0], failure_recovery=recovery)
    mark_node_draining(row.node, reason="a new disk", actor="", now=timezone.now())
    assert deployment_advance(deployment.pk) == states.RUNNING
    lose_for_good(row.node)
    assert deployment_advance(deployment.pk) == (states.UPDATING if moves else states.RUNNING)
    assert (deployment.allocations.get().node != row.node, is_drained(row.node)) == (moves, moves)


def test_deployment_stopped_by_a_drain_does_not_move_when_its_node_is_lost(three: Three) -> None:
    deployment, row = start_deployment(three[0])
    mark_node_draining(row.node, reason="a new disk", actor="", now=timezone.now())
    request_deployment_stop(deployment, StopRequested("alice"))
    assert deployment_advance(deployment.pk) == states.SHUTTING_DOWN
    lose_for_good(row.node)
    assert deployment_advance(deployment.pk) == states.COMPLETED
    assert (Deployment.objects.get().outcome, deployment.instances.count()) == ("unconfirmed", 1)
    assert is_drained(row.node)


def test_unplaced_deployment_can_be_stopped_and_started_again(three: Three) -> None:
    deployment, row = start_deployment(three[0])
    Node.objects.update(draining_at=timezone.now())
    lose_for_good(row.node)
    assert deployment_advance(deployment.pk) == states.UPDATING
    request_deployment_stop(deployment, StopRequested("alice"))
    assert deployment_advance(deployment.pk) == states.COMPLETED
    Node.objects.update(draining_at=None)
    deployment.bid_requests.update(created_at=timezone.now() - timedelta(minutes=1))
    desired_state.start_ended_deployment(deployment.pk, actor="", name="alice", now=timezone.now())
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    assert deployment.allocations.get().replaces == row


def test_retention_keeps_only_the_newest_replaced_instances(
    three: Three, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, "NUMBERS", replace(NUMBERS, replaced_instances_max=2))
    deployment, first = start_deployment(three[0])
    AllocationSample.objects.create(allocation=first, attempt=1)
    keys = [first.pk, *(move(deployment).pk for _ in range(5))]
    Allocation.objects.filter(pk=keys[1]).update(held_bytes=1)
    lines, now = deployment.events.count(), timezone.now()
    assert lifecycle.prune_replaced_instances(now) == 0  # their usage may not be counted yet
    assert lifecycle.prune_replaced_instances(now + timedelta(days=2)) == 2
    assert set(deployment.instances.values_list("pk", flat=True)) == {keys[1], *keys[3:]}
    assert deployment.events.count() == lines
    assert (move(deployment).attempt, deployment.allocations.get().pk) == (7, f"{first.pk}~7")


@pytest.mark.parametrize("others", [[], ["db"]])
@pytest.mark.parametrize("has_init", [False, True])
def test_timeline_does_not_count_a_failed_start_as_started(others: list[str], has_init: bool) -> None:
    ensemble = factories.make_ensemble(
        {name: factories.make_allocation("service") for name in ("broken", *others)}
    )
    deployment = factories.submit_ensemble(factories.make_node(), factories.make_owner(), ensemble)
    deployment_advance(deployment.pk)
    for name in others:
        factories.started(deployment.allocations.get(name=name))
    if has_init:  # it starts, and only then looks for the command
        factories.started(deployment.allocations.get(name="broken"))
        deployment_advance(deployment.pk)
    factories.report_ended(deployment.allocations.get(name="broken"), "start_failed", None)
    deployment_advance(deployment.pk)
    starts = deployment.events.filter(text__endswith=" started").values_list("text", flat=True)
    assert list(starts) == [f"{name} started" for name in others]


def test_start_event_has_the_own_name_of_the_service_and_its_machine() -> None:
    node = factories.make_node()
    ensemble = factories.make_ensemble({"worker": factories.make_allocation("service")})
    deployment = factories.submit_ensemble(node, factories.make_owner(), ensemble)
    deployment_advance(deployment.pk)
    factories.started(deployment.allocations.get())
    event = deployment.events.get(code="service_started")
    assert (event.text, event.fields["machine"]) == ("worker started", node.name)
