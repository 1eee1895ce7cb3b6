"""Records the attempts of allocations, and carries out the restarts after a failure."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from datetime import datetime, timedelta

from django.db.models import Exists, Max, OuterRef, Q, QuerySet

from deployments.allocation.rules import recovery
from deployments.allocation.services.order import conditions_met, unmet
from deployments.allocation.services.uptime import ended_early
from deployments.ensemble.model import Ensemble
from deployments.models import RESTARTING, STOPPING, Allocation, AllocationAttempt, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.failures import explain
from deployments.rules.states import Desired
from deployments.services.stop import fail_ask
from deployments.services.timeline import record
from deployments.version.selectors import ensemble_in
from node.wake import node_queue, wake

START = "workers.tasks.execute.start"
STOP = "workers.tasks.execute.stop"
WAKE_AFTER_S = 0.05
Status = Allocation.Status


def execution_id(allocation: Allocation) -> str:
    """Return the name that the executor gives to the current attempt of the allocation."""
    digest = hashlib.sha256(allocation.pk.encode()).hexdigest()[:20]
    return f"{digest}-{allocation.attempt}"


def attempts_open(allocations: Iterable[Allocation], why: str = "", scope: int | None = None) -> None:
    """Create the rows of attempts that have just been requested."""
    rows = [
        AllocationAttempt(
            allocation_id=one.pk,
            number=one.attempt,
            execution_id=one.execution_id,
            why=why[:120],
            scope=scope,
        )
        for one in allocations
    ]
    AllocationAttempt.objects.bulk_create(rows)


def attempt_started(allocation: Allocation, at: datetime) -> None:
    """Store when the attempt began to run."""
    _open(allocation).update(started_at=at)


def attempt_ended(
    allocation: Allocation, *, cause: str, detail: str, exit_code: int | None, at: datetime
) -> None:
    """Store the end of the attempt with its cause."""
    _open(allocation).update(ended_at=at, cause=cause, detail=detail, exit_code=exit_code)


def _open(allocation: Allocation) -> QuerySet[AllocationAttempt]:
    return AllocationAttempt.objects.filter(
        allocation_id=allocation.pk, number=allocation.attempt, ended_at=None
    )


def due(rows: QuerySet[Allocation], now: datetime) -> Q:
    """Return the condition for those of the rows that a worker may prepare, start or stop now.

    A start is due when its pause is over. A group that restarts is stopped from its last level to its first, and none
    of it starts before all of it has stopped. Then each level waits for the one before, as at the first start: until
    that is healthy if it has a check, or until it has completed if its dependents wait for its end. An allocation with
    `wait_for` waits for its conditions in the place of the level before.
    """
    others = Allocation.objects.filter(deployment_id=OuterRef("deployment_id"))
    stopping = others.filter(RESTARTING, STOPPING).exclude(status__in=states.ALLOCATION_TERMINAL)
    turn = Q(~Exists(others.filter(unmet("", now), level__lt=OuterRef("level"))))
    if met := conditions_met(rows, now):
        turn = (turn & ~Q(pk__in=list(met))) | Q(pk__in=[key for key, holds in met.items() if holds])
    start = _start_is_due(now) & Q(~Exists(stopping)) & turn
    stop = STOPPING & Q(~Exists(stopping.filter(level__gt=OuterRef("level"))))
    return due_alone(now) | start | stop


def noted_as_running_before(allocation: Allocation) -> list[str]:
    """Return the executions on the same node that start before this allocation, and run as far as is known."""
    rows = Allocation.objects.filter(deployment_id=allocation.deployment_id, node_id=allocation.node_id)
    lower = rows.filter(status=Status.RUNNING, level__lt=allocation.level)
    return list(lower.order_by("level").values_list("execution_id", flat=True))


def due_alone(now: datetime) -> Q:
    """Return the same condition for allocations that are not part of a group's restart."""
    return ~RESTARTING & (_start_is_due(now) | STOPPING)


def _start_is_due(now: datetime) -> Q:
    begun = ~Q(execution_id="") & (Q(restart_at=None) | Q(restart_at__lte=now))
    return Q(status=Status.PENDING) & (begun | Q(desired=Desired.STANDBY, prepared_at=None))


def recovers(allocation: Allocation, *, cause: str, failed: bool, detail: str, now: datetime) -> bool:
    """Ask for another attempt if the ensemble's recovery rules allow it. Return False if the end is final."""
    deployment = Deployment.objects.get(pk=allocation.deployment_id)
    row = Allocation.objects.get(pk=allocation.pk)
    if deployment.stopping or row.desired != Desired.RUN:
        return False
    if row.desired_attempt > row.attempt:
        attempt_again(row, row.desired_why, now, pause_s=0.0, scope=None)
        group_goes_on(row.deployment_id)
        return True
    if not failed:
        return False
    ensemble = ensemble_in(deployment.version_id)
    if row.name not in ensemble.allocations:
        ensemble = ensemble_in(row.version_id)  # it serves until the new version is up
    here = deployment.allocations.filter(node__site="", name__in=list(ensemble.allocations))
    rows = {item.name: item for item in here.defer("spec")}
    if not row.current:
        rows = {row.name: row}  # an instance on trial takes nothing down with it
    listed = list(ensemble.allocations)
    order = sorted(rows, key=lambda name: (rows[name].level, listed.index(name)))
    past = [
        recovery.Restart(at, scope)
        for at, scope in AllocationAttempt.objects.filter(allocation=row, scope__isnull=False).values_list(
            "asked_at", "scope"
        )
        if scope is not None
    ]
    decision = recovery.decide(ensemble, row.name, cause, order=order, past=past, now=now)
    if not decision.names:
        if decision.spent:
            _spent(deployment, row, ensemble, cause)
        return False
    why = explain(cause, detail)
    row.early_ends += ended_early(row, cause, now)
    attempt_again(row, why, now, pause_s=decision.pause_s, scope=decision.scope)
    soon = f"will restart in {decision.pause_s:g} s" if decision.pause_s else "restarts at once"
    record(
        deployment,
        EventKind.RECOVERY,
        f"{row} {soon}: {why}",
        allocation=row,
        cause=cause,
    )
    for name in reversed(decision.names):
        other = rows[name]
        if name != row.name and other.status == Status.RUNNING and not other.stopping:
            record(
                deployment,
                EventKind.RECOVERY,
                f"{other} restarts together with {row}: {explain(cause)}",
                allocation=other,
            )
            attempt_end_ask(other, f"with {row}: {explain(cause)}")
    return True


def attempt_end_ask(row: Allocation, why: str) -> None:
    """Ask for the end of an allocation's attempt, and for the next one."""
    Allocation.objects.filter(pk=row.pk).update(
        desired=Desired.RUN, desired_attempt=row.attempt + 1, desired_why=why[:120]
    )
    wake(STOP, row.pk, queue=node_queue(row.node_id))


def next_attempt(row: Allocation) -> int:
    """Return the number of an instance's next attempt. Those of one allocation share their numbers and log folders."""
    others = Allocation.objects.filter(deployment=row.deployment_id, name=row.name, node=row.node_id)
    return max(row.attempt, others.aggregate(last=Max("attempt"))["last"] or 0) + 1


def attempt_again(row: Allocation, why: str, now: datetime, *, pause_s: float, scope: int | None) -> None:
    """Set the allocation back to pending for its next attempt. It keeps its resources and ports."""
    row.attempt = next_attempt(row)
    row.execution_id = execution_id(row)
    Allocation.objects.filter(pk=row.pk).update(
        status=Status.PENDING,
        attempt=row.attempt,
        execution_id=row.execution_id,
        desired_why=why[:120],
        restart_at=now + timedelta(seconds=pause_s),
        lease_until=None,
        ended_at=None,
        exit_code=None,
        health="",
        health_failures=0,
        up_at=None,
        early_ends=row.early_ends,
        progress=f"restarting: {why}"[:120],
    )
    attempts_open([row], why, scope)
    # The worker is woken slightly after the pause, because it reads the clock again. If the message is lost, the sweep
    # finds the allocation.
    wake(START, row.pk, queue=node_queue(row.node_id), after_s=pause_s + WAKE_AFTER_S)


def group_goes_on(deployment_id: str) -> None:
    """Wake the workers for all allocations that wait for others of their group. `due` decides which may proceed."""
    waiting = Allocation.objects.filter(RESTARTING, deployment_id=deployment_id, node__site="")
    stops = waiting.filter(STOPPING, status=Status.RUNNING)
    starts = waiting.filter(~STOPPING, status=Status.PENDING)
    for task, rows in ((STOP, stops), (START, starts)):
        for key, node_id in rows.order_by("level", "pk").values_list("pk", "node_id"):
            wake(task, key, queue=node_queue(node_id))


def _spent(deployment: Deployment, row: Allocation, ensemble: Ensemble, cause: str) -> None:
    text = f"{row} failed too often, most recently: {explain(cause)}"
    record(deployment, EventKind.RECOVERY, text, allocation=row, cause=cause)
    if ensemble.escalation_strategy == "teardown" and row.current and deployment.update_id is None:
        fail_ask(deployment, text)
