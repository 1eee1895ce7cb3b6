"""Reads what instances do, and how far a deployment is on its way out of sleep."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta

from django.db.models import F

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.usage import UsageSample, compute_usage_rates
from deployments.models import Allocation, AllocationSample, Deployment
from deployments.queue.services.queue import compute_queue_positions
from deployments.rules import states
from deployments.sleep.rules import InstanceActivity
from deployments.versions.selectors import load_sleep_timeout_s

SAMPLES = 4


def load_instance_activities(
    deployments: Collection[Deployment], now: datetime
) -> dict[str, InstanceActivity]:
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
    return {
        key: activity
        for key, instance_samples in samples.items()
        if (activity := _compute_activity(instance_samples)) is not None
    }


def _compute_activity(samples: Sequence[AllocationSample]) -> InstanceActivity | None:
    first, last = (
        UsageSample(
            at=sample.at, cpu_ns=sample.cpu_ns, rx_bytes=sample.rx_bytes or 0, tx_bytes=sample.tx_bytes or 0
        )
        for sample in (samples[0], samples[-1])
    )
    usage_rates = compute_usage_rates(first, last)
    cpu, received, sent = (
        usage_rates["cpu_percent"],
        usage_rates["rx_bytes_per_s"],
        usage_rates["tx_bytes_per_s"],
    )
    if cpu is None or received is None or sent is None:
        return None
    return InstanceActivity(
        cpu_percent=cpu,
        bytes_per_s=received + sent,
        gpu_percents=[gpu.get("busy_percent") for sample in samples for gpu in sample.gpus],
    )


def is_waking(deployment: Deployment) -> bool:
    """Say whether a deployment that may sleep is on its way up."""
    return (
        not deployment.stopping and deployment.running_at is None and bool(load_sleep_timeout_s(deployment))
    )


def describe_wake_progress(deployment_id: str) -> str:
    """Return in words what a waking deployment waits for. Every visitor may read this."""
    for deployment in Deployment.objects.filter(pk=deployment_id):
        if place := compute_queue_positions([deployment]).get(deployment.pk):
            return f"it waits for capacity, at place {place.number} of {place.of} in the queue"
        if deployment.asleep_at or deployment.status in states.PLACING:
            return "it asks its machine for capacity"
        if deployment.allocations.filter(status=Allocation.Status.PENDING).exists():
            return "it has capacity, and starts"
    return "it has started, and gets ready"
