"""A cache counts as the disk of its jobs, gives way to them, and is never cleared under one."""

from pathlib import Path

import pytest
from django.conf import settings

from deployments.models import Allocation, Deployment
from node.models import Onboarding, Volume
from node.statements.resources import ClearingCause
from node.volume.caches import list_caches
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from workers.runner.disks import enforce_disk_limit
from workers.runner.free_disk import enforce_free_disk
from workers.storage.cache.services import clear_cache
from workers.storage.volume.services import VOLUME_METER

__all__ = ["site"]
pytestmark = [pytest.mark.django_db, pytest.mark.ci]

MIB = 1 << 20
FIXED_DISK = {"cpu": {"cores": 0.5}, "ram": {"size": "256MiB"}, "disk": {"size": "4MiB"}}
WAIT = "trap 'exit 0' TERM; while true; do sleep 0.1; done"


def download(name: str) -> str:
    """Return the commands that put 20 MiB into the cache, under two names."""
    return f"cd /.dms/cache; head -c {20 * MIB} /dev/zero > part; ln part {name}.link; mv part {name}"


def list_cached_files() -> list[str]:
    volumes: Path = settings.DMS_HOME.path("work", "volumes")
    return sorted(path.name for path in volumes.glob("*/.*/0/*.bin"))


def start_job(site: SteppedSite, script: str) -> Deployment:
    return site.deploy({"main": make_container("sh", "-c", script, kind="task", resources=FIXED_DISK)})


def measure_cache() -> Volume:
    VOLUME_METER.measure(list_caches().get())
    return list_caches().get()


def check_disk(deployment: Deployment) -> bool:
    """Do what the periodic check does, and return whether it ends the job."""
    measure_cache()
    job: Allocation = get_allocation(deployment, "main")
    return job in enforce_free_disk(job.node, {job: enforce_disk_limit(job)})


def test_cache_may_exceed_the_disk_of_its_job_but_not_the_offer(site: SteppedSite) -> None:
    deployment = start_job(site, f"{download('torch.bin')}; {WAIT}")
    site.until(lambda: list_cached_files() == ["torch.bin"], "the download")

    assert not check_disk(deployment)
    assert measure_cache().used_bytes == pytest.approx(20 * MIB, rel=0.01)
    assert not clear_cache(measure_cache(), ClearingCause.SPACE_NEEDED)

    Onboarding.objects.update(disk_bytes=16 * MIB)
    assert check_disk(deployment)
    site.until(lambda: get_allocation(deployment, "main").status == "failed", "the end")

    job = get_allocation(deployment, "main")
    assert job.reason == "disk_limit" and "in its cache" in job.detail
    assert clear_cache(measure_cache(), ClearingCause.SPACE_NEEDED)
    assert list_cached_files() == [] and not Volume.objects.exists()


def test_job_restarts_with_an_empty_cache_if_earlier_files_take_its_space(site: SteppedSite) -> None:
    earlier = start_job(site, download("old.bin"))
    site.until(lambda: get_allocation(earlier, "main").status == "completed", "the earlier job")
    measure_cache()
    site.owner = earlier.owner
    Onboarding.objects.update(disk_bytes=30 * MIB)
    deployment = start_job(site, f"{download('new.bin')}; {WAIT}")
    site.until(lambda: list_cached_files() == ["new.bin", "old.bin"], "the download")

    assert check_disk(deployment)
    site.until(lambda: list_cached_files() == ["new.bin"], "the second download")

    job = get_allocation(deployment, "main")
    assert (job.status, job.attempt) == ("running", 2)
    assert not check_disk(deployment)


def test_waiting_copy_of_a_project_gives_way_to_a_running_job(site: SteppedSite) -> None:
    deployment = start_job(site, f"{download('new.bin')}; {WAIT}")
    site.until(lambda: list_cached_files() == ["new.bin"], "the download")
    copy = settings.DMS_HOME.path("work", "volumes", measure_cache().folder, ".job-cache", "projects", "old")
    copy.mkdir(parents=True)
    (copy / "data").write_bytes(bytes(20 * MIB))
    Onboarding.objects.update(disk_bytes=30 * MIB)

    assert [check_disk(deployment), check_disk(deployment)] == [False, False]
    assert not copy.exists() and list_cached_files() == ["new.bin"]


def test_job_cannot_put_off_its_end_by_shrinking_its_cache(
    site: SteppedSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    deployment = start_job(site, f"{download('new.bin')}; {WAIT}")
    site.until(lambda: list_cached_files() == ["new.bin"], "the download")
    Onboarding.objects.update(disk_bytes=10 * MIB)
    monkeypatch.setattr("workers.runner.free_disk.reclaim_project_space", lambda *_: True)

    assert [check_disk(deployment), check_disk(deployment)] == [False, True]
