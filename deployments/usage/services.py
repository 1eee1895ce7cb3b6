"""Counts who has used which resources, from the samples of allocations, and stores it for each hour.

The hourly sweep counts the hours that have ended. What has been used since then is counted when somebody asks, or when
a deployment is deleted.
"""

from collections.abc import Collection, Mapping
from dataclasses import asdict
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Avg, Max, Min, QuerySet

from capabilities.config.numbers import NUMBERS
from deployments.models import Allocation, AllocationAttempt, AllocationSample, UsageHour
from deployments.queue.services.fairness import accumulate_group_usage
from deployments.rules.hours import HOUR, truncate_to_hour
from deployments.usage.rules import (
    SampleSummary,
    UsageAmounts,
    compute_cpu_delta_ns,
    compute_usage_amounts,
    split_into_hours,
)
from node.machines.rules.resources import Resources

DELETE_AT_ONCE = 5_000
# The last sample before an hour is at most this old, unless nobody measured.
SAMPLE_LOOKBACK = timedelta(seconds=2 * NUMBERS.allocation_samples_step_s)

Attempt = tuple[str, int]


def roll_up_usage(now: datetime) -> int:
    """Store the usage of all hours that have ended, and delete old rows; return how many were deleted."""
    # A sweep that runs at the same time stores the same.
    UsageHour.objects.bulk_create(compute_uncounted_usage(truncate_to_hour(now)), ignore_conflicts=True)
    accumulate_group_usage(now)
    old = UsageHour.objects.filter(hour__lt=now - timedelta(seconds=NUMBERS.usage_kept_s))
    gone = 0
    while keys := list(old.order_by("hour").values_list("pk", flat=True)[:DELETE_AT_ONCE]):
        gone += UsageHour.objects.filter(pk__in=keys).delete()[0]
    return gone


def store_final_usage(deployments: Collection[str], now: datetime) -> None:
    """Store what these deployments have used since the last sweep. Call this in the transaction that deletes them."""
    rows = compute_uncounted_usage(now, deployments)
    for row in rows:
        row.early = True
    UsageHour.objects.bulk_create(rows, ignore_conflicts=True)


def compute_uncounted_usage(until: datetime, deployments: Collection[str] | None = None) -> list[UsageHour]:
    """Return the usage that no sweep has counted yet, not stored: of all deployments, or of some."""
    last: datetime | None = UsageHour.objects.filter(early=False).aggregate(last=Max("hour"))["last"]
    since = last + HOUR if last else until - timedelta(seconds=NUMBERS.allocation_samples_kept_s)
    samples = _query_samples(since, until, deployments)
    span = samples.aggregate(first=Min("at"), last=Max("at"))
    if span["first"] is None:
        return []
    rows: list[UsageHour] = []
    for start, end in split_into_hours(truncate_to_hour(span["first"]), until):
        if start <= span["last"]:
            rows += _compute_hour_usage(start, end, deployments)
    return rows


def _query_samples(
    start: datetime, end: datetime, deployments: Collection[str] | None
) -> QuerySet[AllocationSample]:
    # Naming both values of `kept` makes the database use its index over the time.
    rows = AllocationSample.objects.filter(kept__in=(False, True), at__gte=start, at__lt=end).order_by()
    return rows if deployments is None else rows.filter(allocation__deployment__in=deployments)


def _summarize_samples(
    start: datetime, end: datetime, deployments: Collection[str] | None
) -> dict[Attempt, Mapping[str, Any]]:
    """Return what the samples of each attempt say together."""
    rows = (
        _query_samples(start, end, deployments)
        .values("allocation_id", "attempt")
        .annotate(
            last_ns=Max("cpu_ns"),
            least_ns=Min("cpu_ns"),
            ram=Avg("ram_used_bytes"),
            disk=Avg("disk_used_bytes"),
            first_at=Min("at"),
            last_at=Max("at"),
        )
    )
    return {(row["allocation_id"], row["attempt"]): row for row in rows}


def _compute_hour_usage(
    start: datetime, end: datetime, deployments: Collection[str] | None
) -> list[UsageHour]:
    """Return what each deployment has used on each node within a part of an hour."""
    measured = _summarize_samples(start, end, deployments)
    before = _summarize_samples(start - SAMPLE_LOOKBACK, start, deployments)
    keys = {key for key, _ in measured}
    attempts = AllocationAttempt.objects.filter(allocation__in=keys).order_by()
    times = {
        (key, number): (began, ended)
        for key, number, began, ended in attempts.values_list(
            "allocation_id", "number", "started_at", "ended_at"
        )
    }
    usage_rows: dict[tuple[str, Any], UsageHour] = {}
    used: dict[tuple[str, Any], UsageAmounts] = {}
    # The use of a deleted deployment is stored already.
    rows = Allocation.objects.filter(pk__in=keys, deployment__delete_wanted=False).order_by()
    names = "deployment_id", "deployment__name", "deployment__team_id", "owner_id", "node_id"
    allocated = {row["pk"]: row for row in rows.values("pk", "granted", *names)}
    for attempt, sampled in measured.items():
        row = allocated.get(attempt[0])
        if row is None:
            continue
        # Only the newest attempts have a row. The samples tell the times of the others.
        began, ended = times.get(attempt, (None, sampled["last_at"]))
        began = began or sampled["first_at"]
        seconds = (min(ended or end, end) - max(began, start)).total_seconds()
        base_ns = before[attempt]["last_ns"] if attempt in before else None
        # Without a sample before this time, all that a new attempt has used belongs to it.
        new = began >= start - SAMPLE_LOOKBACK
        cpu_ns = compute_cpu_delta_ns(sampled["last_ns"], sampled["least_ns"], base_ns, begun_here=new)
        sizes = SampleSummary(cpu_ns, sampled["ram"] or 0.0, sampled["disk"] or 0.0)
        granted = Resources.parse(row["granted"])
        place = row["deployment_id"], row["node_id"]
        used[place] = used.get(place, UsageAmounts()) + compute_usage_amounts(
            max(0.0, seconds), granted, sizes
        )
        usage_rows[place] = UsageHour(
            hour=truncate_to_hour(start),
            deployment_key=row["deployment_id"],
            deployment_name=row["deployment__name"],
            node_id=row["node_id"],
            owner_id=row["owner_id"],
            team_id=row["deployment__team_id"],
            **asdict(used[place]),
        )
    return list(usage_rows.values())
