"""A machine whose cards cannot run a job's locked or kept versions gets no job."""

from dataclasses import replace

import pytest

from deployments.rules.failures import Cause
from deployments.rules.pins import dump_pins
from deployments.scripts.pins import Pins
from deployments.uploads.services import get_upload_store
from tests.support.deployments import factories
from tests.support.folders import write_files
from tests.support.gpus.machines import GAMING_PC, MACHINES
from tests.support.storage.file_store import upload_folder
from tests.support.web.gpu_pc import make_job

pytestmark = pytest.mark.ci
AMD_LOCK = '[[packages]]\nname = "torch"\nversion = "2.14.1+rocm7.2"\n'


def make_project_job(pc, folder, name, text, **execution):
    store = get_upload_store(pc.people.identity("alice"))
    digest = upload_folder(store, write_files(folder, {f"lab/{name}": text}))
    store.commit_bundle(digest)
    files = [{"path": "/work", "bundle": digest}]
    python = {"project": "/work/lab", "dependencies": name}
    return make_job(1, cmd=["true"], python=python, files=files, **execution)


def test_lock_decides_which_vendor_bids_unless_the_check_is_off(pc, tmp_path):
    pc.onboard()
    job = make_project_job(pc, tmp_path / "upload", "pylock.toml", AMD_LOCK)
    assert "built for the cards of another vendor" in pc.plan(job)
    refused = pc.place(job, queue=True)
    refused.refresh_from_db()
    assert (refused.status, refused.instances.count()) == ("Failed", 0)
    assert not pc.plan(
        make_project_job(pc, tmp_path / "upload", "pylock.toml", AMD_LOCK, environment=["DMS_GPU_CHECK=off"])
    )

    pc.install(MACHINES["AMD"])
    pc.onboard(gpus="all")
    assert not pc.plan(job)


def test_job_that_keeps_a_release_for_cuda_13_waits_for_such_a_driver(pc, tmp_path):
    pc.install(replace(GAMING_PC, driver="580.95.05", cuda=13000))
    pc.onboard()
    job = pc.place(make_project_job(pc, tmp_path / "upload", "requirements.txt", "torch"))
    factories.started(job.allocations.get())
    job.instances.update(pins=dump_pins(Pins("0", "3.12.0", {"torch": "2.16.0"})))
    pc.advance(job)

    pc.install(GAMING_PC)
    factories.report_ended(job.allocations.get(), Cause.GPU_FAILED, None)

    assert (pc.advance(job), job.instances.count()) == ("Updating", 1)
    job.refresh_from_db()
    assert "torch 2.16.0 cannot use the GPU" in job.reason
