"""Passes the results of an evicted task on to its successor.

1. The eviction marks the checkpoint of the instance as due. Its successor does not start meanwhile.
2. Once the stop is confirmed and the results have come, a worker makes a bundle of them.
3. The successor inherits the digest, and its node copies the bundle into the container like an upload.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.version.selectors import load_version_allocations
from deployments.models import Allocation, Deployment
from deployments.rules.events import EventKind
from deployments.rules.failures import PLACE_LOST, Cause
from deployments.rules.states import ALLOCATION_TERMINAL, EVICTIONS, Interruption
from deployments.services.timeline import record_timeline_event


def mark_interrupted(
    deployment: Deployment, instances: Iterable[Allocation], interruption: Interruption
) -> None:
    """Store why instances stop, and whether their successors have to wait for their results."""
    for instance in instances:
        resumes = (
            interruption in EVICTIONS
            and load_version_allocations(instance.version_id)[instance.name].resumes_from_results
        )
        is_due = resumes and bool(instance.execution_id) and not deployment.site
        Allocation.objects.filter(pk=instance.pk).update(
            interruption=interruption, checkpoint_due=is_due or None
        )


def clear_interruption(instances: QuerySet[Allocation]) -> None:
    """Forget the interruption of instances that get another attempt. That attempt begins without earlier results."""
    instances.update(interruption=None, checkpoint=None, checkpoint_due=None)


def list_due_checkpoints() -> QuerySet[Allocation]:
    """Return the evicted tasks that have stopped, and whose results have yet to become a checkpoint."""
    return Allocation.objects.filter(checkpoint_due=True, status__in=ALLOCATION_TERMINAL).order_by()


@transaction.atomic
def store_checkpoint(instance: Allocation, digest: str | None, problem: str = "") -> None:
    """Let the successor of an evicted task start. Without a `digest`, it gets what that task began with."""
    deployment = Deployment.objects.select_for_update(no_key=True).get(pk=instance.deployment_id)
    due = list_due_checkpoints().filter(pk=instance.pk)
    if not due.update(checkpoint=digest or instance.checkpoint, checkpoint_due=None):
        return
    if problem:
        record_timeline_event(
            deployment, EventKind.NOTICE, f"{instance}: {problem}"[:1000], allocation=instance
        )
    # Large results may have taken hours, so a launch or a move gets its time again.
    now = timezone.now()
    deadline_at = now + timedelta(seconds=NUMBERS.deployment_deadline_s)
    launches = Deployment.objects.filter(pk=deployment.pk, running_at=None, deadline_at__lt=deadline_at)
    launches.update(deadline_at=deadline_at)
    deployment.updates.filter(pk=deployment.update_id or 0).update(changed_at=now)


def inherit_checkpoint(deployment: Deployment, successor: Allocation, predecessor: Allocation) -> None:
    """Give a new instance the checkpoint of the one before it, unless it is a retry or another version."""
    if not predecessor.checkpoint or deployment.site:
        return
    lost_its_place = not predecessor.interruption and predecessor.reason in {*PLACE_LOST, Cause.REFUSED}
    new, old = (
        load_version_allocations(instance.version_id)[instance.name] for instance in (successor, predecessor)
    )
    if new.hash == old.hash and (predecessor.interruption in EVICTIONS or lost_its_place):
        Allocation.objects.filter(pk=successor.pk).update(checkpoint=predecessor.checkpoint)
        text = f"{successor} continues with the results of its last attempt"
        record_timeline_event(deployment, EventKind.NOTICE, text, allocation=successor)
