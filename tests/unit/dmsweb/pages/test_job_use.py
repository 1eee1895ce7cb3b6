"""The card Use and its REST resource."""

import time
from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.models import AllocationSample, Charge
from tests.support.web.deployments import start_deployment
from tests.support.web.html import extract_main, extract_text

pytestmark = pytest.mark.ci
MIB, GIB = 1 << 20, 1 << 30


def record_sample(job, **figures) -> None:
    allocation = job.allocations.get()
    AllocationSample.objects.create(
        allocation=allocation, attempt=allocation.attempt, at=timezone.now(), **figures
    )


def test_use_card_shows_gpu_memory_and_disk_while_the_sample_is_recent(people):
    job = start_deployment(people, "task")
    assert "use-title" not in extract_main(people, job)
    gpu = {"index": 0, "busy_percent": 97.2, "vram_used_bytes": 9 * GIB, "vram_granted_bytes": 12 * GIB}
    record_sample(job, ram_used_bytes=100 * MIB, disk_used_bytes=5 * MIB, gpus=[gpu])
    text = extract_text(extract_main(people, job))
    assert "GPU 97 % busy GPU memory 9 GiB of 12 GiB Memory 100 MiB of 256 MiB Disk 5 MiB of 1 GiB" in text
    AllocationSample.objects.update(at=timezone.now() - timedelta(hours=1))
    assert "use-title" not in extract_main(people, job)


def test_gpu_memory_of_all_programs_is_marked_in_rest(people):
    job = start_deployment(people, "task")
    record_sample(job, gpus=[{"index": 1, "vram_used_bytes": None, "vram_used_by_all_bytes": GIB}])
    (gpu,) = (
        people.client("bob").get(f"/api/v1/allocations/{job.allocations.get().public_id}/use/").json()["gpus"]
    )
    assert (gpu["memory"], gpu["includes_other_programs"]) == ({"used_bytes": GIB, "limit_bytes": None}, True)


def test_cost_sums_the_charges_of_this_job_until_now(people):
    job, now = start_deployment(people, "task"), int(time.time())
    terms = {"site": "did:key:z", "given": False, "kind": "work", "owner": job.owner}
    terms |= {"price": "0.50", "per_s": 3_600, "currency": "EUR"}
    Charge.objects.create(subject=job.pk, key="web~1", start=now - 9_000, end=now - 5_400, **terms)
    Charge.objects.create(subject=job.pk, key="web~2", start=now - 3_600, **terms)
    Charge.objects.create(subject="another", key="web~1", start=now - 3_600, **terms)
    assert "Cost so far 1 EUR" in extract_text(extract_main(people, job))


def test_usage_table_shows_a_small_cpu_load_with_a_decimal_as_the_chart_does(people):
    job = start_deployment(people, "task")
    record_sample(job, cpu_percent=0.1)
    assert "0.2 % of 0.5 cores" in extract_text(extract_main(people, job, "usage/"))
