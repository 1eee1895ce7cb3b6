"""Decides when an allocation counts as up, and finds what is wrong with a started deployment.

With a health check, an allocation is up when it is healthy for the first time; without one, when it has run for a few
moments, and in an update has opened its ports. A launch does not wait for that: a deployment is Running as soon as all
its allocations have started. If one ends before it was up, or soon after, the deployment is no longer Running. The
allocation must then run for longer until its deployment is Running again.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime, timedelta
from uuid import UUID

from django.db import transaction
from django.db.models import Q, QuerySet

from capabilities.config.numbers import NUMBERS
from deployments.models import DOCUMENTS, Allocation, AllocationAttempt, Deployment
from deployments.rules import states
from deployments.rules.failures import OF_THE_MACHINE, explain, failed
from deployments.rules.states import HealthState
from deployments.services.timeline import announce
from deployments.spec.ensemble.model import AllocationType
from node.pages.rules.formats import format_count

Status = Allocation.Status


def up_from(row: Allocation) -> datetime | None:
    """Return from when a running allocation may count as up; None if it is up, or is not healthy yet."""
    if (
        row.up_at is not None
        or row.started_at is None
        or row.health not in (HealthState.NONE, HealthState.HEALTHY)
    ):
        return None
    after_s = NUMBERS.allocation_up_again_s if row.early_ends else NUMBERS.allocation_up_s
    return row.started_at + timedelta(seconds=0 if row.health else after_s)


def settling(node_id: UUID, now: datetime) -> QuerySet[Allocation]:
    """Return the allocations on the node that have run for long enough, or are healthy, but are not marked as up."""
    first = Q(early_ends=0, started_at__lte=now - timedelta(seconds=NUMBERS.allocation_up_s))
    again = Q(started_at__lte=now - timedelta(seconds=NUMBERS.allocation_up_again_s))
    running = Allocation.objects.filter(node=node_id, status=Status.RUNNING, up_at=None)
    return running.filter(Q(first | again, health=HealthState.NONE) | Q(health=HealthState.HEALTHY))


def allocations_up(deployment_id: str, node_id: UUID, now: datetime, executions: Collection[str]) -> bool:
    """Mark the allocations with these executions as up, if they still settle. Return False if there are none."""
    with transaction.atomic():
        locked = Deployment.objects.select_for_update(no_key=True).defer(*DOCUMENTS)
        deployment = locked.filter(pk=deployment_id).first()
        if deployment is None:
            return False
        rows = settling(node_id, now).filter(deployment=deployment, execution_id__in=executions)
        if not rows.update(up_at=now, early_ends=0, open_before=None, progress=""):
            return False
        announce(deployment, [node_id])
    return True


def not_up(row: Allocation, why: str) -> None:
    """Tell people what a running instance still lacks."""
    text = why[:120]
    attempt = Allocation.objects.filter(pk=row.pk, attempt=row.attempt, status=Status.RUNNING, up_at=None)
    if row.progress != text and attempt.update(progress=text):
        announce(row.deployment, [row.node_id])


def ended_early(row: Allocation, cause: str, now: datetime) -> bool:
    """Return whether an attempt that has just ended by itself is a service that was not up, or not for long."""
    if row.type != AllocationType.SERVICE or cause in OF_THE_MACHINE:
        return False
    long_enough = timedelta(seconds=NUMBERS.allocation_up_again_s)
    return row.up_at is None or row.started_at is None or now - row.started_at < long_enough


def trouble_of(deployment: Deployment) -> tuple[bool, str]:
    """Return whether an allocation ends repeatedly before it is up, and a sentence about the deployment's worst
    problem.

    The sentence is empty if there is no problem.
    """
    restless = Q(early_ends__gt=0, up_at=None) & ~Q(status__in=states.ALLOCATION_TERMINAL)
    ill = Q(status=Status.RUNNING, health=HealthState.UNHEALTHY)
    kept = deployment.allocations.exclude(desired=states.Desired.RETIRE)
    rows = kept.filter(restless | ill | Q(status=Status.FAILED)).defer("spec")
    found = list(rows.order_by("-early_ends", "level", "pk")[:100])
    for row in found:
        if row.early_ends and row.up_at is None and row.status not in states.ALLOCATION_TERMINAL:
            return True, _restless(deployment, row)
    for row in found:
        if row.status == Status.FAILED:
            return False, failed(row, row.reason, row.detail)
    return False, f"{found[0]} is unhealthy" if found else ""


def _restless(deployment: Deployment, row: Allocation) -> str:
    text = f"{row} has ended {format_count(row.early_ends, 'time')} in a row before it was up"
    if deployment.reason.startswith(f"{text}, most recently: "):
        return deployment.reason  # while the allocation runs, its row does not hold the cause of its last end
    ended = (
        AllocationAttempt.objects.filter(allocation=row).exclude(ended_at=None).order_by("-number").first()
    )
    cause, detail = (ended.cause, ended.detail) if ended else (row.reason, row.detail)
    return f"{text}, most recently: {explain(cause, detail)}" if cause else text
