"""Reads which resources people use and hold, at the moment or over a time, as far as a person may see it."""

from collections.abc import Collection, Iterable
from dataclasses import asdict
from datetime import datetime, tzinfo
from typing import Any

from django.db.models import F, Max, Q, QuerySet, Sum
from django.db.models.functions import TruncDay

from capabilities.models import Identity, Team
from capabilities.paging import prefix_related_fields
from capabilities.people.services import list_team_ids
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from deployments.allocations.selectors import load_current_usage
from deployments.models import RELATED_DEFERRED_FIELDS, Allocation, Sleep, UsageHour
from deployments.rules.hours import HOUR, truncate_to_hour
from deployments.selectors import allocations_visible_to, visible_to
from deployments.usage.rules import (
    AMOUNTS,
    LENGTHS,
    By,
    Line,
    Period,
    SampleSummary,
    UsageAmounts,
    compute_usage_amounts,
    floor_to_chart_step,
)
from deployments.usage.services import compute_uncounted_usage
from node.machines.rules.resources import Resources
from node.models import Node
from node.selectors import host_node

COLUMN = {
    By.PERSON: "owner_id",
    By.TEAM: "team_id",
    By.DEPLOYMENT: "deployment_key",
    By.NODE: "node_id",
    By.SITE: "owner_id",
}


def list_usage(
    identity: Identity,
    by: By,
    period: Period,
    now: datetime,
    *,
    node: Node | None = None,
    zone: tzinfo | None = None,
) -> list[Line]:
    """Return the usage that `identity` may see, those who used most processor time first.

    With a `zone`, each line has its course over the hours or days there.
    """
    rows = list(
        _iter_current_usage(identity, now, node)
        if period is Period.NOW
        else _iter_period_usage(identity, by, period, now, node, zone)
    )
    sites = _map_owners_to_sites({row.owner_id for row in rows}) if by is By.SITE else {}
    sums: dict[Any, UsageAmounts] = {}
    last: dict[Any, UsageHour] = {}
    courses: dict[Any, dict[datetime, UsageAmounts]] = {}
    for row in rows:
        key = getattr(row, COLUMN[by])
        key = sites.get(key, key)
        more = UsageAmounts(*(getattr(row, name) for name in AMOUNTS))
        sums[key] = sums.get(key, UsageAmounts()) + more
        course = courses.setdefault(key, {})
        if zone is not None:
            step = floor_to_chart_step(row.hour, period, zone)
            course[step] = course.get(step, UsageAmounts()) + more
        last[key] = row
    if by is By.DEPLOYMENT:
        people = _load_ids_and_names(By.PERSON, {row.owner_id for row in last.values()})
        existing = set(visible_to(identity).filter(pk__in=last).values_list("pk", flat=True))
        lines = [
            Line(key, row.deployment_name, sums[key], people[row.owner_id][1], key in existing, courses[key])
            for key, row in last.items()
        ]
    else:
        lines = [
            Line(*named, sums[key], course=courses[key])
            for key, named in _load_ids_and_names(by, last).items()
        ]
    return sorted(lines, key=lambda line: (-line.amounts.cpu_ms, line.name))


def sum_sleep_savings(
    identity: Identity, period: Period, now: datetime, *, node: Node | None = None
) -> UsageAmounts:
    """Return what sleeping deployments would have held, as far as `identity` may see their usage."""
    start = now if period is Period.NOW else now - LENGTHS[period]
    rows = Sleep.objects.filter(
        Q(ended_at=None) | Q(ended_at__gt=start), _build_visibility_filter(identity) or Q()
    )
    freed = UsageAmounts()
    for row in (rows.filter(node=node) if node else rows).iterator():
        slept = HOUR if period is Period.NOW else (row.ended_at or now) - max(row.began_at, start)
        freed += compute_usage_amounts(
            slept.total_seconds(), Resources.parse(row.resources), SampleSummary(0, 0, 0)
        )
    return freed


def _map_owners_to_sites(owners: Collection[int]) -> dict[int, int]:
    """Return the identity of each owner's site. Each guest counts as a site of its own."""
    others = Identity.objects.filter(pk__in=owners, kind__in=Identity.GUEST_KINDS).values_list(
        "pk", flat=True
    )
    return dict.fromkeys(owners, host_node().identity_id) | {pk: pk for pk in others}


def _load_ids_and_names(by: By, keys: Collection[Any]) -> dict[Any, tuple[str, str]]:
    """Return the public id and the name of people, teams, nodes or sites, by the keys of their rows."""
    model: Any = {By.PERSON: Identity, By.TEAM: Team, By.NODE: Node, By.SITE: Identity}[by]
    rows = model.objects.filter(pk__in=[key for key in keys if key is not None])
    labels = {row.pk: (row.did if model is Identity else str(row.pk), str(row)) for row in rows}
    return {key: labels.get(key, ("", "no team")) for key in keys}


def _iter_period_usage(
    identity: Identity, by: By, period: Period, now: datetime, node: Node | None, zone: tzinfo | None
) -> Iterable[UsageHour]:
    """Return sums of the stored hours, and what was used after them."""
    start = truncate_to_hour(now - LENGTHS[period])
    visible = _build_visibility_filter(identity)
    stored = UsageHour.objects.filter(hour__gte=start)
    stored = stored.filter(node=node) if node else stored
    stored = stored if visible is None else stored.filter(visible)
    columns = {COLUMN[by], "owner_id"} if by is By.DEPLOYMENT else {COLUMN[by]}
    sums = {f"sum_{name}": Sum(name) for name in AMOUNTS}
    step = F("hour") if period is Period.DAY else TruncDay("hour", tzinfo=zone)
    grouped = stored.order_by().values(*columns, **({"step": step} if zone else {}))
    for row in grouped.annotate(called=Max("deployment_name"), **sums):
        summed = {name: row.pop(f"sum_{name}") for name in AMOUNTS}
        yield UsageHour(hour=row.pop("step", start), deployment_name=row.pop("called"), **row, **summed)
    teams, whole, only = (
        set(list_team_ids(identity)),
        can_see_all_deployments(identity),
        get_scoped_deployment_id(identity),
    )
    for fresh in compute_uncounted_usage(now):
        seen = whole or fresh.owner_id == identity.pk or fresh.team_id in teams
        seen = seen and fresh.hour >= start
        if seen and (not only or fresh.deployment_key == only) and (node is None or fresh.node_id == node.pk):
            yield fresh


def _build_visibility_filter(identity: Identity) -> Q | None:
    """Return the filter for stored rows that an identity may see; None if it sees all."""
    visible = (
        Q() if can_see_all_deployments(identity) else Q(owner=identity) | Q(team__in=list_team_ids(identity))
    )
    if only := get_scoped_deployment_id(identity):
        visible &= Q(deployment_key=only)
    return visible or None


def _query_running(identity: Identity, node: Node | None) -> QuerySet[Allocation]:
    rows = allocations_visible_to(identity).filter(status=Allocation.Status.RUNNING)
    rows = rows.filter(node=node) if node else rows
    return rows.select_related("deployment", "node").defer(
        *prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS)
    )


def _iter_current_usage(identity: Identity, now: datetime, node: Node | None) -> Iterable[UsageHour]:
    """Return what runs at the moment, as if it had run for an hour. A shorter time would round it to whole MiB."""
    seconds = HOUR.total_seconds()
    running = list(_query_running(identity, node))
    figures = load_current_usage(running, now)
    for allocation in running:
        figure = figures[allocation.pk]
        used = SampleSummary(
            cpu_ns=round((figure["cpu_percent"] or 0.0) * 1e7 * seconds),
            ram_bytes=figure["ram_used_bytes"] or 0,
            disk_bytes=figure["disk_used_bytes"] or 0,
        )
        yield UsageHour(
            hour=now,
            deployment_key=allocation.deployment_id,
            deployment_name=allocation.deployment.name,
            node_id=allocation.node_id,
            owner_id=allocation.owner_id,
            team_id=allocation.deployment.team_id,
            **asdict(compute_usage_amounts(seconds, allocation.resources, used)),
        )
