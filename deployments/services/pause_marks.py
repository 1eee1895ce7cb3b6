"""The marks that tell a paused deployment from a stopped one. Sleep and hours decide when to set them."""

from collections import defaultdict
from collections.abc import Collection
from datetime import datetime
from uuid import UUID

from django.db import transaction
from django.utils import timezone

from deployments.models import ASLEEP, PAUSED, Deployment, Sleep
from deployments.rules.states import ALLOCATION_TERMINAL
from node.machines.rules.resources import Resources, sum_resource_amounts


def mark_asleep(deployment: Deployment, now: datetime) -> None:
    """Mark a locked deployment as asleep, and note the room that it leaves."""
    deployment.asleep_at = now
    Deployment.objects.filter(pk=deployment.pk).update(asleep_at=now)
    reserved = defaultdict[UUID, list[Resources]](list)
    for row in deployment.allocations.exclude(status__in=ALLOCATION_TERMINAL):
        reserved[row.node_id].append(row.resources)
    Sleep.objects.bulk_create(
        Sleep(
            deployment_key=deployment.pk,
            node_id=node_id,
            owner_id=deployment.owner_id,
            team_id=deployment.team_id,
            began_at=now,
            resources=sum_resource_amounts(parts).document(),
        )
        for node_id, parts in reserved.items()
    )


@transaction.atomic(savepoint=False)
def mark_awake(deployments: Collection[Deployment]) -> int:
    """Take the mark from deployments that run again, or that somebody ends; return how many had it."""
    keys = [deployment.pk for deployment in deployments]
    if slept := Deployment.objects.filter(ASLEEP, pk__in=keys).update(asleep_at=None):
        Sleep.objects.filter(deployment_key__in=keys, ended_at=None).update(ended_at=timezone.now())
    for deployment in deployments:
        deployment.asleep_at = None
    return slept


def set_off_hours(deployment: Deployment, since: datetime | None) -> None:
    """Mark a locked deployment as stopped by its hours, or remove that mark."""
    deployment.off_hours_at = since
    Deployment.objects.filter(pk=deployment.pk).update(off_hours_at=since)


def clear_pause_marks(deployments: Collection[Deployment]) -> int:
    """Keep these deployments from starting again by themselves. Return how many would have."""
    keys = [deployment.pk for deployment in deployments]
    if paused := Deployment.objects.filter(PAUSED, pk__in=keys).update(off_hours_at=None):
        mark_awake(deployments)
    for deployment in deployments:
        deployment.asleep_at = deployment.off_hours_at = None
    return paused
