"""A cache counts as the disk of its jobs, gives way to them, and is never cleared under one."""

import os

import pytest

from node.models import Onboarding, Volume
from node.statements import ClearingCause
from node.volumes.services import list_caches
from tests.support.simulation.ensembles import make_job
from workers.caches.services import clear_cache
from workers.runner.disk_limits import enforce_disk_limit, enforce_free_disk
from workers.volumes.services import VOLUME_METER

MIB = 1 << 20
FIXED_DISK = {"cpu": {"cores": 0.5}, "ram": {"size": "256MiB"}, "disk": {"size": "1MiB"}}


def start_job(home, download):
    """Start a job that has put 2 MiB into its cache, under two names."""
    job = home.deploy(make_job("sleep 600", resources=FIXED_DISK))
    job.wait_for("Running")
    with home:
        folder = home.home.path("work", "volumes", list_caches().get().folder, ".job-cache", "0")
    folder.mkdir(parents=True, exist_ok=True)
    (folder / download).write_bytes(bytes(2 * MIB))
    os.link(folder / download, folder / f"{download}.link")
    return job


def list_cached_files(home):
    return sorted(path.name for path in home.home.root.glob("work/volumes/*/.*/0/*.bin"))


def measure_cache():
    VOLUME_METER.measure(list_caches().get())
    return list_caches().get()


def check_disk(job, offer_mib=None):
    """Do what the periodic check does, and return whether it ends the job."""
    with job.site:
        if offer_mib:
            Onboarding.objects.update(disk_bytes=offer_mib * MIB)
        measure_cache()
        instance = job.instances[0]
        return instance in enforce_free_disk(instance.node, {instance: enforce_disk_limit(instance)})


@pytest.fixture
def home(world):
    return world.add_site("home")


def test_cache_may_exceed_the_disk_of_its_job_but_not_the_offer(home):
    job = start_job(home, "torch.bin")
    assert not check_disk(job)
    with home:
        assert measure_cache().used_bytes == pytest.approx(2 * MIB, rel=0.05)
        assert not clear_cache(measure_cache(), ClearingCause.SPACE_NEEDED)

    assert check_disk(job, offer_mib=1.5)

    job.wait_for("Failed")
    assert job.instances[0].reason == "disk_limit" and "in its cache" in job.instances[0].detail
    with home:
        assert clear_cache(measure_cache(), ClearingCause.SPACE_NEEDED)
        assert list_cached_files(home) == [] and not Volume.objects.exists()


def test_job_restarts_with_an_empty_cache_if_earlier_files_take_its_space(world, home):
    earlier = start_job(home, "old.bin")
    earlier.running[0].exit(0)
    earlier.wait_for("Completed")
    with home:
        measure_cache()
    job = start_job(home, "new.bin")

    assert check_disk(job, offer_mib=3)

    world.run_until(lambda: len(job.containers) == 2)
    assert list_cached_files(home) == []


def test_job_cannot_put_off_its_end_by_shrinking_its_cache(home, monkeypatch):
    job = start_job(home, "new.bin")
    monkeypatch.setattr("workers.runner.disk_limits.reclaim_project_space", lambda *_: True)

    assert [check_disk(job, offer_mib=1.5), check_disk(job)] == [False, True]
