"""Decides which containers stay after their end."""

from __future__ import annotations

from datetime import timedelta

from django.db.models import Exists, OuterRef, Q, QuerySet
from django.utils import timezone

from capabilities.rules.numbers import NUMBERS
from deployments.ensemble.members.container import KEEP
from deployments.models import Allocation, Deployment
from deployments.rules import states

Status = Allocation.Status
GOING_ON = (states.PROVISIONING, states.RUNNING, states.UPDATING)


def containers_kept() -> QuerySet[Allocation]:
    """Return the allocations whose container stays after its end, because a further attempt may need its files.

    That attempt is due already, or somebody may start a service again while the rest of its deployment runs, or
    for some time after its crash has ended the deployment. The containers with results that were not stored stay, too.
    """
    unfinished = ~Q(status__in=states.ALLOCATION_TERMINAL)
    others = Allocation.objects.filter(unfinished, deployment_id=OuterRef("deployment_id"))
    going_on = Q(deployment__status__in=GOING_ON, deployment__stop_wanted=False)
    rows = Allocation.objects.filter(**{f"spec__execution__params__{KEEP}": True})
    needed = (going_on & (unfinished | Q(Exists(others), type="service"))) | _crashed_lately()
    return rows.filter(needed) | held()


def held() -> QuerySet[Allocation]:
    """Return the allocations whose last execution has the only copy of results."""
    return Allocation.objects.filter(held_bytes__gt=0, status__in=states.ALLOCATION_TERMINAL)


def _crashed_lately() -> Q:
    """Return the condition for a failed service that `restart` would start in its container.

    A job of another site never starts again: that site places a new one. A later deployment of the name replaces it.
    """
    later = Deployment.objects.filter(
        owner=OuterRef("deployment__owner"),
        name=OuterRef("deployment__name"),
        created_at__gt=OuterRef("deployment__created_at"),
    )
    since = timezone.now() - timedelta(seconds=NUMBERS.crashed_kept_s)
    return (
        Q(~Exists(later), type="service", status=Status.FAILED, deployment__site="")
        & Q(deployment__delete_wanted=False)
        & (Q(deployment__stop_wanted=False) | Q(deployment__fail_wanted=True))
        & (Q(deployment__completed_at=None) | Q(deployment__completed_at__gt=since))
        & ~Q(reason="disk_limit")
    )


def kept_of(deployment_id: str) -> list[str]:
    """Return the ids of a deployment's allocations whose containers stay."""
    return list(containers_kept().filter(deployment=deployment_id).values_list("pk", flat=True))
