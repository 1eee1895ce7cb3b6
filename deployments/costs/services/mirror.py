"""The orchestrator's meter: the spans that a provider reports, as far as this site's own clock allows them.

The price is that of this site's own copy of the bid or the contract.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Final

from django.db.models import QuerySet

from deployments.costs.rules.amounts import ChargeKind
from deployments.costs.rules.spans import (
    CLOCK_SKEW_MAX_S,
    OPEN,
    Span,
    SpanEnd,
    clamp_reported_spans,
    to_epoch_second,
)
from deployments.costs.services.charges import build_instance_charge, format_charge_key, store_charges
from deployments.models import Allocation, Charge, Part
from deployments.remote.rules.offline import resolve_offline_limit_s
from deployments.rules.failures import WRITTEN_OFF, Cause
from deployments.rules.states import ALLOCATION_TERMINAL
from node.volumes.person_keys import derive_person_key

# An instance that has ended here for these causes may still run at its provider.
UNHEARD: Final = (Cause.UNCONFIRMED, *WRITTEN_OFF)
# A provider cannot fill the table: an instance has so many spans, and one more in each such time.
SPANS_AT_FIRST: Final = 100
SPAN_EVERY: Final = timedelta(minutes=1)
# The spans of each instance, by their numbers.
ReportedSpans = Mapping[str, Mapping[int, Span]]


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
    charge = build_instance_charge(instance, number, span)
    charge.owner, charge.person_name = instance.owner, str(instance.owner)
    charge.person, charge.team_id = (
        derive_person_key(instance.owner.did, charge.site),
        instance.deployment.team_id,
    )
    return charge
