"""Decides when an allocation counts as up, and finds what is wrong with a started deployment.

With a health check, an allocation is up when it is healthy for the first time; without one, when it has run for a few
moments, and in an update has opened its ports. A launch does not wait for that: a deployment is Running as soon as all
its allocations have started. If one ends before it was up, or soon after, the deployment is no longer Running. The
allocation must then run for longer until its deployment is Running again.
"""

from collections.abc import Collection
from datetime import datetime, timedelta
from uuid import UUID

from django.db import transaction
from django.db.models import Q, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.ensemble.model import AllocationType
from deployments.models import RELATED_DEFERRED_FIELDS, Allocation, AllocationAttempt, Deployment
from deployments.rules import states
from deployments.rules.failures import MACHINE_CAUSES
from deployments.rules.progress import ProgressKind
from deployments.rules.states import HealthState
from deployments.services.timeline import broadcast_deployment_change
from deployments.statements.failures import ServiceFailed, build_end_cause
from deployments.statements.status import CrashLoop, FailingHealthCheck

Status = Allocation.Status


def compute_earliest_up_at(row: Allocation) -> datetime | None:
    """Return from when a running allocation may count as up; None if it is up, or is not healthy yet."""
    if (
        row.up_at is not None
        or row.started_at is None
        or row.health not in (HealthState.NONE, HealthState.HEALTHY)
    ):
        return None
    after_s = NUMBERS.allocation_up_again_s if row.early_ends else NUMBERS.allocation_up_s
    return row.started_at + timedelta(seconds=0 if row.health else after_s)


def list_up_candidates(node_id: UUID, now: datetime) -> QuerySet[Allocation]:
    """Return the allocations on the node that have run for long enough, or are healthy, but are not marked as up."""
    first = Q(early_ends=0, started_at__lte=now - timedelta(seconds=NUMBERS.allocation_up_s))
    again = Q(started_at__lte=now - timedelta(seconds=NUMBERS.allocation_up_again_s))
    running = Allocation.objects.filter(node=node_id, status=Status.RUNNING, up_at=None)
    return running.filter(Q(first | again, health=HealthState.NONE) | Q(health=HealthState.HEALTHY))


def mark_allocations_up(
    deployment_id: str, node_id: UUID, now: datetime, executions: Collection[str]
) -> bool:
    """Mark the allocations with these executions as up, if they still settle. Return False if there are none."""
    with transaction.atomic():
        locked = Deployment.objects.select_for_update(no_key=True).defer(*RELATED_DEFERRED_FIELDS)
        deployment = locked.filter(pk=deployment_id).first()
        if deployment is None:
            return False
        rows = list_up_candidates(node_id, now).filter(deployment=deployment, execution_id__in=executions)
        if not rows.update(up_at=now, early_ends=0, predecessor_ports=None, progress="", progress_kind=None):
            return False
        broadcast_deployment_change(deployment, [node_id])
    return True


def record_not_up_reason(row: Allocation, reason: str) -> None:
    """Tell people what a running instance still lacks."""
    text = reason[:120]
    attempt = Allocation.objects.filter(pk=row.pk, attempt=row.attempt, status=Status.RUNNING, up_at=None)
    if row.progress != text and attempt.update(progress=text, progress_kind=ProgressKind.WORKING):
        broadcast_deployment_change(row.deployment, [row.node_id])


def has_ended_early(row: Allocation, cause: str, now: datetime) -> bool:
    """Return whether an attempt that has just ended by itself is a service that was not up, or not for long."""
    if row.type != AllocationType.SERVICE or cause in MACHINE_CAUSES:
        return False
    long_enough = timedelta(seconds=NUMBERS.allocation_up_again_s)
    return row.up_at is None or row.started_at is None or now - row.started_at < long_enough


def find_worst_problem(deployment: Deployment) -> tuple[bool, Statement | None]:
    """Return whether an allocation ends repeatedly before it is up, and the deployment's worst problem, if any."""
    crash_looping = Q(early_ends__gt=0, up_at=None) & ~Q(status__in=states.ALLOCATION_TERMINAL)
    unhealthy = Q(status=Status.RUNNING, health=HealthState.UNHEALTHY)
    kept = deployment.allocations.exclude(desired=states.Desired.RETIRE)
    rows = kept.filter(crash_looping | unhealthy | Q(status=Status.FAILED)).defer("spec")
    problem_rows = list(rows.order_by("-early_ends", "level", "pk")[:100])
    for row in problem_rows:
        if row.early_ends and row.up_at is None and row.status not in states.ALLOCATION_TERMINAL:
            return True, _explain_crash_loop(deployment, row)
    for row in problem_rows:
        if row.status == Status.FAILED:
            return False, ServiceFailed(row.name, build_end_cause(row.reason, row.detail, row.exit_code))
    return False, FailingHealthCheck(problem_rows[0].name) if problem_rows else None


def _explain_crash_loop(deployment: Deployment, row: Allocation) -> Statement:
    stored = deployment.reason_statement
    if (
        isinstance(stored, CrashLoop)
        and stored.last_end
        and (stored.service, stored.end_count) == (row.name, row.early_ends)
    ):
        return stored  # while the allocation runs, its row does not hold the cause of its last end
    ended = (
        AllocationAttempt.objects.filter(allocation=row).exclude(ended_at=None).order_by("-number").first()
    )
    cause, detail = (ended.cause, ended.detail) if ended else (row.reason, row.detail)
    return CrashLoop(row.name, row.early_ends, build_end_cause(cause, detail) if cause else None)
