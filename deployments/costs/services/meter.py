"""Meters instances and volumes: on the provider, and on the orchestrator as far as its own clock agrees.

The transaction that records a start or an end also writes the span, so a killed worker loses nothing. A span goes on
while its instance restarts, because that keeps its resources. It does not go on while the machine is off or suspended.

On the orchestrator, the price is that of this site's own copy of the bid or the contract. A guest account has no meter
of its own: its charges are the provider's, with its DID in the place of a site's.
"""

import functools
import math
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from copy import copy
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from django.db import transaction
from django.db.models import Max, Q, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.units import GIB
from capabilities.services import get_did_suffix
from deployments.costs.rules.amounts import EXACT, ChargeKind
from deployments.costs.rules.spans import (
    CLOCK_SKEW_MAX_S,
    DAY_S,
    OPEN,
    ClockReading,
    Span,
    SpanEnd,
    clamp_reported_spans,
    compute_span_start,
    to_epoch_second,
)
from deployments.costs.rules.terms import SECONDS
from deployments.costs.services.charges import (
    build_instance_charge,
    format_charge_key,
    list_recently_seen_sites,
    load_billed_until,
    store_charges,
)
from deployments.formats.bundle import COPIES_VOLUME
from deployments.models import Allocation, AllocationSample, Charge, Deployment, Job, Part
from deployments.remote.rules import resolve_offline_limit_s
from deployments.rules.failures import WRITTEN_OFF, Cause
from deployments.rules.states import ALLOCATION_TERMINAL
from node.models import Node, Volume
from node.profile.rules.money import Money
from node.volumes.person_keys import derive_person_key, split_person_key
from node.volumes.rules import JOB_CACHE_VOLUME

# A report has so many spans more than instances. Its orchestrator has heard of the older ones.
EXTRA_REPORTED_SPANS: Final = 100
# So long a site waits to learn what has run. Then it counts what it knows.
METER_TIMEOUT_S: Final = 3 * DAY_S

# An instance that has ended here for these causes may still run at its provider.
UNHEARD: Final = (Cause.UNCONFIRMED, *WRITTEN_OFF)
# A provider cannot fill the table: an instance has so many spans, and one more in each such time.
SPANS_AT_FIRST: Final = 100
SPAN_EVERY: Final = timedelta(minutes=1)
# The spans of each instance, by their numbers.
ReportedSpans = Mapping[str, Mapping[int, Span]]


@functools.cache
def _read_boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()


def read_clock() -> ClockReading:
    """Return the clocks of this machine."""
    return ClockReading(time.time(), _read_boot_id(), time.clock_gettime(time.CLOCK_BOOTTIME))


def _query_spans(deployment_id: str) -> QuerySet[Charge]:
    return Charge.objects.filter(subject=deployment_id, given=True, kind=ChargeKind.WORK)


def get_billed_guest(instance: Allocation) -> str:
    """Return the DID of the site or guest account that pays for an instance on this site; empty if nobody does."""
    return instance.deployment.site or (instance.owner.did if instance.owner.is_guest_account else "")


def _attribute_to_account(charge: Charge, guest: Identity) -> None:
    """Let a guest account see a charge, and count it against its budget."""
    charge.owner, charge.person, charge.person_name = guest, get_did_suffix(guest.did), str(guest)


def start_metering(instance: Allocation, at: datetime, now: datetime) -> None:
    """Begin a span for an instance of a guest, unless one goes on."""
    clock, deployment, guest_did = read_clock(), instance.deployment, get_billed_guest(instance)
    last = (
        _query_spans(deployment.pk)
        .filter(site=guest_did, key=format_charge_key(instance))
        .order_by("number")
        .last()
    )
    if last is not None and last.end == OPEN:
        if last.boot == clock.boot:
            return
        last.end_reason = SpanEnd.OFFLINE
        _close_span(last, None, clock)
    floor = max(load_billed_until(guest_did, now), last.end if last else to_epoch_second(instance.created_at))
    start, booted = compute_span_start(at.timestamp(), floor, clock)
    charge = build_instance_charge(instance, guest_did, last.number + 1 if last else 0, Span(start))
    charge.boot, charge.booted = clock.boot, booted
    if deployment.site:
        charge.person = deployment.person
        charge.person_name = Job.objects.values_list("person_name", flat=True).get(pk=deployment.pk)
    else:
        _attribute_to_account(charge, instance.owner)
    store_charges([charge])


def stop_metering(instance: Allocation, at: datetime | None, reason: SpanEnd | None = None) -> None:
    """End the span of a guest's instance at the time that its executor names; None if nobody knows that time."""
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
    is_billed = ~Q(deployment__site="") | Q(owner__kind=Identity.Kind.GUEST)
    running = Allocation.objects.filter(is_billed, node=node, status=Allocation.Status.RUNNING)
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


def _query_instances(part: Part) -> QuerySet[Allocation]:
    rows = part.deployment.instances.filter(node__site=part.site)
    return rows.select_related("node", "owner").defer("spec")


def _load_stored_charges(part: Part, keys: Iterable[str]) -> dict[str, dict[int, Charge]]:
    charges: dict[str, dict[int, Charge]] = defaultdict(dict)
    rows = Charge.objects.filter(
        subject=part.deployment_id, site=part.site, given=False, kind=ChargeKind.WORK
    )
    for row in rows.filter(key__in=list(keys)):
        charges[row.key][row.number] = row
    return charges


def record_reported_spans(
    part: Part, reported: Iterable[tuple[str, int, int, int | None]], now: datetime
) -> None:
    """Copy the spans of a report. Call this after the facts of its instances are stored."""
    reported_spans: dict[str, dict[int, Span]] = defaultdict(dict)
    for key, number, start, end in reported:
        reported_spans[key][number] = Span(start, OPEN if end is None else end)
    stored = _load_stored_charges(part, reported_spans)
    changed_keys = {
        key
        for key, spans in reported_spans.items()
        if any(
            number not in stored[key] or stored[key][number].span != span for number, span in spans.items()
        )
    }
    if changed_keys:
        rows = _query_instances(part).filter(name__in={key.rpartition("~")[0] for key in changed_keys})
        _store_changed_spans(
            part, (row for row in rows if format_charge_key(row) in changed_keys), reported_spans, stored, now
        )


def record_span_ends(part: Part, reported: Iterable[tuple[str, int, str]]) -> None:
    """Copy why spans have ended. A later release may know more reasons than this one."""
    reasons = {(key, number): reason for key, number, reason in reported if reason in tuple(SpanEnd)}
    unexplained = Charge.objects.filter(
        subject=part.deployment_id, site=part.site, given=False, kind=ChargeKind.WORK, end_reason=None
    )
    for charge_id, key, number in unexplained.values_list("pk", "key", "number"):
        if reason := reasons.get((key, number)):
            Charge.objects.filter(pk=charge_id).update(end_reason=reason)


def suspend_spans(deployment_id: str, site: str, heard_at: datetime) -> None:
    """Stop counting the work on a silent site, which is probably off. Its next report has the true spans."""
    spans = Charge.objects.filter(
        subject=deployment_id, site=site, given=False, kind=ChargeKind.WORK, end=OPEN
    )
    for charge in spans:
        charge.end = max(charge.start, to_epoch_second(heard_at))
        store_charges([charge])


def _store_changed_spans(
    part: Part,
    rows: Iterable[Allocation],
    reported_spans: ReportedSpans,
    stored: Mapping[str, Mapping[int, Charge]],
    now: datetime,
) -> None:
    store_charges(
        charge
        for row in rows
        for charge in _iter_changed_charges(
            part, row, reported_spans[format_charge_key(row)], stored[format_charge_key(row)], now
        )
    )


def _iter_changed_charges(
    part: Part,
    instance: Allocation,
    reported_spans: Mapping[int, Span],
    stored: Mapping[int, Charge],
    now: datetime,
) -> Iterator[Charge]:
    max_spans = SPANS_AT_FIRST + (now - instance.created_at) // SPAN_EVERY
    stored_spans = {number: row.span for number, row in stored.items()}
    spans = dict(
        sorted(
            (
                stored_spans | {number: span for number, span in reported_spans.items() if number < max_spans}
            ).items()
        )
    )
    latest, ended = to_epoch_second(now), instance.status in ALLOCATION_TERMINAL
    if ended:
        unheard_s = int(resolve_offline_limit_s(part.offline_limit_s)) if instance.reason in UNHEARD else 0
        latest = min(latest, to_epoch_second(instance.ended_at or now) + unheard_s)
    counted = clamp_reported_spans(
        list(spans.values()),
        to_epoch_second(instance.created_at) - CLOCK_SKEW_MAX_S,
        latest + CLOCK_SKEW_MAX_S,
    )
    if ended and counted and counted[-1].end == OPEN:
        counted[-1] = Span(counted[-1].start, max(counted[-1].start, latest))
    for number, span in zip(spans, counted, strict=True):
        charge = stored.get(number) or _build_charge(instance, number, span)
        if charge.pk is None or charge.span != span:
            charge.start, charge.end = span
            yield charge


def _build_charge(instance: Allocation, number: int, span: Span) -> Charge:
    charge = build_instance_charge(instance, instance.node.site, number, span)
    charge.owner, charge.person_name = instance.owner, str(instance.owner)
    charge.person, charge.team_id = (
        derive_person_key(instance.owner.did, charge.site),
        instance.deployment.team_id,
    )
    return charge


def meter_volumes(now: datetime) -> None:
    """Begin a span for each volume that has a price, and end those whose volume is gone or has another price."""
    open_spans = {
        _get_volume_key(row): row for row in Charge.objects.filter(end=OPEN, kind=ChargeKind.VOLUME)
    }
    wanted = {_get_volume_key(row): row for row in _iter_volume_charges()}
    for place in open_spans.keys() | wanted.keys():
        before, after = open_spans.get(place), wanted.get(place)
        if before and after and (before.price, before.currency) == (after.price, after.currency):
            continue
        site, as_provider, machine, name = place
        at = max(
            to_epoch_second(now),
            before.start if before else 0,
            load_billed_until(site, now) if as_provider else 0,
        )
        earlier = Charge.objects.filter(
            subject=name, key=machine, site=site, given=as_provider, kind=ChargeKind.VOLUME
        )
        with transaction.atomic():
            earlier.filter(end=OPEN).update(end=at)
            if after is not None:
                after.start, after.number = at, (earlier.aggregate(last=Max("number"))["last"] or 0) + 1
                after.save()


def _get_volume_key(charge: Charge) -> tuple[str, bool, str, str]:
    return charge.site, charge.given, charge.machine, charge.subject


def _iter_volume_charges() -> Iterator[Charge]:
    """Yield a charge without a time for each volume that is stored for a guest or on another site at a price."""
    rows = Volume.objects.filter(
        Q(owner__kind__in=Identity.GUEST_KINDS) | ~Q(node__site=""), used_bytes__gt=0
    )
    # The provider deletes these when it needs their space.
    rows = rows.exclude(name__in=(COPIES_VOLUME, JOB_CACHE_VOLUME))
    rate_on = functools.cache(_find_volume_rate)
    for row in rows.filter(missing_at=None, incoming_at=None).select_related("node", "owner"):
        as_provider = not row.node.site
        site = row.owner.did if as_provider and row.owner else row.node.site
        if not (rate := rate_on(site, row.node.peer_id)):
            continue
        stored_as = row.name if as_provider else row.stored_as
        name, person = split_person_key(stored_as)
        charge = Charge(
            site=site,
            given=as_provider,
            kind=ChargeKind.VOLUME,
            subject=stored_as,
            key=row.node.peer_id,
            price=f"{EXACT.multiply(rate.amount, -(-row.used_bytes // GIB)):f}",
            per_s=SECONDS["month"],
            currency=rate.currency,
            name=name,
            person=person,
            machine=row.node.peer_id,
            machine_name=row.node.name,
        )
        if not as_provider and row.owner:
            last = Deployment.objects.filter(allocations=row.last_allocation)
            charge.owner, charge.person_name = row.owner, str(row.owner)
            charge.team_id = last.values_list("team", flat=True).first()
        elif row.owner and row.owner.is_guest_account:
            _attribute_to_account(charge, row.owner)
        yield charge


def _find_volume_rate(site: str, machine: str) -> Money | None:
    """Return the rate in the bid of what has started last on a machine. So both sites have it signed."""
    rows = Charge.objects.filter(site=site, machine=machine, kind=ChargeKind.WORK, number=0).order_by(
        "-start"
    )
    text = rows.values_list("volume_rate", flat=True).first()
    return Money.parse(text) if text else None
