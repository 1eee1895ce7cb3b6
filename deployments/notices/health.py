"""Tells owners of a service that stays unhealthy. Its check does not end it, so no other notice would come."""

from datetime import datetime, timedelta
from typing import Final

from django.core.cache import cache

from deployments.models import STOPPING, Allocation
from deployments.rules.states import AllocationStatus, HealthState
from deployments.services.timeline import build_deployment_path
from node.notices.rules.kinds import Kind
from node.notices.services import mark_causes_resolved_except, notify_person

PREFIX: Final = "unhealthy:"
CACHE_KEY: Final = "unhealthy-since"
UNHEALTHY_MIN_DURATION: Final = timedelta(minutes=1)


def notify_of_unhealthy_services(now: datetime) -> None:
    """Tell of each allocation once, when all looks of a minute have found it unhealthy."""
    rows = Allocation.objects.filter(
        ~STOPPING,
        status=AllocationStatus.RUNNING,
        health=HealthState.UNHEALTHY,
        current=True,
        deployment__site="",
        deployment__series="",
    )
    unhealthy = list(rows.select_related("deployment", "owner").only("name", "deployment__name", "owner"))
    # The report of another site does not say since when.
    before = cache.get(CACHE_KEY, {})
    since = {row.pk: before.get(row.pk, now.timestamp()) for row in unhealthy}
    if since != before:
        cache.set(CACHE_KEY, since, timeout=None)
    for row in (row for row in unhealthy if since[row.pk] <= (now - UNHEALTHY_MIN_DURATION).timestamp()):
        notify_person(
            row.owner,
            Kind.FAILED,
            key=PREFIX + row.pk,
            title=f"{row.deployment.name} stays unhealthy",
            text=f"{row.name} runs, but fails its health check. Nothing restarts it.",
            path=build_deployment_path(row.deployment_id),
        )
    mark_causes_resolved_except(Kind.FAILED, keys=(PREFIX + key for key in since), prefix=PREFIX)
