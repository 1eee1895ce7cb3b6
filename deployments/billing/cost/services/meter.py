"""The provider's meter: a span for each instance of another site, from its start to its end.

The transaction that records a start or an end also writes the span, so a killed worker loses nothing. A span goes on
while its instance restarts, because that keeps its resources. It does not go on while the machine is off or suspended.
"""

from __future__ import annotations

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
from deployments.billing.cost.rules.amounts import ChargeKind
from deployments.billing.cost.rules.spans import CLOCKS_S, DAY_S, OPEN, Clock, Span, begun, second
from deployments.billing.cost.services.charges import (
    charge_for,
    charges_store,
    closed_until,
    key_of,
    sites_in_touch,
)
from deployments.models import Allocation, AllocationSample, Charge, Deployment, Job
from node.models import Node

# A report has so many spans more than instances. Its orchestrator has heard of the older ones.
TOLD_BESIDE: Final = 100
# So long a site waits to learn what has run. Then it counts what it knows.
PATIENCE_S: Final = 3 * DAY_S


@functools.cache
def _boot() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()


def read_clock() -> Clock:
    """Return the clocks of this machine."""
    return Clock(time.time(), _boot(), time.clock_gettime(time.CLOCK_BOOTTIME))


def _spans(deployment_id: str) -> QuerySet[Charge]:
    return Charge.objects.filter(subject=deployment_id, given=True, kind=ChargeKind.WORK)


def meter_start(instance: Allocation, at: datetime, now: datetime) -> None:
    """Begin a span for an instance of a job, unless one goes on."""
    clock, deployment = read_clock(), instance.deployment
    last = _spans(deployment.pk).filter(site=deployment.site, key=key_of(instance)).order_by("number").last()
    if last is not None and last.end == OPEN:
        if last.boot == clock.boot:
            return
        _close(last, None, clock)
    floor = max(closed_until(deployment.site, now), last.end if last else second(instance.created_at))
    start, booted = begun(at.timestamp(), floor, clock)
    charge = charge_for(instance, last.number + 1 if last else 0, Span(start))
    charge.person, charge.boot, charge.booted = deployment.person, clock.boot, booted
    charge.person_name = Job.objects.values_list("person_name", flat=True).get(pk=deployment.pk)
    charges_store([charge])


def meter_end(instance: Allocation, at: datetime | None) -> None:
    """End the span of a job's instance at the time that its executor names; None if nobody knows that time."""
    for charge in _spans(instance.deployment_id).filter(allocation=instance.pk, end=OPEN):
        clock, last_beat = read_clock(), instance.node.last_seen_at
        # After a resume, an end may come before the heartbeat that takes the suspend out.
        if at and last_beat and _was_suspended(charge, last_beat, at, clock):
            charge.end = max(charge.start, second(last_beat))
            charges_store([charge])
        else:
            _close(charge, at, clock)


def exclude_suspend(node: Node, last_beat: datetime, now: datetime) -> None:
    """Take the time in which a machine was suspended out of its spans."""
    clock = read_clock()
    open_spans = Charge.objects.filter(end=OPEN, given=True, kind=ChargeKind.WORK, machine=node.peer_id)
    for deployment_id in set(open_spans.values_list("subject", flat=True)):
        with transaction.atomic():
            _lock(deployment_id)
            for charge in open_spans.filter(subject=deployment_id):
                if _was_suspended(charge, last_beat, now, clock):
                    following = _continue_span(charge, closed_until(charge.site, now), now, clock)
                    charge.end = max(charge.start, second(last_beat))
                    charges_store([charge, following])


def _was_suspended(charge: Charge, last_beat: datetime, now: datetime, clock: Clock) -> bool:
    """Say whether a span has lasted through a gap between heartbeats. A clock that was set forward is no gap."""
    began_before = charge.boot == clock.boot and charge.start <= second(last_beat) + NUMBERS.node_beat_s
    gap_s = (now - last_beat).total_seconds() - max(0.0, clock.step_since(charge.boot, charge.booted))
    return began_before and gap_s > NUMBERS.node_suspended_s


def _continue_span(charge: Charge, floor: int, now: datetime, clock: Clock) -> Charge:
    following = copy(charge)
    following.pk, following.number = None, charge.number + 1
    following.start, following.booted = begun(now.timestamp(), floor, clock)
    return following


def meters_write_off(keys: Collection[str], now: datetime) -> None:
    """End the spans of instances that count as ended without word of their nodes, at either site."""
    for charge in Charge.objects.filter(end=OPEN, kind=ChargeKind.WORK, allocation__in=keys):
        if charge.given:
            _close(charge, None, read_clock())
        else:
            charge.end = max(charge.start, second(now))
            charges_store([charge])


def meters_give_up(now: datetime) -> None:
    """End the spans on nodes that have been lost for long. Their instances may wait for them for ever."""
    lost = Node.objects.filter(lost_at__lte=now - timedelta(seconds=PATIENCE_S)).values("peer_id")
    for charge in Charge.objects.filter(end=OPEN, given=True, kind=ChargeKind.WORK, machine__in=lost):
        _close(charge, None, read_clock())


def _close(charge: Charge, at: datetime | None, clock: Clock) -> None:
    # After a power cut, the engine names the time at which it came back.
    if at is None or (charge.boot != clock.boot and at.timestamp() >= clock.booted):
        at = AllocationSample.objects.filter(allocation=charge.allocation).aggregate(last=Max("at"))["last"]
    step = clock.step_since(charge.boot, charge.booted)
    charge.end = max(charge.start, math.floor(at.timestamp() - step)) if at else charge.start
    charges_store([charge])


def spans_told(deployment_id: str, site: str, instances: int) -> list[tuple[str, int, int, int | None]]:
    """Return the newest spans of a job for its report, each as instance, number, start and end."""
    rows = _spans(deployment_id).filter(site=site).order_by("-end", "key", "number")
    newest = rows.values_list("key", "number", "start", "end")[: instances + TOLD_BESIDE]
    return [(key, number, start, None if end == OPEN else end) for key, number, start, end in newest]


def meters_check(node: Node, now: datetime) -> None:
    """On a node, meter what runs without a span, as after an upgrade, and follow a clock that was set."""
    going = Charge.objects.filter(end=OPEN, given=True, kind=ChargeKind.WORK)
    running = Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING).exclude(
        deployment__site=""
    )
    unmetered = running.exclude(pk__in=going.values("allocation"))
    for key, deployment_id in unmetered.values_list("pk", "deployment"):
        with transaction.atomic():
            _lock(deployment_id)
            for instance in running.filter(pk=key):
                meter_start(instance, now, now)
    clock_follow(now)


def clock_follow(now: datetime) -> None:
    """Bring spans to the present clock, once a message of their site has shown that it is right.

    A span keeps its length whatever the clock does. But it has to lie in the right month.
    """
    clock = read_clock()
    rows = Charge.objects.filter(given=True, kind=ChargeKind.WORK, end__gt=second(now), boot=clock.boot)
    astray = [row for row in rows if row.end != OPEN or clock.step_since(row.boot, row.booted)]
    sites = sites_in_touch(now) if astray else []
    for found in (row for row in astray if row.site in sites):
        with transaction.atomic():
            _lock(found.subject)
            floor = closed_until(found.site, now)
            for row in Charge.objects.filter(pk=found.pk) if floor <= second(now) else ():
                _bring(row, floor, now, clock)


def _bring(charge: Charge, floor: int, now: datetime, clock: Clock) -> None:
    if charge.end == OPEN:
        following = _continue_span(charge, floor, now, clock)
        _close(charge, now, clock)
        charges_store([following])
    if charge.start > second(now) + CLOCKS_S:
        start = max(floor, second(now) - charge.span.seconds)
        charge.start, charge.end = start, start + charge.span.seconds
        charges_store([charge])


def _lock(deployment_id: str) -> None:
    Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).values_list("pk").first()
