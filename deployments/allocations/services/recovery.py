"""Records the attempts of allocations, and carries out the restarts after a failure."""

import hashlib
from collections.abc import Iterable
from copy import copy
from datetime import datetime, timedelta

from django.db.models import Exists, Max, OuterRef, Q, QuerySet

from capabilities.rules.statements import Statement
from deployments.allocations.rules import recovery
from deployments.allocations.services.kept_containers import would_replace_held_results
from deployments.allocations.services.order import (
    build_unmet_condition_filter,
    evaluate_restart_conditions,
)
from deployments.allocations.services.uptime import has_ended_early
from deployments.allocations.services.wakeups import wake_nodes
from deployments.ensemble.graph import list_allocations_in_stable_order
from deployments.ensemble.model import Ensemble
from deployments.models import RESTARTING, STOPPING, Allocation, AllocationAttempt, Deployment
from deployments.models.allocation import build_desired_reason_columns
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.failures import Cause
from deployments.rules.progress import ProgressKind
from deployments.rules.states import Desired
from deployments.services.stop import request_deployment_failure
from deployments.services.timeline import record_timeline_event
from deployments.statements.attempts import RestartScheduled, RestartsExhausted, RestartsWithOther
from deployments.statements.failures import build_end_cause
from deployments.statements.requests import RestartingWith
from deployments.versions.selectors import load_version_ensemble

Status = Allocation.Status


def build_execution_id(allocation: Allocation) -> str:
    """Return the name that the executor gives to the current attempt of the allocation."""
    digest = hashlib.sha256(allocation.pk.encode()).hexdigest()[:20]
    return f"{digest}-{allocation.attempt}"


def create_attempt_rows(
    allocations: Iterable[Allocation], reason: str = "", scope: int | None = None
) -> None:
    """Create the rows of attempts that have just been requested."""
    rows = [
        AllocationAttempt(
            allocation_id=allocation.pk,
            number=allocation.attempt,
            execution_id=allocation.execution_id,
            why=reason[:120],
            scope=scope,
        )
        for allocation in allocations
    ]
    AllocationAttempt.objects.bulk_create(rows)


def preview_next_attempt(allocation: Allocation) -> Allocation:
    """Return a copy of an allocation as it will be in its next attempt, which has no row until its start."""
    attempt = copy(allocation)
    attempt.attempt += 1
    attempt.execution_id = build_execution_id(attempt)
    return attempt


def build_restart_turn_filter(rows: QuerySet[Allocation]) -> Q:
    """Return the condition for those of the restarting rows that need not wait for others of their deployment.

    A group that restarts is stopped from its last level to its first, and none of it starts before all of it has
    stopped. Then each level waits for the one before, as at the first start: until that is healthy if it has a check,
    or until it has completed if its dependents wait for its end. An allocation with `wait_for` waits for its conditions
    in the place of the level before.
    """
    others = Allocation.objects.filter(deployment_id=OuterRef("deployment_id"))
    stopping = others.filter(RESTARTING, STOPPING).exclude(status__in=states.ALLOCATION_TERMINAL)
    turn = Q(~Exists(others.filter(build_unmet_condition_filter(""), level__lt=OuterRef("level"))))
    if met := evaluate_restart_conditions(rows):
        turn = (turn & ~Q(pk__in=list(met))) | Q(pk__in=[key for key, holds in met.items() if holds])
    start = Q(~Exists(stopping)) & turn
    return start | (STOPPING & Q(~Exists(stopping.filter(level__gt=OuterRef("level")))))


def list_lower_level_executions(allocation: Allocation) -> list[tuple[str, str]]:
    """Return executor and execution of what starts before an allocation on its node, and runs as far as is known."""
    rows = Allocation.objects.filter(deployment_id=allocation.deployment_id, node_id=allocation.node_id)
    lower = rows.filter(status=Status.RUNNING, level__lt=allocation.level)
    return list(lower.order_by("level").values_list("executor", "execution_id"))


def try_restart_allocation(row: Allocation, *, cause: str, failed: bool, detail: str, now: datetime) -> bool:
    """Ask for another attempt if the ensemble's recovery rules allow it. Return False if the end is final."""
    deployment = row.deployment
    if deployment.stopping or row.desired != Desired.RUN or cause == Cause.RESULTS_INCOMPLETE:
        return False
    if row.desired_attempt > row.attempt:
        schedule_next_attempt(row, row.desired_reason_statement, now, pause_s=0.0, scope=None)
        wake_restarting_group(row.deployment_id)
        return True
    if not failed:
        return False
    if would_replace_held_results(row):
        return False
    ensemble = load_version_ensemble(deployment.version_id)
    if row.name not in ensemble.allocations:
        ensemble = load_version_ensemble(row.version_id)  # it serves until the new version is up
    local = deployment.allocations.filter(node__site="", name__in=list(ensemble.allocations))
    rows = {instance.name: instance for instance in local.defer("spec")}
    if not row.current:
        rows = {row.name: row}  # an instance on trial takes nothing down with it
    declared_order = list_allocations_in_stable_order(ensemble)
    order = sorted(rows, key=lambda name: (rows[name].level, declared_order.index(name)))
    past = [
        recovery.PastRestart(at, scope)
        for at, scope in AllocationAttempt.objects.filter(allocation=row, scope__isnull=False).values_list(
            "asked_at", "scope"
        )
        if scope is not None
    ]
    decision = recovery.decide_restart(ensemble, row.name, cause, order=order, past=past, now=now)
    if not decision.names:
        if decision.spent:
            _handle_exhausted_restarts(deployment, row, ensemble, cause)
        return False
    reason = build_end_cause(cause, detail)
    row.early_ends += has_ended_early(row, cause, now)
    schedule_next_attempt(row, reason, now, pause_s=decision.pause_s, scope=decision.scope)
    event = RestartScheduled(row.name, decision.pause_s, build_end_cause(cause, detail))
    record_timeline_event(deployment, EventKind.RECOVERY, event, allocation=row, cause=cause)
    for name in reversed(decision.names):
        other = rows[name]
        if name != row.name and other.status == Status.RUNNING and not other.stopping:
            record_timeline_event(
                deployment,
                EventKind.RECOVERY,
                RestartsWithOther(other.name, row.name, build_end_cause(cause)),
                allocation=other,
            )
            request_attempt_restart(other, RestartingWith(row.name, build_end_cause(cause)))
    return True


def request_attempt_restart(row: Allocation, reason: Statement) -> None:
    """Ask for the end of an allocation's attempt, and for the next one."""
    Allocation.objects.filter(pk=row.pk).update(
        desired=Desired.RUN, desired_attempt=row.attempt + 1, **build_desired_reason_columns(reason)
    )
    wake_nodes([(row.node_id, row.deployment_id)])


def compute_next_attempt_number(row: Allocation) -> int:
    """Return the number of an instance's next attempt. Those of one allocation share their numbers and log folders."""
    others = Allocation.objects.filter(deployment=row.deployment_id, name=row.name, node=row.node_id)
    return max(row.attempt, others.aggregate(last=Max("attempt"))["last"] or 0) + 1


def schedule_next_attempt(
    row: Allocation, reason: Statement | None, now: datetime, *, pause_s: float, scope: int | None
) -> None:
    """Set the allocation back to pending for its next attempt. It keeps its resources and ports."""
    row.attempt = compute_next_attempt_number(row)
    row.execution_id = build_execution_id(row)
    Allocation.objects.filter(pk=row.pk).update(
        status=Status.PENDING,
        attempt=row.attempt,
        execution_id=row.execution_id,
        restart_at=now + timedelta(seconds=pause_s),
        ended_at=None,
        end_reported_at=None,
        exit_code=None,
        health="",
        health_failures=0,
        up_at=None,
        early_ends=row.early_ends,
        progress=f"restarting: {reason or ''}"[:120],
        progress_kind=ProgressKind.WAITING,
        **build_desired_reason_columns(reason),
    )
    create_attempt_rows([row], str(reason or ""), scope)
    wake_nodes([(row.node_id, row.deployment_id)])


def wake_restarting_group(deployment_id: str) -> None:
    """Wake the nodes of the allocations that wait for others of their group.

    `build_restart_turn_filter` decides which may proceed.
    """
    waiting = Allocation.objects.filter(RESTARTING, deployment_id=deployment_id, node__site="")
    wake_nodes(waiting.order_by().values_list("node", "deployment"))


def _handle_exhausted_restarts(
    deployment: Deployment, row: Allocation, ensemble: Ensemble, cause: str
) -> None:
    event = RestartsExhausted(row.name, build_end_cause(cause))
    record_timeline_event(deployment, EventKind.RECOVERY, event, allocation=row, cause=cause)
    if ensemble.escalation_strategy == "teardown" and row.current and deployment.update_id is None:
        request_deployment_failure(deployment, event)
