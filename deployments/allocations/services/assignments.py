"""Reads what the site wants of a node."""

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from django.db.models import F, Q, QuerySet

from deployments.allocations.rules.assignments import Assignment, DesiredAction
from deployments.allocations.services.order import list_deferred_stops
from deployments.allocations.services.recovery import build_restart_turn_filter
from deployments.allocations.services.uptime import compute_earliest_up_at
from deployments.models import STOPPING, Allocation
from deployments.networks.names import filter_drainable_instances
from deployments.rules.states import AllocationStatus as Status
from deployments.rules.states import Desired

FIELDS: Final = (
    "name", "owner_id", "execution_id", "status", "level", "leased", "desired", "desired_attempt", "attempt",
    "restart_at", "prepared_at", "started_at", "up_at", "health", "early_ends",
    "deployment__person", "deployment__version_id",
)  # fmt: skip


def list_node_assignments(node_id: UUID, ended: Collection[str], now: datetime) -> list[Assignment]:
    """Return the assignments of a node, the oldest first. An instance that is up has none, unless it is `ended`."""
    on_node = Allocation.objects.filter(node=node_id, status__in=(Status.PENDING, Status.RUNNING))
    changing = on_node.filter(Q(status=Status.PENDING) | Q(up_at=None) | STOPPING | Q(execution_id__in=ended))
    rows = list(changing.select_related("deployment").only(*FIELDS).order_by("created_at", "pk"))
    waiting = list_deferred_stops(rows) | _list_blocked_restarts(rows)
    draining_keys = filter_drainable_instances([row.pk for row in rows if row.desired == Desired.RETIRE])
    return [
        Assignment(
            key=row.pk,
            deployment_id=row.deployment_id,
            execution_id=row.execution_id,
            wish=action,
            due_at=None if row.pk in waiting else _compute_due_at(row, action, now),
            holder=tuple(filter(None, (row.owner_id, row.deployment.person))),
            level=row.level,
            running=row.status == Status.RUNNING,
            restarting=row.restarting,
        )
        for row in rows
        if (action := _derive_desired_action(row, draining_keys))
    ]


def list_instances_to_kill() -> QuerySet[Allocation]:
    """Return the running instances for which somebody has asked for a stop without any time."""
    return Allocation.objects.filter(STOPPING, status=Status.RUNNING, grace_s=0, grace_attempt=F("attempt"))


def _derive_desired_action(row: Allocation, draining_keys: Collection[str]) -> DesiredAction | None:
    if row.stopping:
        return DesiredAction.DRAIN if row.pk in draining_keys else DesiredAction.STOP
    if row.status == Status.RUNNING:
        return DesiredAction.RUN
    if row.desired == Desired.STANDBY:
        return DesiredAction.PREPARE if row.prepared_at is None else None
    return DesiredAction.START if row.execution_id else None


def _compute_due_at(row: Allocation, action: DesiredAction, now: datetime) -> datetime | None:
    if action is DesiredAction.RUN:
        return compute_earliest_up_at(row)
    return (row.restart_at or now) if action is DesiredAction.START else now


def _list_blocked_restarts(rows: Sequence[Allocation]) -> set[str]:
    """Return the instances whose restart waits for others of their deployment."""
    keys = {row.pk for row in rows if row.restarting}
    if not keys:
        return keys
    restarting = Allocation.objects.filter(pk__in=keys)
    return keys.difference(
        restarting.filter(build_restart_turn_filter(restarting)).values_list("pk", flat=True)
    )
