"""The provider's meter: a span for each instance of another site, from its start to its end.

The transaction that records a start or an end also writes the span, so a killed worker loses nothing. A span goes on
while its instance restarts, because that keeps its resources. It does not go on while the machine is off or suspended.
"""

import functools
import math
import time
from collections.abc import Collection
from copy import copy
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from django.db import transaction
from django.db.models import Max, QuerySet

from capabilities.config.numbers import NUMBERS
from deployments.costs.rules.amounts import ChargeKind
from deployments.costs.rules.spans import (
    CLOCK_SKEW_MAX_S,
    DAY_S,
    OPEN,
    ClockReading,
    Span,
    SpanEnd,
    compute_span_start,
    to_epoch_second,
)
from deployments.costs.services.charges import (
    build_instance_charge,
    format_charge_key,
    list_recently_seen_sites,
    load_billed_until,
    store_charges,
)
from deployments.models import Allocation, AllocationSample, Charge, Deployment, Job
from node.models import Node

# A report has so many spans more than instances. Its orchestrator has heard of the older ones.
EXTRA_REPORTED_SPANS: Final = 100
# So long a site waits to learn what has run. Then it counts what it knows.
METER_TIMEOUT_S: Final = 3 * DAY_S


@functools.cache
def _read_boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()


def read_clock() -> ClockReading:
    """Return the clocks of this machine."""
    return ClockReading(time.time(), _read_boot_id(), time.clock_gettime(time.CLOCK_BOOTTIME))


def _query_spans(deployment_id: str) -> QuerySet[Charge]:
    return Charge.objects.filter(subject=deployment_id, given=True, kind=ChargeKind.WORK)


def start_metering(instance: Allocation, at: datetime, now: datetime) -> None:
    """Begin a span for an instance of a job, unless one goes on."""
    clock, deployment = read_clock(), instance.deployment
    last = (
        _query_spans(deployment.pk)
        .filter(site=deployment.site, key=format_charge_key(instance))
        .order_by("number")
        .last()
    )
    if last is not None and last.end == OPEN:
        if last.boot == clock.boot:
            return
        last.end_reason = SpanEnd.OFFLINE
        _close_span(last, None, clock)
    floor = max(
        load_billed_until(deployment.site, now), last.end if last else to_epoch_second(instance.created_at)
    )
    start, booted = compute_span_start(at.timestamp(), floor, clock)
    charge = build_instance_charge(instance, last.number + 1 if last else 0, Span(start))
    charge.person, charge.boot, charge.booted = deployment.person, clock.boot, booted
    charge.person_name = Job.objects.values_list("person_name", flat=True).get(pk=deployment.pk)
    store_charges([charge])


def stop_metering(instance: Allocation, at: datetime | None, reason: SpanEnd | None = None) -> None:
    """End the span of a job's instance at the time that its executor names; None if nobody knows that time."""
    for charge in _query_spans(instance.deployment_id).filter(allocation=instance.pk, end=OPEN):
        clock, last_beat = read_clock(), instance.node.last_seen_at
        charge.end_reason = reason
        # After a resume, an end may come before the heartbeat that takes the suspend out.
        if at and last_beat and _was_suspended(charge, last_beat, at, clock):
            charge.end = max(charge.start, to_epoch_second(last_beat))
            store_charges([charge])
        else:
            _close_span(charge, at, clock)


def exclude_suspend(node: Node, last_beat: datetime, now: datetime) -> None:
    """Take the time in which a machine was suspended out of its spans."""
    clock = read_clock()
    open_spans = Charge.objects.filter(end=OPEN, given=True, kind=ChargeKind.WORK, machine=node.peer_id)
    for deployment_id in set(open_spans.values_list("subject", flat=True)):
        with transaction.atomic():
            _lock_deployment(deployment_id)
            for charge in open_spans.filter(subject=deployment_id):
                if _was_suspended(charge, last_beat, now, clock):
                    following = _continue_span(charge, load_billed_until(charge.site, now), now, clock)
                    charge.end = max(charge.start, to_epoch_second(last_beat))
                    charge.end_reason = SpanEnd.OFFLINE
                    store_charges([charge, following])


def _was_suspended(charge: Charge, last_beat: datetime, now: datetime, clock: ClockReading) -> bool:
    """Say whether a span has lasted through a gap between heartbeats. A clock that was set forward is no gap."""
    began_before = (
        charge.boot == clock.boot and charge.start <= to_epoch_second(last_beat) + NUMBERS.node_beat_s
    )
    gap_s = (now - last_beat).total_seconds() - max(0.0, clock.compute_step_s(charge.boot, charge.booted))
    return began_before and gap_s > NUMBERS.node_suspended_s


def _continue_span(charge: Charge, floor: int, now: datetime, clock: ClockReading) -> Charge:
    following = copy(charge)
    following.pk, following.number = None, charge.number + 1
    following.start, following.booted = compute_span_start(now.timestamp(), floor, clock)
    return following


def close_written_off_spans(keys: Collection[str], now: datetime) -> None:
    """End the spans of instances that count as ended without word of their nodes, at either site."""
    for charge in Charge.objects.filter(end=OPEN, kind=ChargeKind.WORK, allocation__in=keys):
        if charge.given:
            _close_span(charge, None, read_clock())
        else:
            charge.end = max(charge.start, to_epoch_second(now))
            store_charges([charge])


def close_lost_node_spans(now: datetime) -> None:
    """End the spans on nodes that have been lost for long. Their instances may wait for them for ever."""
    lost = Node.objects.filter(lost_at__lte=now - timedelta(seconds=METER_TIMEOUT_S)).values("peer_id")
    for charge in Charge.objects.filter(end=OPEN, given=True, kind=ChargeKind.WORK, machine__in=lost):
        _close_span(charge, None, read_clock())


def _close_span(charge: Charge, at: datetime | None, clock: ClockReading) -> None:
    # After a power cut, the engine names the time at which it came back.
    if at is None or (charge.boot != clock.boot and at.timestamp() >= clock.booted):
        at = AllocationSample.objects.filter(allocation=charge.allocation).aggregate(last=Max("at"))["last"]
    step = clock.compute_step_s(charge.boot, charge.booted)
    charge.end = max(charge.start, math.floor(at.timestamp() - step)) if at else charge.start
    store_charges([charge])


def list_spans_to_report(
    deployment_id: str, site: str, instances: int
) -> list[tuple[str, int, int, int | None]]:
    """Return the newest spans of a job for its report, each as instance, number, start and end."""
    rows = _query_spans(deployment_id).filter(site=site).order_by("-end", "key", "number")
    newest = rows.values_list("key", "number", "start", "end")[: instances + EXTRA_REPORTED_SPANS]
    return [(key, number, start, None if end == OPEN else end) for key, number, start, end in newest]


def list_span_ends_to_report(deployment_id: str) -> list[tuple[str, int, str]]:
    """Return why the newest interrupted spans of a job have ended, each as instance, number and reason."""
    rows = _query_spans(deployment_id).exclude(end_reason=None).order_by("-end", "key", "number")
    newest = rows.values_list("key", "number", "end_reason")[:EXTRA_REPORTED_SPANS]
    return [(key, number, str(reason)) for key, number, reason in newest]


def reconcile_meters(node: Node, now: datetime) -> None:
    """On a node, meter what runs without a span, as after an upgrade, and follow a clock that was set."""
    open_spans = Charge.objects.filter(end=OPEN, given=True, kind=ChargeKind.WORK)
    running = Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING).exclude(
        deployment__site=""
    )
    unmetered = running.exclude(pk__in=open_spans.values("allocation"))
    for key, deployment_id in unmetered.values_list("pk", "deployment"):
        with transaction.atomic():
            _lock_deployment(deployment_id)
            for instance in running.filter(pk=key):
                start_metering(instance, now, now)
    realign_spans_to_clock(now)


def realign_spans_to_clock(now: datetime) -> None:
    """Bring spans to the present clock, once a message of their site has shown that it is right.

    A span keeps its length whatever the clock does. But it has to lie in the right month.
    """
    clock = read_clock()
    rows = Charge.objects.filter(
        given=True, kind=ChargeKind.WORK, end__gt=to_epoch_second(now), boot=clock.boot
    )
    astray = [row for row in rows if row.end != OPEN or clock.compute_step_s(row.boot, row.booted)]
    sites = list_recently_seen_sites(now) if astray else []
    for charge in (row for row in astray if row.site in sites):
        with transaction.atomic():
            _lock_deployment(charge.subject)
            floor = load_billed_until(charge.site, now)
            for row in Charge.objects.filter(pk=charge.pk) if floor <= to_epoch_second(now) else ():
                _realign_span(row, floor, now, clock)


def _realign_span(charge: Charge, floor: int, now: datetime, clock: ClockReading) -> None:
    if charge.end == OPEN:
        following = _continue_span(charge, floor, now, clock)
        _close_span(charge, now, clock)
        store_charges([following])
    if charge.start > to_epoch_second(now) + CLOCK_SKEW_MAX_S:
        start = max(floor, to_epoch_second(now) - charge.span.seconds)
        charge.start, charge.end = start, start + charge.span.seconds
        store_charges([charge])


def _lock_deployment(deployment_id: str) -> None:
    Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).values_list("pk").first()
