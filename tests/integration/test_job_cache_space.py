"""Docker's copies of projects give way to a job. `simulation/test_job_cache_space.py` has the other cases."""

from pathlib import Path

import pytest
from django.conf import settings

from deployments.models import Allocation, Deployment
from node.models import Onboarding, Volume
from node.volume.caches import list_caches
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from workers.runner.disks import enforce_disk_limit
from workers.runner.free_disk import enforce_free_disk
from workers.storage.volume.services import VOLUME_METER

__all__ = ["site"]
pytestmark = pytest.mark.django_db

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


def test_waiting_copy_of_a_project_gives_way_to_a_running_job(site: SteppedSite) -> None:
    deployment = start_job(site, f"{download('new.bin')}; {WAIT}")
    site.until(lambda: list_cached_files() == ["new.bin"], "the download")
    copy = settings.DMS_HOME.path("work", "volumes", measure_cache().folder, ".job-cache", "projects", "old")
    copy.mkdir(parents=True)
    (copy / "data").write_bytes(bytes(20 * MIB))
    Onboarding.objects.update(disk_bytes=30 * MIB)

    assert [check_disk(deployment), check_disk(deployment)] == [False, False]
    assert not copy.exists() and list_cached_files() == ["new.bin"]
