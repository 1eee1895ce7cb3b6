"""A node that only answers: what it would report of an instance, and what it would be told to do."""

from __future__ import annotations

from datetime import datetime

from django.utils import timezone

from deployments.lifecycle.allocation.rules.assignments import Prepared, Started, Wish
from deployments.lifecycle.allocation.services.assignments import assignments_on
from deployments.lifecycle.allocation.services.reports import reports_store
from deployments.models import Allocation
from workers.runner.job import attempt_of


def allocation_started(row: Allocation, *, priv_addr: str, started_at: datetime | None, **more) -> bool:
    report = Started(**attempt_of(row), address=priv_addr, at=started_at or timezone.now(), **more)
    return reports_store([report])[0].stored


def allocation_prepared(row: Allocation) -> None:
    reports_store([Prepared(**attempt_of(row))])


def due(key: str, now: datetime | None = None) -> Allocation | None:
    """Return an instance if its node is to prepare, start or stop it now."""
    row, now = Allocation.objects.get(pk=key), now or timezone.now()
    wishes = [
        one.wish
        for one in assignments_on(row.node_id, (), now)
        if one.key == key and one.due_at and one.due_at <= now
    ]
    return row if wishes and wishes != [Wish.RUN] else None
