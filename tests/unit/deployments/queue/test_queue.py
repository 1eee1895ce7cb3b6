"""Waiting for room: in the order of arrival, with the reason shown, within limits, and never for the impossible."""

from datetime import timedelta
from importlib import import_module
from types import SimpleNamespace
from typing import Any

import pytest
from django.apps import apps
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import (
    RESOURCES_FREED_TASK,
    deployment_advance,
    handle_freed_resources,
    list_advanceable_deployments,
)
from deployments.models import BidRequest, Deployment
from deployments.placement import commit
from deployments.queue.services import queue
from deployments.queue.services.queue import compute_queue_ranks
from deployments.queue.services.turns import QueueSnapshot
from deployments.rules import states
from node.models import Node, Onboarding
from node.outside import OUTSIDE
from tests.support.deployments import factories

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)


@pytest.fixture
def node() -> Node:
    return factories.make_node()


@pytest.fixture
def owner() -> Identity:
    return factories.make_owner()


def sized(cores: float, **root: Any) -> dict[str, Any]:
    resources = {"cpu": {"cores": cores}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}}
    return factories.make_ensemble({"one": factories.make_allocation("service", resources=resources)}, **root)


def deploy(node: Node, owner: Identity, cores: float, **asked: Any) -> Deployment:
    deployment = factories.submit_ensemble(node, owner, sized(cores), **asked)
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    return deployment


def end(node: Node, deployment: Deployment) -> None:
    Deployment.objects.filter(pk=deployment.pk).update(desired="stop")
    deployment_advance(deployment.pk)
    for row in deployment.allocations.all():
        factories.report_ended(row, "stopped", None)
    assert deployment_advance(deployment.pk) == states.COMPLETED


def waits_long(deployment: Deployment) -> None:
    """Let it have waited for so long that only short ones pass it."""
    long_ago = timezone.now() - timedelta(seconds=NUMBERS.queue_patience_s)
    Deployment.objects.filter(pk=deployment.pk).update(queued_at=long_ago)


def status(deployment: Deployment) -> str:
    deployment.refresh_from_db()
    return "queued" if deployment.queued_at and deployment.status == states.PREPARING else deployment.status


def test_queued_deployment_shows_its_position_and_starts_when_capacity_is_free(
    node, owner, django_capture_on_commit_callbacks
) -> None:
    first = deploy(node, owner, 1.5)
    assert status(first) == states.PROVISIONING
    second = deploy(node, owner, 2, queue=True)
    assert second.reason == "waiting: 2 cores wanted, 0.5 cores free"
    waits_long(second)
    third = deploy(node, owner, 0.5, queue=True)
    kept = "the rest is kept for another deployment in the queue, which waits for 2 cores"
    assert kept in third.reasons[0]["message"]
    assert compute_queue_ranks([third, second, first]) == {second.pk: (1, 2), third.pk: (2, 2)}
    assert list_advanceable_deployments(node, timezone.now()) == []  # the first one starts
    deadline = second.deadline_at
    rounds = BidRequest.objects.count()
    handle_freed_resources(node)
    assert status(second) == "queued"
    assert BidRequest.objects.count() == rounds
    end(node, first)
    handle_freed_resources(node)
    assert (status(second), status(third)) == (states.PROVISIONING, "queued")
    assert second.reason == ""
    assert third.reason.endswith("the rest is kept for another deployment in the queue, which comes first")
    assert second.queued_at is None
    assert second.deadline_at - deadline >= timedelta(hours=1)
    handle_freed_resources(node)
    assert status(third) == "queued"
    assert third.reason == "waiting: 0.5 cores wanted, 0 cores free"
    end(node, second)
    handle_freed_resources(node)
    assert status(third) == states.PROVISIONING


def test_queue_reason_is_updated_while_waiting(node, owner) -> None:
    first, second = deploy(node, owner, 1), deploy(node, owner, 1)
    waits, behind = deploy(node, owner, 2, queue=True), deploy(node, owner, 0.5, queue=True)
    waits_long(waits)
    assert waits.reason == "waiting: 2 cores wanted, 0 cores free"
    end(node, first)
    handle_freed_resources(node)
    assert (status(waits), status(behind)) == ("queued", "queued")
    assert waits.reason == "waiting: 2 cores wanted, 1 core free"
    assert waits.reasons[0]["available"] == "1 core"
    kept = "the rest is kept for another deployment in the queue, which waits for 2 cores"
    assert behind.reason == f"waiting: 0.5 cores wanted, 0 cores free; {kept}"
    end(node, second)
    handle_freed_resources(node)
    assert (status(waits), waits.reason) == (states.PROVISIONING, "")


def test_freed_resources_wake_a_worker_only_while_somebody_waits(node, owner, monkeypatch) -> None:
    woken: list[str] = []
    monkeypatch.setattr(
        "deployments.engine.advance.enqueue_on_commit", lambda task, *args, queue: woken.append(task)
    )
    first, second = deploy(node, owner, 1), deploy(node, owner, 1)
    end(node, first)
    assert RESOURCES_FREED_TASK not in woken
    deploy(node, owner, 2, queue=True)
    end(node, second)
    assert RESOURCES_FREED_TASK in woken


def test_unqueued_work_may_overtake_for_an_hour_and_afterwards_only_if_short(node, owner) -> None:
    first = deploy(node, owner, 1.5)
    waits = deploy(node, owner, 1, queue=True)
    passes = deploy(node, owner, 0.25)
    waits_long(waits)
    pushy = deploy(node, factories.make_owner("bob"), 0.25)
    short = deploy(node, owner, 0.25, max_runtime_s=NUMBERS.queue_patience_s)
    assert [status(one) for one in (passes, pushy, short)] == [
        states.PROVISIONING,
        states.FAILED,
        states.PROVISIONING,
    ]
    assert "kept for another deployment in the queue, which waits for 1 core" in pushy.reason
    assert pushy.reasons[0]["hint"].startswith("let it end within 1 h (max_runtime) to start now, or wait")
    end(node, first)
    handle_freed_resources(node)
    assert status(waits) == states.PROVISIONING


def list_stored_rows_with(text: str) -> set[str]:
    """Return the kinds of rows of which a column has the text."""
    return {
        model.__name__
        for model in apps.get_app_config("deployments").get_models()
        if text in str(list(model._base_manager.values_list()))
    }


def queue_behind_secret_work(node, owner) -> Deployment:
    deploy(node, owner, 1.5)
    first = deploy(node, owner, 1, queue=True)
    waits_long(first)
    Deployment.objects.filter(pk=first.pk).update(name="secret, work")
    second = deploy(node, owner, 0.25, queue=True)
    assert status(deploy(node, owner, 0.25)) == states.FAILED
    handle_freed_resources(node)
    Deployment.objects.filter(pk=first.pk).update(name="renamed")
    return second


def test_no_stored_reason_names_the_deployment_ahead(node, owner) -> None:
    queue_behind_secret_work(node, owner)
    assert list_stored_rows_with("kept for another deployment") >= {"Deployment", "DeploymentEvent"}
    assert list_stored_rows_with("secret") == set()


def test_migration_removes_names_from_stored_reasons(node, owner, monkeypatch) -> None:
    monkeypatch.setattr(
        QueueSnapshot, "describe_ahead", lambda *_: "secret, work, which waits for 1 core, and for 2 more"
    )
    second = queue_behind_secret_work(node, owner)
    assert list_stored_rows_with("secret") >= {"Deployment", "DeploymentEvent"}

    migration = import_module("deployments.migrations.0091_queue_reasons_without_names")
    migration.remove_names(apps, SimpleNamespace(connection=connection))

    assert list_stored_rows_with("secret") == set()
    second.refresh_from_db()
    assert second.reason == str(second.reason_statement)
    assert second.reason.endswith(
        "for another deployment in the queue, which waits for 1 core, and for 2 more"
    )


def test_job_that_ends_before_the_predicted_start_may_go_ahead(node, owner) -> None:
    """Jobs of other sites count in the same way: their rows are the same."""
    first = deploy(node, owner, 1.5, max_runtime_s=1_800)
    Deployment.objects.filter(pk=first.pk).update(running_at=timezone.now() - timedelta(seconds=600))
    waits = deploy(node, owner, 2, queue=True)
    late = deploy(node, owner, 0.25, max_runtime_s=1_260)
    assert (status(waits), status(late)) == ("queued", states.FAILED)
    assert "kept for another deployment in the queue, which waits for 2 cores" in late.reason
    assert late.reasons[0]["hint"].startswith("let it end within 19 min 5")
    assert status(deploy(node, owner, 0.25, max_runtime_s=1_140)) == states.PROVISIONING


@pytest.mark.sqlite
def test_deployment_that_can_never_fit_fails_instead_of_queueing(node, owner) -> None:
    deploy(node, owner, 2)
    assert status(deploy(node, owner, 64, queue=True)) == states.FAILED
    assert not compute_queue_ranks(list(Deployment.objects.all()))


def test_queued_deployment_fails_when_the_offer_shrinks_below_its_demand(node, owner) -> None:
    first = deploy(node, owner, 1)
    waits, behind = deploy(node, owner, 2, queue=True), deploy(node, owner, 1, queue=True)
    end(node, first)
    Onboarding.objects.filter(node=node).update(cpu_centicores=100)
    handle_freed_resources(node)
    assert (status(waits), status(behind)) == (states.FAILED, states.PROVISIONING)
    assert "2 cores" in waits.reason


def test_queue_has_its_own_time_limit_and_pauses_the_deadline(node, owner) -> None:
    deploy(node, owner, 2)
    waits = deploy(node, owner, 1, queue=True, queue_s=60, deadline_s=5)
    Deployment.objects.filter(pk=waits.pk).update(deadline_at=timezone.now() - timedelta(seconds=1))
    assert waits.pk not in list_advanceable_deployments(node, timezone.now())
    assert deployment_advance(waits.pk) == states.PREPARING
    Deployment.objects.filter(pk=waits.pk).update(queue_until=timezone.now() - timedelta(seconds=1))
    assert waits.pk in list_advanceable_deployments(node, timezone.now())
    assert deployment_advance(waits.pk) == states.FAILED
    waits.refresh_from_db()
    assert waits.reason.startswith("not placed within its time in the queue")
    assert waits.reasons
    with pytest.raises(Refusal) as refused:
        deploy(node, owner, 1, queue=True, queue_s=1e9)
    assert refused.value.code == "queue_time_out_of_range"


def test_queued_deployment_can_be_cancelled(node, owner) -> None:
    deploy(node, owner, 2)
    waits = deploy(node, owner, 1, queue=True)
    Deployment.objects.filter(pk=waits.pk).update(desired="stop")
    assert waits.pk in list_advanceable_deployments(node, timezone.now())
    assert deployment_advance(waits.pk) == states.COMPLETED
    waits.refresh_from_db()
    assert (waits.reason, waits.reasons, waits.queued_at) == ("", [], None)


def test_a_draining_node_keeps_its_queue(node, owner) -> None:
    Node.objects.filter(pk=node.pk).update(draining_at=timezone.now())
    waits = deploy(node, owner, 1, queue=True)
    assert status(waits) == "queued"
    assert "accepted no new work" in waits.reason
    handle_freed_resources(node)
    assert status(waits) == "queued"
    Node.objects.filter(pk=node.pk).update(draining_at=None)
    handle_freed_resources(node)
    assert status(waits) == states.PROVISIONING


def test_deployment_waiting_for_a_missing_engine_reserves_no_capacity(node, owner) -> None:
    first = deploy(node, owner, 2)
    tree = sized(1)
    tree["allocations"]["one"] |= {"executor": "docker", "execution": {"type": "docker", "image": "x"}}
    waits = factories.submit_ensemble(node, owner, tree, queue=True)
    deployment_advance(waits.pk)
    behind = deploy(node, owner, 1.5, queue=True)
    node.executors["docker"]["available"] = False
    node.save()
    end(node, first)
    handle_freed_resources(node)
    assert (status(waits), status(behind)) == ("queued", states.PROVISIONING)
    refused = factories.submit_ensemble(node, owner, tree, queue=True)
    assert deployment_advance(refused.pk) == states.FAILED
    node.executors["docker"]["available"] = True
    node.save()
    end(node, behind)
    handle_freed_resources(node)
    assert status(waits) == states.PROVISIONING


def test_refused_commit_is_retried_without_losing_the_queue_position(node, owner, monkeypatch) -> None:
    first, second = deploy(node, owner, 1), deploy(node, owner, 2, queue=True)
    waits_long(second)
    third = deploy(node, owner, 1, queue=True)
    end(node, first)
    refusals = iter(range(5))
    real = commit.commit_placement

    def refuse(*given: Any, **named: Any) -> None:
        if next(refusals, None) is None:
            return real(*given, **named)
        raise Refusal("ports_not_available", "somebody was first", status=409)

    monkeypatch.setattr("deployments.engine.bidding.commit_placement", refuse)
    handle_freed_resources(node)
    assert (status(second), status(third)) == (states.PROVISIONING, "queued")
    assert second.attempt > 5


def test_query_count_does_not_grow_with_queue_length(node, owner) -> None:
    deploy(node, owner, 2)

    def queries() -> int:
        with CaptureQueriesContext(
            connection,
        ) as seen:
            handle_freed_resources(node)
        return len(seen)

    for _ in range(2):
        deploy(node, owner, 1, queue=True)
    few = queries()
    for _ in range(30):
        deploy(node, owner, 1, queue=True)
    assert queries() == few
    assert few < 15


def lose_engine(node: Node, ago_s: float) -> None:
    lost_at = (timezone.now() - timedelta(seconds=ago_s)).isoformat()
    gone = {"available": False, "detail": "it does not answer", "hint": "", "lost_at": lost_at}
    Node.objects.filter(pk=node.pk).update(executors=node.executors | {"process": gone})


@pytest.mark.parametrize("started", [True, False])
def test_deployment_submitted_during_an_engine_restart_waits_for_the_engine(
    node: Node, owner: Identity, started: bool
) -> None:
    """`started` False: the site has just been started for the first time, and nobody has looked what is here."""
    if started:
        lose_engine(node, 3)
    else:
        Node.objects.filter(pk=node.pk).update(executors={})
    waits = deploy(node, owner, 0.5)
    assert (waits.status, waits.queued_at is None, "executor process" in waits.reason) == (
        states.PREPARING,
        False,
        True,
    )
    assert waits.pk not in list_advanceable_deployments(node, timezone.now())
    Node.objects.filter(pk=node.pk).update(executors=node.executors)
    node.refresh_from_db()
    handle_freed_resources(node)
    waits.refresh_from_db()
    assert (waits.status, waits.queued_at, waits.queue_until) == (states.PROVISIONING, None, None)


def test_waiting_for_a_missing_engine_times_out(node: Node, owner: Identity) -> None:
    lose_engine(node, NUMBERS.executor_outage_s + 1)
    assert deploy(node, owner, 0.5).status == states.FAILED
    lose_engine(node, 3)
    waits = deploy(node, owner, 0.5)
    Deployment.objects.filter(pk=waits.pk).update(queue_until=timezone.now() - timedelta(seconds=1))
    assert waits.pk in list_advanceable_deployments(node, timezone.now())
    deployment_advance(waits.pk)
    waits.refresh_from_db()
    assert (waits.status, "executor process is not available" in waits.reason) == (states.FAILED, True)
    never = Node.objects.get(pk=node.pk)
    never.executors = {"process": {"available": False, "detail": "not here", "hint": ""}}
    never.save(update_fields=["executors"])
    assert deploy(never, owner, 0.5).status == states.FAILED


@pytest.mark.sqlite
def test_deployment_that_also_lacks_capacity_does_not_wait_for_the_engine(
    node: Node, owner: Identity
) -> None:
    lose_engine(node, 3)
    assert deploy(node, owner, 99).status == states.FAILED


def other_machine(cores: int) -> Node:
    """Another node of this site."""
    made = factories.make_node(cpu_centicores=cores * 100)
    Node.objects.filter(pk=made.pk).update(created_at=timezone.now() + timedelta(seconds=1))
    return made


@pytest.mark.parametrize("just_joined", [True, False])
def test_work_waits_for_the_engine_of_the_only_machine_that_can_hold_it(node, owner, just_joined) -> None:
    large = other_machine(16)
    if just_joined:
        Node.objects.filter(pk=large.pk).update(executors={})
    else:
        lose_engine(large, 3)
    waits = deploy(node, owner, 14)
    handle_freed_resources(node)
    assert (status(waits), status(deploy(node, owner, 99))) == ("queued", states.FAILED)
    Node.objects.filter(pk=large.pk).update(executors=large.executors)
    waits.bid_requests.update(created_at=timezone.now() - timedelta(seconds=NUMBERS.queue_ask_again_s))
    assert queue.list_due_for_rebid(timezone.now()) == [waits.pk]
    deployment_advance(waits.pk)
    assert (status(waits), waits.allocations.get().node) == (states.PROVISIONING, large)


def test_deployment_queues_for_another_machine_that_could_hold_it(node: Node, owner: Identity) -> None:
    large = other_machine(16)
    held = deploy(node, owner, 14)
    assert held.allocations.get().node == large
    waits = deploy(node, owner, 12, queue=True)
    assert (waits.status, waits.queued_at is not None) == (states.PREPARING, True)
    assert "12 cores wanted" in waits.reason
    assert deploy(node, owner, 12).status == states.FAILED
    never = deploy(node, owner, 17, queue=True)
    assert never.status == states.FAILED
    # It keeps nothing of the machine that can never hold it.
    small = factories.submit_ensemble(node, owner, sized(2, exclude_peers=[large.peer_id]))
    deployment_advance(small.pk)
    assert small.allocations.get().node == node
    end(large, held)
    now = timezone.now()
    assert queue.list_due_for_rebid(now) == []
    later = now + timedelta(seconds=NUMBERS.queue_ask_again_s + 1)
    assert queue.list_due_for_rebid(later) == [waits.pk]
    deployment_advance(waits.pk)
    waits.refresh_from_db()
    assert waits.status == states.PREPARING
    BidRequest.objects.filter(deployment=waits).update(created_at=now - timedelta(seconds=60))
    deployment_advance(waits.pk)
    waits.refresh_from_db()
    assert waits.allocations.get().node == large
    assert BidRequest.objects.filter(deployment=waits).count() == 1


def test_one_queue_serves_all_machines(node: Node, owner: Identity) -> None:
    large = other_machine(4)
    first, second = deploy(node, owner, 4), deploy(node, owner, 2)
    assert [one.allocations.get().node for one in (first, second)] == [large, node]
    waits = deploy(node, owner, 4, queue=True)
    waits_long(waits)
    # The large machine is kept for it, the small one is not.
    end(large, first)
    newcomer = deploy(node, factories.make_owner("bob"), 3)
    assert status(newcomer) == states.FAILED
    assert any("kept for another deployment in the queue" in one["message"] for one in newcomer.reasons)
    assert queue.list_due_for_rebid(timezone.now()) == []  # and its next bid request is not due
    handle_freed_resources(node)
    assert status(waits) == states.PROVISIONING
    assert waits.allocations.get().node == large


def test_a_longer_queue_costs_no_more_queries_on_more_machines(node: Node, owner: Identity) -> None:
    for _ in range(2):
        other_machine(2)
    for _ in range(3):
        deploy(node, owner, 2)

    def queries() -> int:
        with CaptureQueriesContext(connection) as seen:
            handle_freed_resources(node)
        return len(seen)

    deploy(node, owner, 2, queue=True)
    few = queries()
    for number in range(10):
        deploy(node, factories.make_owner(f"owner{number}"), 2, queue=True)
    # The order of several people takes some more, however many there are.
    assert queries() <= few + 8
    assert few < 50


@pytest.mark.sqlite
def test_rebid_interval_grows_with_the_waiting_time() -> None:
    pauses = [queue.compute_rebid_delay_s(timedelta(seconds=waited)) for waited in (0, 100, 600, 86_400)]
    assert pauses == [15.0, 15.0, 60.0, 120.0]


def test_waiting_for_other_machines_ends_at_the_queue_time_limit(node: Node, owner: Identity) -> None:
    large = other_machine(16)
    deploy(node, owner, 14)
    waits = deploy(node, owner, 12, queue=True)
    Deployment.objects.filter(pk=waits.pk).update(queue_until=timezone.now())
    deployment_advance(waits.pk)
    waits.refresh_from_db()
    assert waits.status == states.FAILED
    assert "not placed within its time in the queue" in waits.reason
    assert str(large) in str(waits.reasons)
