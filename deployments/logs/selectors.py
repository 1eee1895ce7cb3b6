"""Finds the instance that has a log. The attempts of an allocation count on from one instance to the next."""

from dataclasses import replace

from django.db.models import QuerySet

from deployments.logs.rules.query import PREVIOUS, LogQuery
from deployments.models import Allocation


def list_earlier_instances(allocation: Allocation) -> QuerySet[Allocation]:
    """Return the instances of the same allocation that had an attempt before this one, oldest first."""
    rows = Allocation.objects.filter(
        deployment=allocation.deployment_id, name=allocation.name, round__lt=allocation.round, attempt__gt=0
    )
    return rows.none() if allocation.pk == allocation.public_id else rows.order_by("round")


def resolve_log_instance(allocation: Allocation, query: LogQuery) -> tuple[Allocation, LogQuery]:
    """Return the instance that made the attempt which a query means, and the query for that instance."""
    if query.follow and not query.attempt and allocation.current:
        return allocation, query
    # A predecessor that was cut off may have made an attempt with the same number.
    if query.attempt == allocation.attempt > 0 and allocation.started_at:
        return allocation, query
    number = allocation.attempt - 1 if query.attempt == PREVIOUS else query.attempt or allocation.attempt
    earlier = list_earlier_instances(allocation).filter(attempt__gte=number).select_related("node__identity")
    if number and (holder := earlier.first()):
        return holder, replace(query, attempt=number)
    if not (allocation.current or query.attempt):
        # One that was retired while it waited for a restart has a last attempt that never began.
        if allocation.deployment.parts.filter(site=allocation.node.site).exists():
            return allocation, query  # only its site knows that
        begun = allocation.attempts.exclude(started_at=None).order_by("-number")
        number = begun.values_list("number", flat=True).first() or number
    # The newest attempt that its node or site knows may be one of its successor.
    return allocation, replace(query, attempt=number) if number and not allocation.current else query
