"""Runs a job with results in a container, attempt after attempt."""

import io
import json
import tarfile

from django.conf import settings
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.models import Allocation
from deployments.worker_interfaces import ExecCommand
from tests.support import runner
from tests.support.archives import make_archive
from tests.support.deployments import factories
from tests.support.executors.waiting import has_ended, wait_until
from workers.browse.tree import CHUNK_BYTES
from workers.exec.terminals import AllocationTerminals
from workers.images.base import REFERENCE
from workers.logs.storage import get_attempt_folder
from workers.results.limits import ResultsLimit
from workers.uploads.store import BundleStore
from workers.volumes.bundle_builder import BundleBuilder

# Prints what it finds, adds an epoch, and fails.
TRAIN = "mkdir -p out; echo found $(ls out); rm -f out/uploaded; touch out/epoch$(ls out | wc -l); exit 1"


def build_job(owner, script=TRAIN, results=("out",), files=(), **fields):
    builder = BundleBuilder(BundleStore.for_owner(settings.DMS_HOME.root, owner.did))
    builder.add([make_archive("out/uploaded=of an earlier run", *files).read()])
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


def start(deployment, resume=None, **options):
    start_ended_deployment(
        deployment.pk, actor="", name="owner", now=timezone.now(), resume=resume, **options
    )
    return run_attempt(deployment)


def limit_results(monkeypatch):
    """Let the node store small files only."""
    monkeypatch.setattr(ResultsLimit, "stored_max_bytes", 10_000)


def list_copied_files(row: Allocation) -> tuple[dict[str, int], int]:
    """Return the size of each entry that `cp` gets, and its exit code."""
    terminal = AllocationTerminals().open(row.pk, ExecCommand(files="pack", argv=("/work/out",)))
    try:
        chunks = [chunk for name, chunk in iter(terminal.read, None) if name == "stdout"]
        code = terminal.wait()
    finally:
        terminal.close()
    assert max(map(len, chunks)) <= CHUNK_BYTES  # other sites take no larger message
    facts, _, archive = b"".join(chunks).partition(b"\n")
    assert json.loads(facts)["type"] == "folder"
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {entry.name: entry.size for entry in tar}, code
