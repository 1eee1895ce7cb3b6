"""The answers of an allocation to messages: its log, its resource use and its health.

They are the same for its orchestrator on another site and for the people of this one.
"""

from collections.abc import Mapping
from contextlib import ExitStack, suppress
from datetime import datetime
from typing import Any

from django.db.models import OuterRef, QuerySet, Subquery

from capabilities.config.numbers import NUMBERS
from capabilities.limits.supplies import SharedSupply
from capabilities.rules.refusal import Refusal
from deployments.allocations.selectors import FIELDS
from deployments.logs.rules.cursor import Cursor, pack_log_pieces
from deployments.models import Allocation, AllocationSample
from deployments.remote import allocation_messages as messages
from deployments.rules.states import HealthState
from deployments.worker_interfaces import WORKER_INTERFACES

# Each request that waits occupies one of the mailbox's few workers, so their number is limited.
WAITS = SharedSupply("requests that wait for log lines", "stream_waits_at_once", "busy", "ask again")


def read_log_part(allocation: Allocation, request: messages.LogPartRequest) -> messages.LogPart:
    """Return the part of an allocation's log after the request's cursor; with `Follow`, wait a moment for new lines."""
    source = WORKER_INTERFACES.logs
    if source is None:
        raise Refusal("logs_unavailable", "this process cannot read logs", status=503)
    max_bytes, cursor = min(request.max_bytes, NUMBERS.stream_part_text_bytes), Cursor.parse(request.cursor)
    waits = False
    with ExitStack() as stack:
        if request.follow:
            with suppress(Refusal):  # then the answer comes at once
                stack.enter_context(WAITS.hold_slot((allocation.owner_id,)))
                waits = True
        while True:
            position = Cursor.parse(request.cursor)
            wait_s = NUMBERS.stream_wait_s if waits else NUMBERS.stream_gather_s * 2
            part = source.part(
                allocation.pk, request.build_query(), position, most_bytes=max_bytes, wait_s=wait_s
            )
            data = pack_log_pieces(part.pieces)
            if len(data) <= NUMBERS.stream_part_bytes or len(part.pieces) < 2:
                cursor = position
                break
            # This text hardly compresses: read less of it, or it would not fit into a message.
            max_bytes = min(max_bytes, sum(len(piece[2]) for piece in part.pieces)) // 2
    attempts = [] if request.cursor else source.attempts(allocation.pk)
    return messages.LogPart(data=data, cursor=str(cursor), eof=part.end, attempts=attempts, waited=waits)


def build_usage_response(rows: QuerySet[Allocation], now: datetime) -> messages.Usage:
    """Return the newest resource sample of each of these allocations that runs."""
    newest = AllocationSample.objects.filter(allocation=OuterRef("pk")).order_by("-at").values("pk")[:1]
    keys = rows.filter(status=Allocation.Status.RUNNING).annotate(newest=Subquery(newest)).values("newest")
    samples = AllocationSample.objects.filter(pk__in=keys).select_related("allocation")
    return messages.Usage(
        now=now.isoformat(),
        samples=[
            {"allocation": str(row.allocation)}
            | {name: getattr(row, name) for name in FIELDS}
            | {"at": row.at.isoformat()}
            for row in samples.defer("allocation__spec")
        ],
    )


def build_health_response(allocation: Allocation) -> messages.Health:
    """Return whether an allocation runs and passes its health check; without a check, running is enough."""
    unwell = allocation.health == HealthState.UNHEALTHY or allocation.status != Allocation.Status.RUNNING
    return messages.Health(
        ok=not unwell,
        error=(allocation.health_detail or f"it is {allocation.status}") if unwell else "",
        status=allocation.status,
        health=allocation.health,
        failures=allocation.health_failures,
        checked_at=allocation.health_checked_at,
    )


def confirm_healthcheck(allocation: Allocation, healthcheck: Mapping[str, Any]) -> messages.Done:
    """Accept the health check that the ensemble defines, which runs anyway; refuse any other."""
    if healthcheck and healthcheck != (allocation.spec.get("healthcheck") or {}):
        raise Refusal(
            "other_healthcheck",
            f"{allocation.name} has another health check: the one of its ensemble",
            status=409,
            hint="change it in the ensemble, and update the deployment",
        )
    return messages.Done(ok=True)
