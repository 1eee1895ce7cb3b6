"""Store usage samples for allocations."""

from datetime import UTC, datetime, timedelta

from capabilities.models import Identity
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, AllocationAttempt, AllocationSample
from tests.support.deployments import factories
from tests.support.deployments.behaviors import BehaviorSite

BEGAN = datetime(2026, 5, 4, 10, 30, tzinfo=UTC)
GIB = 1 << 30
MINUTE = timedelta(minutes=1)


def create_sampled_workload(site: BehaviorSite, who: Identity, minutes: int = 90) -> Allocation:
    """A workload that has used one core and 1 GiB of memory since BEGAN, with a sample each minute."""
    made = factories.submit_ensemble(
        site.node, who, factories.make_ensemble({"one": factories.make_allocation()})
    ).pk
    deployment_advance(made)
    row = Allocation.objects.get(deployment=made)
    assert factories.started(row)
    AllocationAttempt.objects.filter(allocation=row).update(started_at=BEGAN)
    AllocationSample.objects.bulk_create(
        AllocationSample(
            allocation=row,
            at=BEGAN + timedelta(minutes=minute),
            attempt=1,
            cpu_ns=minute * 60 * 10**9,
            ram_used_bytes=GIB,
        )
        for minute in range(minutes)
    )
    return Allocation.objects.get(pk=row.pk)


def replace_gpu_samples(row: Allocation, now: datetime, load: float) -> None:
    """Replace the samples by those of 70 minutes with one load."""
    row.samples.all().delete()
    gpus = [{"index": 0, "model": "NVIDIA A10", "busy_percent": load}]
    AllocationSample.objects.bulk_create(
        AllocationSample(allocation=row, attempt=row.attempt, at=now - MINUTE * number, gpus=gpus)
        for number in range(70)
    )
