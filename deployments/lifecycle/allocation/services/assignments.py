"""Reads what the site wants of a node."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from django.db.models import F, Q, QuerySet

from deployments.lifecycle.allocation.rules.assignments import Assignment, Wish
from deployments.lifecycle.allocation.services.names import draining
from deployments.lifecycle.allocation.services.order import stopping_later
from deployments.lifecycle.allocation.services.recovery import in_turn
from deployments.lifecycle.allocation.services.uptime import up_from
from deployments.models import STOPPING, Allocation
from deployments.rules.states import AllocationStatus as Status
from deployments.rules.states import Desired

FIELDS: Final = (
    "name", "owner_id", "execution_id", "status", "level", "leased", "desired", "desired_attempt", "attempt",
    "restart_at", "prepared_at", "started_at", "up_at", "health", "early_ends",
    "deployment__person", "deployment__version_id",
)  # fmt: skip


def assignments_on(node_id: UUID, ended: Collection[str], now: datetime) -> list[Assignment]:
    """Return the assignments of a node, the oldest first. An instance that is up has none, unless it is `ended`."""
    here = Allocation.objects.filter(node=node_id, status__in=(Status.PENDING, Status.RUNNING))
    changing = here.filter(Q(status=Status.PENDING) | Q(up_at=None) | STOPPING | Q(execution_id__in=ended))
    rows = list(changing.select_related("deployment").only(*FIELDS).order_by("created_at", "pk"))
    waiting = stopping_later(rows) | _out_of_turn(rows)
    unhurried = draining([row.pk for row in rows if row.desired == Desired.RETIRE])
    return [
        Assignment(
            key=row.pk,
            deployment_id=row.deployment_id,
            execution_id=row.execution_id,
            wish=wish,
            due_at=None if row.pk in waiting else _due_at(row, wish, now),
            holder=tuple(filter(None, (row.owner_id, row.deployment.person))),
            level=row.level,
            running=row.status == Status.RUNNING,
            restarting=row.restarting,
        )
        for row in rows
        if (wish := _wish(row, unhurried))
    ]


def to_be_killed() -> QuerySet[Allocation]:
    """Return the running instances for which somebody has asked for a stop without any time."""
    return Allocation.objects.filter(STOPPING, status=Status.RUNNING, grace_s=0, grace_attempt=F("attempt"))


def _wish(row: Allocation, unhurried: Collection[str]) -> Wish | None:
    if row.stopping:
        return Wish.DRAIN if row.pk in unhurried else Wish.STOP
    if row.status == Status.RUNNING:
        return Wish.RUN
    if row.desired == Desired.STANDBY:
        return Wish.PREPARE if row.prepared_at is None else None
    return Wish.START if row.execution_id else None


def _due_at(row: Allocation, wish: Wish, now: datetime) -> datetime | None:
    if wish is Wish.RUN:
        return up_from(row)
    return (row.restart_at or now) if wish is Wish.START else now


def _out_of_turn(rows: Sequence[Allocation]) -> set[str]:
    """Return the instances whose restart waits for others of their deployment."""
    keys = {row.pk for row in rows if row.restarting}
    if not keys:
        return keys
    restarting = Allocation.objects.filter(pk__in=keys)
    return keys.difference(restarting.filter(in_turn(restarting)).values_list("pk", flat=True))
