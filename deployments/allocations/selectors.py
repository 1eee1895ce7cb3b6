"""Reads of allocations: their resource use, as the newest figures and as series for charts, and who has them."""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from itertools import groupby
from typing import cast

from django.db.models import Q, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Holder
from deployments.allocations.rules.usage import (
    AllocationUsage,
    UsageHistory,
    UsageSample,
    build_usage_series,
    compute_usage_rates,
    scale_to_granted_cores,
)
from deployments.models import Allocation, AllocationSample, Part
from deployments.selectors import allocations_visible_to
from node.peers.selectors.names import SiteNames

FIELDS = (
    "at", "attempt", "cpu_ns", "cpu_percent", "ram_used_bytes", "ram_limit_bytes", "rx_bytes", "tx_bytes",
    "read_bytes", "written_bytes", "disk_used_bytes", "pids", "gpus",
)  # fmt: skip
# Figures older than so many sample intervals are not current. A worker that is away must not seem to measure.
FRESH_SAMPLE_INTERVALS = 3.5


def samples_visible_to(identity: Identity) -> QuerySet[AllocationSample]:
    """Return the samples of the allocations that this identity may see."""
    return AllocationSample.objects.filter(allocation__in=allocations_visible_to(identity).values("pk"))


def load_current_usage(allocations: Iterable[Allocation], now: datetime) -> dict[str, AllocationUsage]:
    """Return the current resource use of each instance, by key. Figures are null if there is no recent sample."""
    rows = {allocation.pk: allocation for allocation in allocations}
    since = now - timedelta(seconds=NUMBERS.allocation_sample_s * FRESH_SAMPLE_INTERVALS)
    points: dict[str, list[UsageSample]] = {key: [] for key in rows}
    for key, point in _iter_samples(rows, since, now):
        points[key].append(point)
    return {key: _build_usage(allocation, points[key]) for key, allocation in rows.items()}


def load_last_disk_use(allocation: Allocation) -> int:
    """Return the bytes that the current attempt had written at its last sample."""
    sample = allocation.samples.filter(attempt=allocation.attempt).order_by("-at").first()
    return (sample.disk_used_bytes or 0) if sample else 0


def load_usage_histories(
    allocations: Iterable[Allocation], start: datetime, end: datetime, step_s: int
) -> dict[str, UsageHistory]:
    """Return the samples of each instance, by key, from `start` to `end` in steps. Columns may be empty."""
    keys = [allocation.pk for allocation in allocations]
    thinned_only = step_s >= NUMBERS.allocation_samples_step_s
    every_s = NUMBERS.allocation_samples_step_s if thinned_only else NUMBERS.allocation_sample_s
    rows = len(keys) * (end - start).total_seconds() / every_s
    if rows > NUMBERS.stats_rows_max:
        raise Refusal(
            "invalid_request",
            f"there are about {rows:.0f} samples in that time, "
            f"and one request may read at most {NUMBERS.stats_rows_max}",
            hint=f"give a Step of {NUMBERS.allocation_samples_step_s} s or more, an AllocationName, or a shorter time",
        )
    by_instance: dict[str, UsageHistory] = {key: _build_history([], step_s) for key in keys}
    points = _iter_samples(keys, start, end, thinned_only=thinned_only)
    for key, group in groupby(points, key=lambda pair: pair[0]):
        by_instance[key] = _build_history([point for _, point in group], step_s)
    return by_instance


def _iter_samples(
    keys: Iterable[str], start: datetime, end: datetime, *, thinned_only: bool = False
) -> Iterable[tuple[str, UsageSample]]:
    rows = AllocationSample.objects.filter(allocation__in=list(keys), at__gte=start, at__lte=end)
    if thinned_only:
        rows = rows.filter(kept=True)
    for key, *values in rows.order_by("allocation_id", "at", "pk").values_list("allocation_id", *FIELDS):
        yield key, UsageSample(**dict(zip(FIELDS, values, strict=True)))


def _build_history(points: list[UsageSample], step_s: int) -> UsageHistory:
    return cast("UsageHistory", {**build_usage_series(points, step_s), "step_s": step_s})


def _build_usage(allocation: Allocation, points: Sequence[UsageSample]) -> AllocationUsage:
    granted = allocation.resources
    running = allocation.status == Allocation.Status.RUNNING
    last = points[-1] if points and running else None
    before = points[-2] if len(points) > 1 else None
    usage_rates = (
        compute_usage_rates(before, last) if last else dict.fromkeys(compute_usage_rates(None, EMPTY))
    )
    if last is not None:
        usage_rates["cpu_percent"] = last.cpu_percent
    figures = {
        "id": allocation.public_id,
        "name": str(allocation),
        "deployment_id": allocation.deployment_id,
        "deployment": allocation.deployment.name,
        "node": allocation.node.name,
        "executor": allocation.executor,
        "status": allocation.status,
        "at": last and last.at.isoformat(),
        **usage_rates,
        "cpu_percent_of_granted": scale_to_granted_cores(usage_rates["cpu_percent"], granted.cpu_centicores),
        "cpu_cores_granted": granted.cpu_centicores / 100,
        "ram_used_bytes": last and last.ram_used_bytes,
        "ram_limit_bytes": (last and last.ram_limit_bytes) or granted.ram_bytes or None,
        **{name: last and getattr(last, name) for name in TOTALS},
        "disk_used_bytes": last and last.disk_used_bytes,
        "disk_limit_bytes": None
        if allocation.parsed_spec.resources.uses_free_disk
        else granted.disk_bytes or None,
        "pids": last and last.pids,
        "gpus": list(last.gpus) if last else [],
    }
    return cast("AllocationUsage", figures)


EMPTY = UsageSample(at=datetime.min)
TOTALS = ("rx_bytes", "tx_bytes", "read_bytes", "written_bytes")


def load_supply_holder(allocation_id: str) -> Holder:
    """Return for whom an allocation draws on supplies: its owner, and in a job also the person of that site."""
    row = Allocation.objects.filter(pk=allocation_id).values_list("owner_id", "deployment__person").first()
    return tuple(filter(None, row or ()))


def list_unresponsive_hosts(allocations: Sequence[Allocation]) -> list[str]:
    """Return the names of the sites and nodes of these allocations that do not answer at present."""
    parts = Part.objects.filter(
        ~Q(trouble="") | Q(lost_at__isnull=False),
        deployment__in={row.deployment_id for row in allocations},
        site__in={row.node.site for row in allocations},
    )
    sites = map(SiteNames().name, parts.values_list("site", flat=True))
    return sorted({*sites, *(row.node.name for row in allocations if row.node.lost_at)})


def list_gpu_models(allocation: Allocation) -> list[str]:
    """Return the model of each GPU of an instance. Another site names them only in its samples."""
    models = [gpu.model for gpu in allocation.resources.gpus] if allocation.granted else []
    if models and allocation.node.site:
        sampled = allocation.samples.order_by("-at").values_list("gpus", flat=True).first()
        return [gpu.get("model", "") for gpu in sampled or ()] or models
    return models
