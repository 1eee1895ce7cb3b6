"""Who is started again after a failure, how often, and what the rows say of it."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.db import IntegrityError, transaction
from django.db.models import QuerySet
from django.utils import timezone
from hypothesis import given
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules import recovery
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.health import list_monitored_attempts, record_health_result
from deployments.allocations.services.reports import record_allocation_end
from deployments.allocations.services.wakeups import SYNC_TASK
from deployments.engine.advance import deployment_advance
from deployments.ensemble.model import AllocationSpec, Ensemble, NodeSpec, RestartSpec, SupervisorSpec
from deployments.models import Allocation, AllocationAttempt, Deployment
from deployments.remote.rules import RemoteInstanceReport
from deployments.rules import states
from deployments.rules.failures import Cause
from node.models import Reservation
from tests.support.deployments import factories
from tests.support.reports import get_due_instance
from tests.support.runner import InlineRunner

pytestmark = pytest.mark.ci

NOW = datetime(2026, 1, 1, tzinfo=UTC)
NAMES = ("a", "b", "c", "d")
LIMIT = RestartSpec(max=2, within_ns=60 * 10**9, backoff_ns=10**9, backoff_max_ns=3 * 10**9)


def of(
    policy: str = "stay_down", kind: str = "service", supervisor: SupervisorSpec | None = None
) -> Ensemble:
    made = {
        name: AllocationSpec(name=name, type=kind, failure_recovery=policy, restart=LIMIT) for name in NAMES
    }
    return Ensemble(
        allocations=made,
        nodes={"n": NodeSpec(name="n", allocations=NAMES)},
        supervisor=supervisor,
    )


def decide(
    ensemble: Ensemble,
    name: str = "b",
    past: tuple[recovery.PastRestart, ...] = (),
    cause: str = "oom_killed",
) -> recovery.RestartDecision:
    return recovery.decide_restart(ensemble, name, cause, order=NAMES, past=past, now=NOW)


def test_redeploy_is_the_last_escalation_scope_and_has_its_own_restart_count() -> None:
    ensemble = replace(of("one_for_one"), escalation_strategy="redeploy")
    own = tuple(recovery.PastRestart(NOW - timedelta(seconds=30 - turn), 0) for turn in range(2))
    assert decide(ensemble).names == ("b",)
    whole = decide(ensemble, past=own)
    assert (whole.names, whole.scope, whole.spent) == (NAMES, 1, False)
    # After that its own restarts count anew, and redeploying has an end, too.
    again = decide(ensemble, past=(*own, recovery.PastRestart(NOW - timedelta(seconds=5), 1)))
    assert (again.names, again.scope) == (("b",), 0)
    ends = [
        recovery.PastRestart(NOW - timedelta(seconds=20 - turn), scope)
        for turn, scope in enumerate((1, 1, 0, 0))
    ]
    assert decide(ensemble, past=tuple(ends)).spent
    assert decide(replace(of("stay_down"), escalation_strategy="redeploy")).names == ()


@pytest.mark.parametrize("kind", ["task", "service"])
def test_allocation_ended_by_the_engine_restarts_without_counting_as_failure(kind: str) -> None:
    decision = decide(of("stay_down", kind), cause="engine_restarted")
    assert (decision.names, decision.pause_s, decision.scope, decision.spent) == (("b",), 0, None, False)


@pytest.mark.parametrize(
    ("policy", "names"),
    [
        ("stay_down", ()),
        ("one_for_one", ("b",)),
        ("one_for_all", NAMES),
        ("rest_for_one", ("b", "c", "d")),
    ],
)
def test_each_restart_policy_selects_the_expected_allocations(policy: str, names: tuple[str, ...]) -> None:
    assert decide(of(policy)).names == names


@pytest.mark.parametrize(
    ("strategy", "names"), [("OneForOne", ("b",)), ("AllForOne", ("a", "b")), ("RestForOne", ("b",))]
)
def test_innermost_group_decides_until_its_restarts_are_exhausted(
    strategy: str, names: tuple[str, ...]
) -> None:
    inner = SupervisorSpec(strategy, ("a", "b"))
    ensemble = of(supervisor=SupervisorSpec("RestForOne", ("c", "d"), (inner,)))
    assert decide(ensemble).names == names
    twice = (recovery.PastRestart(NOW, 0), recovery.PastRestart(NOW, 0))
    wider = decide(ensemble, past=twice)
    assert (wider.names, wider.scope) == (NAMES, 1)
    after = (*twice, recovery.PastRestart(NOW + timedelta(seconds=1), 1))
    assert decide(ensemble, past=after).scope == 0
    spent = tuple(
        recovery.PastRestart(NOW + timedelta(seconds=at), scope)
        for at, scope in ((1, 1), (2, 1), (3, 0), (4, 0))
    )
    assert decide(ensemble, past=spent) == recovery.RestartDecision(spent=True)


def test_permanent_failure_is_not_retried() -> None:
    assert not decide(of("one_for_one"), cause="image_missing").names


def test_task_is_retried_up_to_its_retry_limit() -> None:
    spec = AllocationSpec(name="t", type="task", retry=1)
    ensemble = Ensemble(allocations={"t": spec})
    first = recovery.decide_restart(ensemble, "t", "exit_code", order=("t",), past=(), now=NOW)
    assert first.names == ("t",)
    past = (recovery.PastRestart(NOW - timedelta(days=1), 0),)
    last = recovery.decide_restart(ensemble, "t", "exit_code", order=("t",), past=past, now=NOW)
    assert last == recovery.RestartDecision(spent=True)


@given(st.lists(st.floats(0, 600), max_size=12), st.sampled_from(["one_for_one", "one_for_all"]))
def test_restarts_never_exceed_the_limit_within_the_time_window(ages: list[float], policy: str) -> None:
    past = tuple(recovery.PastRestart(NOW - timedelta(seconds=age), 0) for age in ages)
    recent = sum(1 for age in ages if age < 60)
    found = decide(of(policy), past=past)
    assert bool(found.names) == (recent < 2)
    assert found.pause_s <= 3
    assert found.spent != bool(found.names)


def deploy(policy: str, **root: Any) -> Deployment:
    tree = factories.make_ensemble(
        {
            "db": factories.make_allocation("service", failure_recovery=policy),
            "web": factories.make_allocation("service", failure_recovery=policy, depends_on=["db"]),
        },
        **root,
    )
    deployment = factories.submit_ensemble(factories.make_node(), factories.make_owner(), tree)
    for name in ("db", "web"):
        deployment_advance(deployment.pk)
        factories.started(deployment.allocations.get(name=name))
    assert deployment_advance(deployment.pk) == states.RUNNING
    return deployment


def pauses_over() -> None:
    Allocation.objects.exclude(restart_at=None).update(restart_at=timezone.now() - timedelta(seconds=1))


def claimed(row: Allocation) -> bool:
    return get_due_instance(row.pk) is not None


@pytest.mark.django_db
def test_a_restart_keeps_its_reservation_and_counts_its_attempts() -> None:
    deployment = deploy("one_for_one")
    web = deployment.allocations.get(name="web")
    factories.report_ended(web, "oom_killed", 137)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    web.refresh_from_db()
    assert (web.status, web.attempt, web.reason) == ("pending", 2, "oom_killed")
    assert web.execution_id.endswith("-2")
    assert Reservation.objects.filter(state=Reservation.State.ALLOCATED).count() == 2
    assert web.restart_at is not None
    assert get_due_instance(web.pk, web.restart_at - timedelta(milliseconds=1)) is None
    pauses_over()
    assert claimed(web)
    assert factories.started(web)
    told = list(web.attempts.values_list("number", "cause", "exit_code", "why"))
    assert told == [(1, "oom_killed", 137, ""), (2, "", None, "killed for memory: as reported")]
    with pytest.raises(IntegrityError), transaction.atomic():
        AllocationAttempt.objects.create(allocation=web, number=3, execution_id="x")


@pytest.mark.django_db
def test_allocation_ended_by_the_engine_restarts_despite_stay_down() -> None:
    deployment = deploy("stay_down")
    web = deployment.allocations.get(name="web")
    factories.report_ended(web, "engine_restarted", 137)
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert claimed(web)
    web.refresh_from_db()
    assert (web.status, web.attempt, web.attempts.get(number=2).scope) == ("pending", 2, None)
    Deployment.objects.filter(pk=deployment.pk).update(desired="stop")
    db = deployment.allocations.get(name="db")
    assert deployment_advance(deployment.pk) == states.SHUTTING_DOWN
    db.refresh_from_db()
    factories.report_ended(db, "engine_restarted", 137)
    db.refresh_from_db()
    assert (db.status, db.reason) == ("terminated", "stopped")


@pytest.mark.django_db
def test_task_that_completes_while_its_group_stops_is_not_run_again() -> None:
    tree = factories.make_ensemble(
        {
            "job": factories.make_allocation("task", failure_recovery="one_for_all"),
            "web": factories.make_allocation("service", failure_recovery="one_for_all"),
        }
    )
    deployment = factories.submit_ensemble(factories.make_node(), factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    job, web = deployment.allocations.get(name="job"), deployment.allocations.get(name="web")
    factories.started(job)
    factories.started(web)
    deployment_advance(deployment.pk)
    factories.report_ended(web, "killed", 137)
    job.refresh_from_db()
    assert job.stopping
    factories.report_ended(job, "completed", 0)
    job.refresh_from_db()
    assert (job.status, job.attempt) == ("completed", 1)


@pytest.mark.django_db
@pytest.mark.parametrize("stored_keys", [("worker", "cache", "db"), ("db", "cache", "worker")])
def test_rest_for_one_does_not_depend_on_the_order_of_stored_keys(stored_keys: tuple[str, ...]) -> None:
    tree = factories.make_ensemble(
        {name: factories.make_allocation("service") for name in stored_keys},
        nodes={"here": {"allocations": ["worker", "cache", "db"]}},
        supervisor={"strategy": "RestForOne", "allocations": sorted(stored_keys)},
    )
    deployment = factories.submit_ensemble(factories.make_node(), factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    for allocation in deployment.allocations.all():
        factories.started(allocation)
    assert deployment_advance(deployment.pk) == states.RUNNING
    factories.report_ended(deployment.allocations.get(name="cache"), "killed", 137)
    assert {allocation.name for allocation in deployment.allocations.all() if allocation.stopping} == {"db"}


@pytest.mark.django_db
def test_group_stops_in_reverse_order_and_starts_in_order() -> None:
    deployment = deploy("one_for_all")
    db, web = deployment.allocations.get(name="db"), deployment.allocations.get(name="web")
    factories.report_ended(db, "killed", 137)
    pauses_over()
    web.refresh_from_db()
    assert web.stopping
    assert not claimed(db)
    assert claimed(web)
    factories.report_ended(web, "stopped", None)
    web.refresh_from_db()
    assert (web.status, web.stopping, web.attempt) == ("pending", False, 2)
    pauses_over()
    assert not claimed(web)
    assert claimed(db)
    factories.started(db)
    assert claimed(web)


def group_of_two() -> tuple[QuerySet[Allocation], QuerySet[Allocation]]:
    """Return a running pair that is restarted together: `db` with a health check, and `web` that waits for it."""
    check = {"type": "command", "exec": ["true"]}
    tree = factories.make_ensemble(
        {
            "db": factories.make_allocation("service", failure_recovery="one_for_all", healthcheck=check),
            "web": factories.make_allocation("service", failure_recovery="one_for_all", depends_on=["db"]),
        }
    )
    deployment = factories.submit_ensemble(factories.make_node(), factories.make_owner(), tree)
    db, web = (deployment.allocations.filter(name=name) for name in ("db", "web"))
    deployment_advance(deployment.pk)
    factories.started(db.get())
    db.update(health="healthy")
    deployment_advance(deployment.pk)
    factories.started(web.get())
    assert deployment_advance(deployment.pk) == states.RUNNING
    return db, web


@pytest.mark.django_db
def test_restarting_group_waits_until_the_previous_level_is_healthy() -> None:
    db, web = group_of_two()
    factories.report_ended(web.get(), "killed", 137)
    factories.report_ended(db.get(), "stopped", None)
    pauses_over()
    factories.started(db.get())
    assert db.get().health == "starting"
    assert not claimed(web.get())
    db.update(health="healthy")
    assert claimed(web.get())


@pytest.mark.django_db
def test_exceeding_the_restart_limit_redeploys_all_unfinished_allocations() -> None:
    deployment = deploy("one_for_one", escalation_strategy="redeploy")
    web, db = deployment.allocations.get(name="web"), deployment.allocations.get(name="db")
    for _ in range(NUMBERS.allocation_restarts_max):
        factories.report_ended(web, "exit_code", 1)
        pauses_over()
        assert factories.started(web)
    db.refresh_from_db()
    assert not db.stopping
    factories.report_ended(web, "exit_code", 1)
    db.refresh_from_db()
    assert (db.stopping, db.restart_why) == (True, "with web: exit code")
    factories.report_ended(db, "stopped", None)
    pauses_over()
    for row in (db, web):
        assert claimed(row)
        assert factories.started(row)
    # What has just ended so often has to stay up first.
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    assert deployment.allocations.get(name="db").attempt == 2


@pytest.mark.django_db(transaction=True)
def test_restart_is_scheduled_for_the_end_of_its_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[tuple[str, float | None]] = []

    def send(task: str, args: list[str], countdown: float | None = None, **_: Any) -> None:
        sent.append((task, countdown))

    deployment = deploy("one_for_one")
    web = deployment.allocations.get(name="web")
    monkeypatch.setattr("node.wake.current_app.send_task", send)
    factories.report_ended(web, "exit_code", 1)
    sent.clear()
    InlineRunner(web.node_id, lambda assignment: assignment.key == web.pk).sync()
    ((task, after_s),) = sent
    assert task == SYNC_TASK
    assert after_s == pytest.approx(NUMBERS.allocation_backoff_s, abs=0.2)


@pytest.mark.django_db(transaction=True)
def test_group_restart_continues_without_waiting_for_the_sweep(monkeypatch: pytest.MonkeyPatch) -> None:
    db, web = group_of_two()
    sent: list[tuple[str, str]] = []
    monkeypatch.setattr(
        "node.wake.current_app.send_task",
        lambda task, args, **_: sent.append((task.rpartition(".")[2], args[0])),
    )
    factories.report_ended(db.get(), "killed", 137)
    woken = ("sync", web.get().deployment_id)
    assert woken in sent and claimed(web.get())
    sent.clear()
    factories.report_ended(web.get(), "stopped", None)
    assert woken in sent
    pauses_over()
    sent.clear()
    factories.started(db.get())
    assert not claimed(web.get())
    checked = next(
        row for row in list_monitored_attempts(web.get().node_id) if row.allocation_id == db.get().pk
    )
    sent.clear()
    record_health_result(checked, state="healthy", failures=0, detail="exit code 0")
    assert woken in sent
    assert claimed(web.get())


@pytest.mark.django_db
def test_restart_limit_tears_down_and_shutdown_during_backoff_completes() -> None:
    deployment = deploy("one_for_one", escalation_strategy="teardown")
    web, db = deployment.allocations.get(name="web"), deployment.allocations.get(name="db")
    for _ in range(NUMBERS.allocation_restarts_max):
        factories.report_ended(web, "exit_code", 1)
        pauses_over()
        assert factories.started(web)
    factories.report_ended(web, "exit_code", 1)
    assert deployment_advance(deployment.pk) == states.SHUTTING_DOWN
    factories.report_ended(db, "stopped", None)
    assert deployment_advance(deployment.pk) == states.FAILED
    deployment.refresh_from_db()
    assert "web failed too often, most recently: exit code" in deployment.reason
    assert not Reservation.objects.exists()

    other = deploy("one_for_one")
    web, db = other.allocations.get(name="web"), other.allocations.get(name="db")
    factories.report_ended(web, "exit_code", 1)
    Deployment.objects.filter(pk=other.pk).update(desired="stop")
    deployment_advance(other.pk)
    for row in (web, db):
        assert claimed(row)
        factories.report_ended(row, "stopped", None)
    assert deployment_advance(other.pk) == states.COMPLETED
    assert not Reservation.objects.exists()


@pytest.mark.django_db
def test_process_killed_for_memory_is_stored_as_a_field() -> None:
    web = deploy("one_for_one").allocations.get(name="web")
    record_allocation_end(web, ExecutionEnd(Cause.EXIT_CODE, "any words", 1, had_oom_kill=True))
    web.refresh_from_db()
    assert web.had_oom_kill is True


@pytest.mark.parametrize(
    ("body", "expected"), [({"had_oom_kill": True}, True), ({"had_oom_kill": "x"}, None), ({}, None)]
)
def test_process_killed_for_memory_is_optional_in_reports_of_other_sites(
    body: dict[str, object], expected: bool | None
) -> None:
    resent = RemoteInstanceReport.parse(body).document()
    assert RemoteInstanceReport.parse(resent).observed.had_oom_kill is expected
