"""The orchestrator's meter: the spans that a provider reports, as far as this site's own clock allows them.

The price is that of this site's own copy of the bid or the contract.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Final

from django.db.models import QuerySet

from deployments.billing.cost.rules.amounts import ChargeKind
from deployments.billing.cost.rules.spans import CLOCKS_S, OPEN, Span, believed, second
from deployments.billing.cost.services.charges import charge_for, charges_store, key_of
from deployments.models import Allocation, Charge, Part
from deployments.remote.rules.offline import resolve_offline_limit_s
from deployments.rules.failures import Cause
from deployments.rules.states import ALLOCATION_TERMINAL
from node.volume.person_keys import derive_person_key

# An instance that has ended here for these causes may still run at its provider.
UNHEARD: Final = (Cause.UNCONFIRMED, Cause.NODE_LOST)
# A provider cannot fill the table: an instance has so many spans, and one more in each such time.
SPANS_AT_FIRST: Final = 100
SPAN_EVERY: Final = timedelta(minutes=1)
# The spans of each instance, by their numbers.
Told = Mapping[str, Mapping[int, Span]]


def _instances(part: Part) -> QuerySet[Allocation]:
    rows = part.deployment.instances.filter(node__site=part.site)
    return rows.select_related("node", "owner").defer("spec")


def _stored(part: Part, keys: Iterable[str]) -> dict[str, dict[int, Charge]]:
    found: dict[str, dict[int, Charge]] = defaultdict(dict)
    rows = Charge.objects.filter(
        subject=part.deployment_id, site=part.site, given=False, kind=ChargeKind.WORK
    )
    for row in rows.filter(key__in=list(keys)):
        found[row.key][row.number] = row
    return found


def spans_take(part: Part, reported: Iterable[tuple[str, int, int, int | None]], now: datetime) -> None:
    """Copy the spans of a report. Call this after the facts of its instances are stored."""
    told: dict[str, dict[int, Span]] = defaultdict(dict)
    for key, number, start, end in reported:
        told[key][number] = Span(start, OPEN if end is None else end)
    stored = _stored(part, told)
    news = {
        key
        for key, spans in told.items()
        if any(
            number not in stored[key] or stored[key][number].span != span for number, span in spans.items()
        )
    }
    if news:
        rows = _instances(part).filter(name__in={key.rpartition("~")[0] for key in news})
        _take(part, (row for row in rows if key_of(row) in news), told, stored, now)


def spans_infer(part: Part, now: datetime) -> None:
    """Meter the instances on a site of an earlier release, which reports only their last starts and ends."""
    rows = {key_of(row): row for row in _instances(part).exclude(started_at=None)}
    stored, told = _stored(part, rows), {}
    for key, row in rows.items():
        assert row.started_at is not None
        start, last = second(row.started_at), stored[key].get(max(stored[key], default=0))
        end = second(row.ended_at) if row.ended_at and row.status in ALLOCATION_TERMINAL else OPEN
        if last is None or (last.end != OPEN and start >= last.end > last.start):
            told[key] = {last.number + 1 if last else 0: Span(start, end)}
        elif last.end == OPEN or end != OPEN:
            told[key] = {last.number: Span(last.start, end)}
    _take(part, (rows[key] for key in told), told, stored, now)


def suspend_spans(deployment_id: str, site: str, heard_at: datetime) -> None:
    """Stop counting the work on a silent site, which is probably off. Its next report has the true spans."""
    spans = Charge.objects.filter(
        subject=deployment_id, site=site, given=False, kind=ChargeKind.WORK, end=OPEN
    )
    for charge in spans:
        charge.end = max(charge.start, second(heard_at))
        charges_store([charge])


def _take(
    part: Part,
    rows: Iterable[Allocation],
    told: Told,
    stored: Mapping[str, Mapping[int, Charge]],
    now: datetime,
) -> None:
    charges_store(
        charge for row in rows for charge in _changed(part, row, told[key_of(row)], stored[key_of(row)], now)
    )


def _changed(
    part: Part, instance: Allocation, told: Mapping[int, Span], stored: Mapping[int, Charge], now: datetime
) -> Iterator[Charge]:
    most = SPANS_AT_FIRST + (now - instance.created_at) // SPAN_EVERY
    known = {number: row.span for number, row in stored.items()}
    spans = dict(sorted((known | {number: span for number, span in told.items() if number < most}).items()))
    latest, ended = second(now), instance.status in ALLOCATION_TERMINAL
    if ended:
        unheard_s = int(resolve_offline_limit_s(part.offline_limit_s)) if instance.reason in UNHEARD else 0
        latest = min(latest, second(instance.ended_at or now) + unheard_s)
    counted = believed(list(spans.values()), second(instance.created_at) - CLOCKS_S, latest + CLOCKS_S)
    if ended and counted and counted[-1].end == OPEN:
        counted[-1] = Span(counted[-1].start, max(counted[-1].start, latest))
    for number, span in zip(spans, counted, strict=True):
        charge = stored.get(number) or _new(instance, number, span)
        if charge.pk is None or charge.span != span:
            charge.start, charge.end = span
            yield charge


def _new(instance: Allocation, number: int, span: Span) -> Charge:
    charge = charge_for(instance, number, span)
    charge.owner, charge.person_name = instance.owner, str(instance.owner)
    charge.person, charge.team_id = (
        derive_person_key(instance.owner.did, charge.site),
        instance.deployment.team_id,
    )
    return charge
