"""The next attempt of a job finds the results of the last one in its container."""

from __future__ import annotations

import importlib
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.conf import settings
from django.db import connection
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.models import Allocation
from deployments.operations.change.services import apply_version_change, build_version_change
from deployments.spec.ensemble.parse import parse_ensemble_document
from tests.support import runner
from tests.support.deployments import factories
from tests.support.executors.each_executor import executor, node
from tests.support.executors.waiting import has_ended, wait_until
from workers.images.base import REFERENCE
from workers.storage.files.bundle_builder import BundleBuilder
from workers.storage.files.checkpoints import make_checkpoint
from workers.storage.files.store import BundleStore
from workers.streams.log.storage import RESULTS, get_allocation_log_folder, get_attempt_folder

__all__ = ["executor", "node"]
pytestmark = [
    pytest.mark.ci,
    pytest.mark.django_db(transaction=True),
    pytest.mark.parametrize("executor", ["docker"], indirect=True),
    pytest.mark.usefixtures("executor"),
]
# Prints what it finds, adds an epoch, and fails.
TRAIN = "mkdir -p out; echo found $(ls out); rm -f out/uploaded; touch out/epoch$(ls out | wc -l); exit 1"


def build_job(owner, script=TRAIN, results=("out",), **fields):
    builder = BundleBuilder(BundleStore.for_owner(settings.DMS_HOME.root, owner.did))
    builder.add_file("out/uploaded", b"of an earlier run")
    execution = {
        "type": "docker",
        "image": REFERENCE,
        "cmd": ["sh", "-c", script],
        "working_directory": "/work",
        "files": [{"path": "/work", "bundle": builder.finish().digest, "read_only": False}],
    }
    resources = {"cpu": {"cores": 0.5}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
    job = factories.make_allocation(
        resources=resources, executor="docker", execution=execution, results=list(results), **fields
    )
    return factories.make_ensemble({"one": job})


def run_attempt(deployment):
    """Run the requested attempt to its end, and return the instance."""
    deployment_advance(deployment.pk)
    job = deployment.allocations.get()
    runner.start_allocation(job.pk)
    wait_until(lambda: has_ended(job), "the job ended")
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    return deployment.allocations.get()


def read_output(job):
    return (get_attempt_folder(job, job.attempt) / "stdout.log").read_text().strip()


def start(deployment, resume=None):
    start_ended_deployment(deployment.pk, actor="", name="owner", now=timezone.now(), resume=resume)
    return run_attempt(deployment)


def apply(deployment, tree, *, resume):
    change = build_version_change(
        deployment, deployment.owner, parse_ensemble_document(tree).require_ensemble(), source=""
    )
    apply_version_change(change, now=timezone.now(), resume=resume)
    wait_until(lambda: deployment_advance(deployment.pk) == "Provisioning", "the new version was placed")
    return run_attempt(deployment)


@pytest.fixture
def failed(node):
    owner = factories.make_owner()
    deployment = factories.submit_ensemble(node, owner, build_job(owner))
    assert read_output(run_attempt(deployment)) == "found uploaded"
    return deployment


def test_restored_results_replace_the_upload_and_only_the_newest_are_kept(failed):
    assert read_output(start(failed, resume=True)) == "found epoch0"
    job = start(failed, resume=True)
    assert read_output(job) == "found epoch0 epoch1"
    assert [path.parent.name for path in get_allocation_log_folder(job).glob(f"*/{RESULTS}")] == ["attempt-3"]


def test_job_of_release_0_5_continues_after_the_upgrade(failed):
    failed.instances.update(resume=None)
    for event in failed.events.filter(kind="results"):
        del event.data["attempt"], event.data["paths"]
        event.save()
    migration = importlib.import_module("deployments.migrations.0072_fill_resume")
    migration.fill_resume(apps, SimpleNamespace(connection=connection))
    assert read_output(start(failed, resume=True)) == "found epoch0"


def test_plain_start_of_a_failed_job_begins_anew_and_keeps_the_earlier_archive(failed):
    job = start(failed)
    assert read_output(job) == "found uploaded" and (get_attempt_folder(job, 1) / RESULTS).exists()


def test_new_version_gets_the_results_by_path_and_passes_them_on_if_it_cannot_start(failed):
    broken = build_job(failed.owner)
    broken["allocations"]["one"]["execution"]["user"] = "nobody-has-this-name"
    assert apply(failed, broken, resume=True).reason == "start_failed"
    job = apply(failed, build_job(failed.owner, results=["logs", "out"]), resume=False)
    assert read_output(job) == "found epoch0"


def test_checkpoint_restores_the_results_by_path(failed, node):
    digest, note = make_checkpoint(failed.allocations.get())
    elsewhere = factories.submit_ensemble(
        node, failed.owner, build_job(failed.owner, results=["logs", "out"])
    )
    deployment_advance(elsewhere.pk)
    elsewhere.instances.update(checkpoint=digest)
    assert (read_output(run_attempt(elsewhere)), note) == ("found epoch0", None)


def test_job_whose_results_were_deleted_fails_instead_of_starting_from_zero(failed):
    (get_attempt_folder(failed.allocations.get(), 1) / RESULTS).unlink()
    assert start(failed, resume=True).reason == "results_incomplete"
    assert read_output(start(failed, resume=False)) == "found uploaded"


def test_start_is_refused_while_only_the_container_has_all_results(node, monkeypatch):
    monkeypatch.setitem(NUMBERS.__dict__, "results_max_bytes", 10_000)
    owner = factories.make_owner()
    deployment = factories.submit_ensemble(
        node, owner, build_job(owner, "head -c 99999 /dev/zero > out/large; exit 1")
    )
    run_attempt(deployment)
    with pytest.raises(Refusal, match="are incomplete: 1 file of /work/out is missing"):
        start(deployment, resume=True)
    assert Allocation.objects.get().held_bytes
