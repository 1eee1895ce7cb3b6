"""A node that only answers: what it would report of an instance, and what it would be told to do."""

from datetime import datetime

from django.utils import timezone

from deployments.allocations.rules.assignments import DesiredAction, PreparedReport, StartedReport
from deployments.allocations.services.assignments import list_node_assignments
from deployments.allocations.services.reports import store_instance_reports
from deployments.models import Allocation
from workers.runner.action import build_attempt_fields


def report_started(row: Allocation, *, priv_addr: str, started_at: datetime | None, **more) -> bool:
    report = StartedReport(
        **build_attempt_fields(row), address=priv_addr, at=started_at or timezone.now(), **more
    )
    return store_instance_reports([report])[0].stored


def report_prepared(row: Allocation) -> None:
    store_instance_reports([PreparedReport(**build_attempt_fields(row))])


def get_due_instance(key: str, now: datetime | None = None) -> Allocation | None:
    """Return an instance if its node is to prepare, start or stop it now."""
    row, now = Allocation.objects.get(pk=key), now or timezone.now()
    wishes = [
        one.wish
        for one in list_node_assignments(row.node_id, (), now)
        if one.key == key and one.due_at and one.due_at <= now
    ]
    return row if wishes and wishes != [DesiredAction.RUN] else None
