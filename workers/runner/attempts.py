"""The attempt for which an allocation is prepared. It has no row until its start, or until its preparation fails."""

from __future__ import annotations

from copy import copy

from django.db import transaction

from deployments.allocation.services.lifecycle import Ending, allocation_ended
from deployments.allocation.services.recovery import attempts_open, execution_id
from deployments.models import Allocation, Deployment


def upcoming(allocation: Allocation) -> Allocation:
    """Return a copy of the allocation, with its claim, as it will be in its next attempt."""
    attempt = copy(allocation)
    attempt.attempt += 1
    attempt.execution_id = execution_id(attempt)
    return attempt


def upcoming_ended(attempt: Allocation, ending: Ending) -> bool:
    """Record a failed preparation as an attempt that did not start. Return False if the claim is lost.

    One transaction opens and ends the attempt, so that a killed worker leaves none open.
    """
    with transaction.atomic():
        Deployment.objects.select_for_update(no_key=True).filter(pk=attempt.deployment_id).values(
            "pk"
        ).first()
        row = attempt.held().filter(status=Allocation.Status.PENDING, attempt=attempt.attempt - 1)
        if not row.update(attempt=attempt.attempt, execution_id=attempt.execution_id):
            return False
        attempts_open([attempt])
        return allocation_ended(attempt, ending)
