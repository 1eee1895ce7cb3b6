"""Reads what instances do, and how far a deployment is on its way out of sleep."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta

from django.db.models import F

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.allocation.rules.usage import Point, rates
from deployments.lifecycle.sleep.rules import Activity
from deployments.lifecycle.version.selectors import sleep_after_s
from deployments.models import Allocation, AllocationSample, Deployment
from deployments.placement.queue.services.queue import standing
from deployments.rules import states

SAMPLES = 4


def activities_of(deployments: Collection[Deployment], now: datetime) -> dict[str, Activity]:
    """Return the activity of each instance of these deployments, unless it lacks recent samples."""
    rows = AllocationSample.objects.filter(
        allocation__deployment__in=deployments,
        attempt=F("allocation__attempt"),
        at__gte=now - timedelta(seconds=SAMPLES * NUMBERS.allocation_sample_s),
        cpu_ns__isnull=False,
    )
    samples = defaultdict[str, list[AllocationSample]](list)
    for sample in rows.order_by("at"):
        samples[sample.allocation_id].append(sample)
    return {key: activity for key, own in samples.items() if (activity := _activity(own)) is not None}


def _activity(samples: Sequence[AllocationSample]) -> Activity | None:
    first, last = (
        Point(at=one.at, cpu_ns=one.cpu_ns, rx_bytes=one.rx_bytes or 0, tx_bytes=one.tx_bytes or 0)
        for one in (samples[0], samples[-1])
    )
    found = rates(first, last)
    cpu, received, sent = found["cpu_percent"], found["rx_bytes_per_s"], found["tx_bytes_per_s"]
    if cpu is None or received is None or sent is None:
        return None
    return Activity(
        cpu_percent=cpu,
        bytes_per_s=received + sent,
        gpu_percents=[gpu.get("busy_percent") for sample in samples for gpu in sample.gpus],
    )


def is_waking(deployment: Deployment) -> bool:
    """Say whether a deployment that may sleep is on its way up."""
    return not deployment.stopping and deployment.running_at is None and bool(sleep_after_s(deployment))


def progress_of(deployment_id: str) -> str:
    """Return in words what a waking deployment waits for. Every visitor may read this."""
    for deployment in Deployment.objects.filter(pk=deployment_id):
        if place := standing([deployment]).get(deployment.pk):
            return f"it waits for room, at place {place.number} of {place.of} in the queue"
        if deployment.asleep_at or deployment.status in states.PLACING:
            return "it asks its machine for room"
        if deployment.allocations.filter(status=Allocation.Status.PENDING).exists():
            return "it has room, and starts"
    return "it has started, and gets ready"
