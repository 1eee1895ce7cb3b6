"""The next attempt of a job finds the results of the last one in its container.

`simulation/test_resumed_jobs.py` has the cases that need no real file system of a container.
"""

import os

import pytest
from django.utils import timezone
from docker import APIClient

from deployments.engine.advance import deployment_advance
from deployments.ensemble.parse import parse_ensemble_document
from deployments.updates.services import apply_version_change, build_version_change
from node.machines.rules.engines import EngineTraits
from tests.support.deployments import factories
from tests.support.executors.each_executor import executor, node
from tests.support.executors.waiting import wait_until
from tests.support.resumed_jobs import (
    TRAIN,
    build_job,
    limit_results,
    read_output,
    run_attempt,
    start,
)
from tests.support.rotation import rotate
from workers.docker import archive, host_files
from workers.logs.storage import get_attempt_folder
from workers.results import restoring
from workers.results.checkpoints import choose_checkpoint
from workers.results.remote import AllocationResults
from workers.uploads import inputs

__all__ = ["executor", "node"]
MIB = 1 << 20
# The number of files from which on an upload stays on the machine as a kept folder.
COPIED, KEPT = inputs.KEPT_MIN_ENTRIES, 0
pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.parametrize("executor", ["docker"], indirect=True),
    pytest.mark.usefixtures("executor"),
]


def apply(deployment, tree, *, resume):
    change = build_version_change(
        deployment, deployment.owner, parse_ensemble_document(tree).require_ensemble(), source=""
    )
    apply_version_change(change, now=timezone.now(), resume=resume)
    wait_until(lambda: deployment_advance(deployment.pk) == "Provisioning", "the new version was placed")
    return run_attempt(deployment)


@pytest.mark.ci
@pytest.mark.parametrize("kept_min_entries", rotate([COPIED, KEPT], 1, others=pytest.mark.soak))
def test_changes_are_kept_and_corrected_uploads_replace_them(node, monkeypatch, kept_min_entries):
    monkeypatch.setattr(inputs, "KEPT_MIN_ENTRIES", kept_min_entries)
    script = """cat config notes outputs/model 2>/dev/null; echo job >> config; echo job >> notes
        mkdir -p outputs __pycache__ env/lib; echo weights > outputs/model; ln -sf /work/outputs/model best
        touch __pycache__/a.pyc env/pyvenv.cfg env/lib/b.py; exit 1"""
    owner = factories.make_owner()

    def build(config):
        files = (f"config={config} ", "notes=mine ", "data/", "data/large=" + "x" * 600_000)
        return build_job(owner, script, results=(), files=files, keep_changes="/work")

    deployment = factories.submit_ensemble(node, owner, build("broken"))
    reader = AllocationResults().open(run_attempt(deployment))
    entries = {entry.path: entry for entry in reader.iter_entries(b"work")}
    assert list(entries) == [b".", b"best", b"config", b"notes", b"outputs", b"outputs/model"]
    assert entries[b"best"].to == b"outputs/model"
    assert read_output(apply(deployment, build("fixed"), resume=True)).split() == [
        "fixed",
        "mine",
        "job",
        "weights",
    ]


@pytest.mark.parametrize(
    ("kept_min_entries", "results"),
    rotate([(KEPT, ()), (COPIED, ()), (COPIED, ["data"]), (KEPT, ["data"])], 1, others=pytest.mark.soak),
)
def test_deletions_of_the_job_and_of_its_owner_both_hold(node, monkeypatch, kept_min_entries, results):
    monkeypatch.setattr(inputs, "KEPT_MIN_ENTRIES", kept_min_entries)
    script = """echo $(find data old -type f | sort); [ -e data/kept ] && { touch data/bad; exit 1; }
        rm -r old data/gone data/edited; echo job | tee data/kept data/bad >/dev/null; exit 1"""
    owner = factories.make_owner()

    def build(*files, **fields):
        files = ("data/gone=1", "data/same=1", "empty/", "old/a=1", *files)
        return build_job(owner, script, results=results, files=files, keep_changes="/work", **fields)

    deployment = factories.submit_ensemble(node, owner, build("data/edited=1"))
    deleted = AllocationResults().open(run_attempt(deployment)).deleted_names
    assert deleted == {b"work/old", b"work/old/a", b"work/data/gone", b"work/data/edited"}

    superseded = {"version": 2, "paths": ["data/bad", "data/gone"]}  # one was edited before the first upload
    corrected = build("data/edited=2", "data/kept=job\n", "old/new=1", superseded=superseded)
    job = apply(deployment, corrected, resume=True)
    assert read_output(job) == "data/edited data/kept data/same old/new"
    assert b"work/data/kept" in AllocationResults().open(job).entries  # although it came with the upload
    assert read_output(start(deployment, resume=True)) == "data/bad data/edited data/kept data/same old/new"


@pytest.fixture
def engine_bytes(monkeypatch):
    """Count the bytes of all archives that pass through the engine. Files of 1 MiB count as large."""
    counts = []

    def count(chunks):
        for chunk in chunks:
            counts.append(len(chunk))
            yield chunk

    def put_counted(client, container, path, data):
        return put_archive(client, container, path, data if isinstance(data, bytes) else count(data))

    put_archive, stream_archive = APIClient.put_archive, archive._stream_archive
    monkeypatch.setattr(APIClient, "put_archive", put_counted)
    monkeypatch.setattr(archive, "_stream_archive", lambda *arguments: count(stream_archive(*arguments)))
    for module in (host_files, restoring):
        monkeypatch.setattr(module, "LARGE_FILE_BYTES", MIB)
    return counts


@pytest.mark.parametrize(
    ("is_direct", "file_count"),
    [(True, inputs.KEPT_MIN_ENTRIES), pytest.param(True, 0, marks=pytest.mark.soak), (False, 0)],
)
def test_large_results_return_unchanged_with_and_without_the_engine(
    node, docker_client, engine_bytes, monkeypatch, is_direct, file_count
):
    if not is_direct:
        monkeypatch.setattr(host_files.HostPath, "find", lambda *_: None)
    elif os.geteuid() or not EngineTraits.from_engine_info({}, docker_client.info()).has_whole_layers:
        pytest.skip("the site cannot open the files of a container")
    script = f"""if [ ! -d out/sub ]; then
            rm out/uploaded; mkdir out/sub; ln -s /etc out/link; echo small > out/2.pt
            for name in 1.pt 3.pt sub/4.pt; do head -c {2 * MIB + 7} /dev/urandom > out/$name; done
            chown 7:8 out/1.pt; chmod 440 out/3.pt
            for step in 1 2 3; do touch -d @160000000$step out/$step.pt; done; touch -d @1500000000 out/sub out
        fi
        stat -c '%n %a %u:%g %Y' out out/sub out/*.pt out/sub/*; md5sum out/*.pt out/sub/*; readlink out/link
        stat -c '%z' out/*.pt >&2; exit 1"""
    owner = factories.make_owner()
    files = [f"module{number}=" for number in range(file_count)]
    deployment = factories.submit_ensemble(node, owner, build_job(owner, script, files=files))

    before = read_output(run_attempt(deployment))
    job = start(deployment, resume=True)

    assert read_output(job) == before and "out/1.pt 644 7:8 1600000001" in before
    oldest, middle, newest = (get_attempt_folder(job, job.attempt) / "stderr.log").read_text().splitlines()
    assert oldest < middle < newest
    assert (sum(engine_bytes) < MIB) == is_direct


def test_large_download_beside_whole_results_does_not_stop_a_job_from_continuing(node, monkeypatch):
    limit_results(monkeypatch)
    owner = factories.make_owner()
    job = build_job(owner, f"head -c 2000000 /dev/zero > data; {TRAIN}", keep_changes="/work")
    deployment = factories.submit_ensemble(node, owner, job)
    assert "1 file of /work is missing" in run_attempt(deployment).results_versions.get().record.left_out[0]
    assert read_output(start(deployment, resume=True)) == "found epoch0"


def test_checkpoint_restores_the_results_by_path(node):
    owner = factories.make_owner()
    digest, note = choose_checkpoint(run_attempt(factories.submit_ensemble(node, owner, build_job(owner))))
    successor = factories.submit_ensemble(node, owner, build_job(owner, results=["logs", "out"]))
    deployment_advance(successor.pk)
    successor.instances.update(checkpoint=digest)

    assert (read_output(run_attempt(successor)), note) == ("found epoch0", None)
