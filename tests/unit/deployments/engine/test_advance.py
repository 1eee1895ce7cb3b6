"""Deployments pass through the expected statuses, and hold no resources after they end."""

from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from django.db import connection
from django.utils import timezone
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance, list_advanceable_deployments
from deployments.engine.observe import load_deployment_facts
from deployments.engine.rules.wording import build_deadline_reasons
from deployments.models import Allocation, Bid, Deployment
from deployments.pages.detail import _build_step_notes
from deployments.rules import states
from deployments.statements.steps import DeadlinePassed, UnreadyService
from node.machines.rules.hardware import MachineUsage
from node.models import PortReservation, Reservation
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.examples import count_examples

pytestmark = [pytest.mark.ci, pytest.mark.django_db, pytest.mark.postgresql]


def list_status_changes(deployment: Deployment) -> list[str]:
    return [event.data["to"] for event in deployment.events.filter(kind="status")]


def shut_down(deployment: Deployment) -> None:
    Deployment.objects.filter(pk=deployment.pk).update(desired="stop")


def test_task_passes_through_all_statuses_to_completed() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    deployment = factories.submit_ensemble(
        node, owner, factories.make_ensemble({"one": factories.make_allocation()})
    )
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    row = deployment.allocations.get()
    assert row.execution_id
    assert row.attempt == 1
    assert row.execution_id.endswith("-1")
    assert Reservation.objects.get().state == Reservation.State.COMMITTED
    assert factories.started(row)
    assert Reservation.objects.get().state == Reservation.State.ALLOCATED
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert factories.report_ended(row, "completed")
    assert deployment_advance(deployment.pk) == states.COMPLETED
    assert list_status_changes(deployment) == [
        "Preparing",
        "Committing",
        "Provisioning",
        "Running",
        "Completed",
    ]
    assert not Reservation.objects.exists()


def test_local_placement_enqueues_only_the_sync_task(
    monkeypatch: pytest.MonkeyPatch, django_capture_on_commit_callbacks: Any
) -> None:
    sent: list[str] = []
    monkeypatch.setattr("node.wake.enqueue_now", lambda task, *_, **__: sent.append(task))
    deployment = factories.submit_ensemble(
        factories.make_node(),
        factories.make_owner(),
        factories.make_ensemble({"one": factories.make_allocation()}),
    )
    with django_capture_on_commit_callbacks(execute=True):
        deployment_advance(deployment.pk)
    assert sent == ["workers.tasks.execute.sync"]


def start_migration() -> Deployment:
    """A service that waits until a task before it has completed, which runs now."""
    first = factories.make_allocation(ready_when="completed")
    tree = factories.make_ensemble(
        {"migrate": first, "web": factories.make_allocation("service", depends_on=["migrate"])}
    )
    deployment = factories.submit_ensemble(factories.make_node(), factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    assert factories.started(deployment.allocations.get(name="migrate"))
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    assert not deployment.allocations.get(name="web").execution_id
    return deployment


def test_dependent_starts_after_its_task_completes() -> None:
    deployment = start_migration()
    late = Deployment.objects.get(pk=deployment.pk)
    assert (
        "migrate had not completed, and others wait for it"
        in build_deadline_reasons(load_deployment_facts(late, timezone.now()))[0]["message"]
    )
    assert (
        _build_step_notes({}, [], list(late.allocations.all()), 2)["Provisioning"]
        == "until migrate has completed"
    )
    assert factories.report_ended(deployment.allocations.get(name="migrate"), "completed")
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    web = deployment.allocations.get(name="web")
    assert web.execution_id
    assert factories.started(web)
    assert deployment_advance(deployment.pk) == states.RUNNING


@pytest.mark.parametrize("cause", ["exit_code", "stopped"])
def test_launch_fails_if_an_awaited_task_does_not_complete(cause: str) -> None:
    deployment = start_migration()
    migrate = deployment.allocations.get(name="migrate")
    if cause == "stopped":
        Allocation.objects.filter(pk=migrate.pk).update(desired="stop")
    assert factories.report_ended(migrate, cause, 1)
    assert deployment_advance(deployment.pk) == states.FAILED
    deployment.refresh_from_db()
    expected_reasons = {
        "exit_code": "migrate failed with exit code",
        "stopped": "migrate was stopped, but others wait",
    }
    assert deployment.reason.startswith(expected_reasons[cause])
    assert deployment.reasons
    assert deployment.allocations.get(name="web").attempt == 0


def test_dependent_starts_after_the_previous_level() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    tree = factories.make_ensemble(
        {"web": factories.make_allocation("service"), "client": factories.make_allocation(depends_on=["web"])}
    )
    deployment = factories.submit_ensemble(node, owner, tree)
    deployment_advance(deployment.pk)
    web, client = deployment.allocations.get(name="web"), deployment.allocations.get(name="client")
    assert web.execution_id
    assert not client.execution_id
    factories.started(web)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    client.refresh_from_db()
    assert client.execution_id
    factories.started(client)
    assert deployment_advance(deployment.pk) == states.RUNNING


def test_refused_bid_reports_needed_and_available_resources() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    big = factories.make_allocation(
        resources={"cpu": {"cores": 64}, "ram": {"size": 900}, "disk": {"size": 1}}, executor="process"
    )
    deployment = factories.submit_ensemble(node, owner, factories.make_ensemble({"big": big}))
    assert deployment_advance(deployment.pk) == states.FAILED
    deployment.refresh_from_db()
    assert {"cpu", "ram"} <= {reason["check"] for reason in deployment.reasons}
    assert all(reason["needed"] and reason["available"] for reason in deployment.reasons)
    assert "no machine fits" in deployment.reason
    assert Bid.objects.get().verdict == Bid.Verdict.REFUSED


def test_nodes_of_one_ensemble_must_fit_together() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    large = factories.make_allocation(
        resources={"cpu": {"cores": 1.5}, "ram": {"size": 1}, "disk": {"size": 1}}
    )
    tree = {
        "allocations": {"one": large, "two": large},
        "nodes": {"a": {"allocations": ["one"]}, "b": {"allocations": ["two"]}},
    }
    deployment = factories.submit_ensemble(node, owner, tree)
    assert deployment_advance(deployment.pk) == states.FAILED
    # It bids for either of them, and says why not for both.
    assert set(Bid.objects.values_list("verdict", flat=True)) == {Bid.Verdict.OFFERED}
    deployment.refresh_from_db()
    (reason,) = deployment.reasons
    assert (reason["subject"], reason["needed"], reason["available"]) == ("b", "3 cores", "2 cores")
    assert deployment.reason.startswith("no machine fits: b: cpu")
    assert not Reservation.objects.exists()


def test_failed_start_stops_other_allocations_and_fails_the_deployment() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    tree = factories.make_ensemble(
        {"good": factories.make_allocation("service"), "bad": factories.make_allocation("service")}
    )
    deployment = factories.submit_ensemble(node, owner, tree)
    deployment_advance(deployment.pk)
    good, bad = deployment.allocations.get(name="good"), deployment.allocations.get(name="bad")
    factories.started(good)
    factories.report_ended(bad, "image_missing", None)
    assert deployment_advance(deployment.pk) == states.SHUTTING_DOWN
    good.refresh_from_db()
    assert good.stopping
    factories.report_ended(good, "stopped", None)
    assert deployment_advance(deployment.pk) == states.FAILED
    deployment.refresh_from_db()
    assert "image missing" in deployment.reason
    assert not Reservation.objects.exists()


def test_a_service_that_exits_by_itself_has_failed() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    deployment = factories.submit_ensemble(
        node, owner, factories.make_ensemble({"web": factories.make_allocation("service")})
    )
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    factories.started(row)
    deployment_advance(deployment.pk)
    factories.report_ended(row, "completed")
    assert deployment_advance(deployment.pk) == states.FAILED
    row.refresh_from_db()
    assert (row.status, row.reason) == (Allocation.Status.FAILED, "exited")


def test_launch_fails_at_its_deadline() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    deployment = factories.submit_ensemble(
        node, owner, factories.make_ensemble({"one": factories.make_allocation()}), deadline_s=5
    )
    deployment_advance(deployment.pk)
    Deployment.objects.filter(pk=deployment.pk).update(deadline_at=timezone.now() - timedelta(seconds=1))
    assert deployment_advance(deployment.pk) == states.SHUTTING_DOWN
    factories.report_ended(deployment.allocations.get(), "stopped", None)
    assert deployment_advance(deployment.pk) == states.FAILED
    deployment.refresh_from_db()
    assert "deadline" in deployment.reason


@pytest.mark.parametrize("phase", [states.PREPARING, states.COMMITTING, states.PROVISIONING])
@pytest.mark.parametrize("too_late", [False, True])
def test_stop_or_deadline_releases_all_reservations_in_each_phase(
    phase: str, too_late: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, owner = factories.make_node(), factories.make_owner()
    docker = {"type": "docker", "image": "alpine:3"}
    tree = factories.make_ensemble(
        {"one": factories.make_allocation("service", executor="docker", execution=docker)}
    )
    tree["nodes"]["here"]["ports"] = [{"public": 0, "private": 80, "allocation": "one"}]
    deployment = factories.submit_ensemble(node, owner, tree)
    if phase == states.COMMITTING:
        with monkeypatch.context() as patch:
            patch.setattr("deployments.engine.advance.STEPS_MAX", 2)  # as if it waited for another site
            assert deployment_advance(deployment.pk) == phase
    elif phase == states.PROVISIONING:
        assert deployment_advance(deployment.pk) == phase
        deployment.allocations.update(execution_id="")  # like a level whose turn has not come
    assert PortReservation.objects.exists() == (phase != states.PREPARING)
    if too_late:
        late = timezone.now() - timedelta(seconds=1)
        Deployment.objects.filter(pk=deployment.pk).update(deadline_at=late)
    else:
        shut_down(deployment)
    assert deployment_advance(deployment.pk) == (states.FAILED if too_late else states.COMPLETED)
    deployment.refresh_from_db()
    unready = (UnreadyService("one", "waiting for others"),) if phase == states.PROVISIONING else ()
    assert deployment.reason_statement == (
        DeadlinePassed(states.Status(phase), unready) if too_late else None
    )
    assert [reason["check"] for reason in deployment.reasons] == (["deadline"] if too_late else [])
    assert all(reason["needed"] and reason["available"] and reason["hint"] for reason in deployment.reasons)
    assert not Reservation.objects.exists()
    assert not PortReservation.objects.exists()
    assert not deployment.allocations.exclude(status="terminated").exists()


def test_invalid_and_forbidden_ensembles_are_refused_without_creating_a_deployment() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    with pytest.raises(Refusal) as invalid:
        factories.submit_ensemble(
            node, owner, factories.make_ensemble({"one": factories.make_allocation(type=None)})
        )
    assert invalid.value.code == "invalid_ensemble"
    evil = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "x", "privileged": True}
    )
    with pytest.raises(Refusal) as forbidden:
        factories.submit_ensemble(node, owner, factories.make_ensemble({"evil": evil}))
    assert forbidden.value.code == "confinement"
    with pytest.raises(Refusal) as late:
        factories.submit_ensemble(
            node, owner, factories.make_ensemble({"one": factories.make_allocation()}), deadline_s=-1
        )
    assert late.value.code == "deadline_out_of_range"
    assert not Deployment.objects.exists()


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["advance", "start", "end", "shutdown", "deadline"]),
        st.integers(0, 3),
        st.sampled_from(["completed", "exit_code", "oom_killed", "killed", "stopped", "gone"]),
    ),
    max_size=25,
)
SHAPES = st.lists(st.sampled_from(["task", "service"]), min_size=1, max_size=3)


@settings(
    max_examples=count_examples(60),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(SHAPES, st.booleans(), STEPS)
def test_any_order_of_reports_leaves_no_reservations(shapes: list[str], chained: bool, steps) -> None:
    node, owner = factories.make_node(), factories.make_owner()
    tree = {}
    for number, kind in enumerate(shapes):
        after = [f"a{number - 1}"] if chained and number else []
        tree[f"a{number}"] = factories.make_allocation(kind, depends_on=after)
    document = factories.make_ensemble(tree)
    deployment = factories.submit_ensemble(node, owner, document)
    for step, index, cause in steps:
        apply_step(deployment, step, index, cause)
    shut_down(deployment)
    for _ in range(12):
        status = deployment_advance(deployment.pk)
        if status in states.TERMINAL:
            break
        for row in deployment.allocations.filter(desired="stop"):
            factories.report_ended(row, "stopped", None)
    deployment.refresh_from_db()
    assert deployment.status in states.TERMINAL
    moves = list_status_changes(deployment)
    assert all(b in states.TRANSITIONS[a] for a, b in zip(moves, moves[1:], strict=False))
    assert not deployment.allocations.exclude(status__in=states.ALLOCATION_TERMINAL).exists()
    assert not Reservation.objects.filter(deployment_id=deployment.pk).exists()
    assert not PortReservation.objects.filter(node=node).exists()
    assert deployment.status == states.COMPLETED or deployment.reason


def apply_step(deployment: Deployment, step: str, index: int, cause: str) -> None:
    rows = list(deployment.allocations.all())
    row = rows[index % len(rows)] if rows else None
    if step == "advance":
        deployment_advance(deployment.pk)
    elif step == "start" and row is not None and bool(row.execution_id):
        factories.started(row)
    elif step == "end" and row is not None and row.status == Allocation.Status.RUNNING:
        factories.report_ended(row, cause, 1)
    elif step == "shutdown":
        shut_down(deployment)
    elif step == "deadline":
        Deployment.objects.filter(pk=deployment.pk).update(deadline_at=timezone.now() - timedelta(seconds=1))


def test_outcome_distinguishes_completed_failed_stopped_and_cancelled() -> None:
    node, owner = factories.make_node(), factories.make_owner()

    def ended(kind: str, started: bool, cause: str = "") -> str:
        deployment = factories.submit_ensemble(
            node, owner, factories.make_ensemble({"one": factories.make_allocation(kind)})
        )
        deployment_advance(deployment.pk)
        row = deployment.allocations.get()
        if started:
            factories.started(row)
            deployment_advance(deployment.pk)
        if not cause:
            shut_down(deployment)
            deployment_advance(deployment.pk)
        factories.report_ended(row, cause or "stopped")
        deployment_advance(deployment.pk)
        return Deployment.objects.get(pk=deployment.pk).outcome

    assert ended("task", True, "completed") == "completed"
    assert ended("task", True, "exit_code") == "failed"
    assert ended("service", True) == "stopped"
    assert ended("service", False) == "cancelled"


def test_sweep_skips_a_deployment_that_only_waits_for_its_worker() -> None:
    node = factories.make_node()
    tree = {
        "first": factories.make_allocation("service"),
        "later": factories.make_allocation("service", depends_on=["first"]),
    }
    deployment = factories.submit_ensemble(node, factories.make_owner(), factories.make_ensemble(tree))
    assert list_advanceable_deployments(node, timezone.now()) == [deployment.pk]
    deployment_advance(deployment.pk)
    assert list_advanceable_deployments(node, timezone.now()) == [
        deployment.pk
    ]  # the second one has not been asked to start
    assert factories.started(deployment.allocations.get(name="first"))
    deployment_advance(deployment.pk)
    assert list_advanceable_deployments(node, timezone.now()) == [
        deployment.pk
    ]  # the end of the first one would concern it
    alone = factories.submit_ensemble(
        node,
        factories.make_owner("bob"),
        factories.make_ensemble({"one": factories.make_allocation("service")}),
    )
    deployment_advance(alone.pk)
    assert alone.pk not in list_advanceable_deployments(node, timezone.now())
    Deployment.objects.filter(pk=alone.pk).update(deadline_at=timezone.now())
    assert alone.pk in list_advanceable_deployments(node, timezone.now())


def test_a_placement_makes_few_queries(django_assert_max_num_queries: Any) -> None:
    node = factories.make_node()
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"one": factories.make_allocation("service")})
    )
    # Building queries is most of what a site does for a deployment, and decides how many it starts in a second.
    with django_assert_max_num_queries(48):
        assert deployment_advance(deployment.pk) == states.PROVISIONING
    row = deployment.allocations.get()
    assert row.execution_id and factories.started(row)
    with django_assert_max_num_queries(7):
        assert deployment_advance(deployment.pk) == states.RUNNING


@pytest.mark.django_db(transaction=True)
def test_the_machine_is_measured_outside_of_the_transaction(monkeypatch: pytest.MonkeyPatch) -> None:
    deployment = factories.submit_ensemble(
        factories.make_node(),
        factories.make_owner(),
        factories.make_ensemble({"one": factories.make_allocation()}),
    )
    in_transaction: list[bool] = []

    def usage() -> dict[str, Any]:
        in_transaction.append(connection.in_atomic_block)
        return MachineUsage(
            cpu_centicores=200, ram_bytes=1 << 40, disk_bytes=1 << 40, disk_free_bytes=1 << 40
        ).document()

    monkeypatch.setattr(OUTSIDE, "probe", SimpleNamespace(usage=usage))
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    factories.started(deployment.allocations.get())
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert in_transaction == [False]
