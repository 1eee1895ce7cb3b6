"""Reads what runs on this site's machines for other sites, and what they have held in the last days."""

from __future__ import annotations

from collections import defaultdict
from datetime import UTC, date, datetime, time, timedelta

from django.db.models import Sum
from django.db.models.functions import TruncDate

from capabilities.models import Identity
from capabilities.token.rules.chains import implies
from deployments.billing.usage.services import usage_uncounted
from deployments.models import Allocation, Job, LendingPause, UsageHour
from deployments.placement.bids.services.rounds import REQUEST
from deployments.remote.lending.messages import Amount, LendingResponse, LentMachine, LentWork
from deployments.rules import states
from deployments.selectors import allocations_visible_to
from node.capability.services import rates_of
from node.machine.rules.resources import Resources, sum_of
from node.models import Onboarding, Peer, Reservation
from node.peers.selectors.agreements import agreements
from node.peers.selectors.names import SiteNames
from node.selectors import amount_of

INSTANCES_SHOWN = 1000
MS_AN_HOUR = 3_600_000
PEER = Identity.Kind.PEER


def lending_of(viewer: Identity) -> LendingResponse:
    """Return the state of lending, with the work that the viewer may see."""
    pause, work, names = LendingPause.objects.order_by("pk").first(), _work(viewer), SiteNames()
    allowed = [
        did for did, one in agreements().items() if any(implies(path, REQUEST) for path, _ in one["they"])
    ]
    peers = Peer.objects.filter(did__in=allowed, blocked_at=None).values_list("did", flat=True)
    return LendingResponse(
        paused=pause is not None,
        paused_by=pause.by if pause else None,
        paused_at=pause.created_at if pause else None,
        sites=sorted({*map(names.name, peers), *(one.site for one in work)}),
        machines=_machines(),
        work=work,
    )


def _machines() -> list[LentMachine]:
    held: dict[tuple[object, bool], list[Resources]] = defaultdict(list)
    for line in Reservation.objects.select_related("owner"):
        held[line.node_id, line.owner.kind == PEER].append(amount_of(line))
    return [
        LentMachine(
            id=str(row.node_id),
            name=row.node.name,
            price=rates.words if (rates := rates_of(row.node)) else "",
            draining=row.node.draining_at is not None,
            offered=Amount.of(amount_of(row)),
            lent=Amount.of(sum_of(held[row.node_id, True])),
            own=Amount.of(sum_of(held[row.node_id, False])),
        )
        for row in Onboarding.objects.filter(node__site="")
        .select_related("node")
        .order_by("node__created_at")
    ]


def _work(viewer: Identity) -> list[LentWork]:
    rows = allocations_visible_to(viewer).filter(node__site="", owner__kind=PEER)
    rows = rows.exclude(status__in=states.ALLOCATION_TERMINAL).select_related("deployment", "owner", "node")
    parts: dict[tuple[str, object], list[Allocation]] = defaultdict(list)
    for row in rows.defer("spec").order_by("-created_at", "pk")[:INSTANCES_SHOWN]:
        parts[row.deployment_id, row.node_id].append(row)
    people = dict(Job.objects.filter(over=False).exclude(person_name="").values_list("pk", "person_name"))
    return [
        LentWork(
            id=first.deployment_id,
            name=first.deployment.name,
            services=sorted({row.name for row in (first, *others)}),
            status=first.deployment.status,
            site=str(first.owner),
            person=people.get(first.deployment_id, ""),
            machine=first.node.name,
            size=Amount.of(sum_of([row.resources for row in (first, *others)])),
            since=min(row.created_at for row in (first, *others)),
        )
        for first, *others in parts.values()
    ]


def core_hours_given(now: datetime, days: int) -> tuple[dict[date, float], dict[str, float]]:
    """Return the core-hours that other sites have held here on each of the last days (UTC), and for each site."""
    first = now.astimezone(UTC).date() - timedelta(days=days - 1)
    others = {one.pk: str(one) for one in Identity.objects.filter(kind=PEER)}
    by_day = {first + timedelta(days=number): 0.0 for number in range(days)}
    by_site: dict[str, float] = defaultdict(float)
    stored = UsageHour.objects.filter(
        owner__kind=PEER, node__site="", hour__gte=datetime.combine(first, time(), UTC)
    )
    sums = (
        stored.order_by().values_list(TruncDate("hour", tzinfo=UTC), "owner").annotate(ms=Sum("cpu_held_ms"))
    )
    fresh = [(row.hour.astimezone(UTC).date(), row.owner_id, row.cpu_held_ms) for row in usage_uncounted(now)]
    for day, owner, held_ms in (*sums, *fresh):
        if owner in others and day in by_day and held_ms:
            by_day[day] += held_ms / MS_AN_HOUR
            by_site[others[owner]] += held_ms / MS_AN_HOUR
    return by_day, dict(by_site)
