"""The REST resources for the manifest and the chunks of results, and the note that they were fetched."""

import json
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.test import Client

from capabilities.models import Identity
from deployments.formats.bundle import compute_chunk_digest, decode_chunk_frames
from deployments.models import Allocation, ResultsVersion
from deployments.results.incremental import record_fetched_paths
from deployments.results.rules.descriptions import AttemptResults
from deployments.results.versions import record_results
from dmsweb.client.uploads.scan import scan_into_bundle
from tests.support.folders import write_files
from tests.support.node.remote_logs import here, row, there
from tests.support.rows import make_spec_document
from workers.results.store import ResultsStore, open_version

__all__ = ["here", "row", "there"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def store_folder(job: Allocation, folder: Path, files: dict[str, str]) -> str:
    store = ResultsStore.for_job(job)
    digest = scan_into_bundle(write_files(folder, files), lambda _, data: store.add(data)).digest
    store.commit_bundle(digest)
    return digest


@pytest.fixture
def job(row: Allocation, tmp_path: Path) -> Allocation:
    """A job that got `out/notes` and `secret`, and has written `out/model` and `logs/run`."""
    upload = store_folder(row, tmp_path / "upload", {"out/notes": "draft", "secret": "not a result"})
    execution = {"type": "docker", "params": {"image": "x", "files": [{"path": "/work", "bundle": upload}]}}
    row.spec, row.status = make_spec_document(results=["/work"], execution=execution), "completed"
    row.save()
    files = {"0/out/notes": "draft", "0/out/model": "weights", "0/logs/run": "log"}
    record_results(row, AttemptResults(places=("/work",)), store_folder(row, tmp_path / "results", files))
    return row


def log_in(person: Identity) -> Client:
    client = Client()
    client.force_login(person.user)
    return client


@async_to_sync
async def read_body(response: Any) -> bytes:
    return b"".join([chunk async for chunk in response])


def get(job: Allocation, resource: str, **query: Any) -> Any:
    return log_in(job.owner).get(f"/api/v1/allocations/{job.pk}/results/{resource}/", query)


def test_manifest_marks_what_was_uploaded_and_names_chunks_that_can_be_requested(job: Allocation) -> None:
    header, *entries = map(json.loads, read_body(get(job, "manifest", path="/work/out")).splitlines())
    assert (header["path"], header["entries"], header["knows_upload"]) == ("/work/out", 3, True)
    assert {entry["path"]: "uploaded" in entry for entry in entries} == {
        ".": True,
        "model": False,
        "notes": True,
    }
    chunk, start = entries[1]["in"]
    (data,) = decode_chunk_frames(read_body(get(job, "chunks", version=header["version"], chunks=chunk)))
    assert data[start:].startswith(b"weights")
    assert get(job, "manifest", path="/work/secret").json()["type"].endswith(":no_results")
    assert get(job, "manifest", attempt=7).json()["type"].endswith(":no_results")
    assert get(job, "manifest", copy=True).json()["type"].endswith(":no_results_copy")


def test_other_files_in_the_same_store_cannot_be_requested(job: Allocation) -> None:
    version, upload = ResultsVersion.objects.get().digest, job.workload.files[0].bundle
    chunk = compute_chunk_digest(b"draftnot a result")
    assert ResultsStore.for_job(job).read(chunk)
    assert get(job, "chunks", version=version, chunks=chunk).status_code == 404
    assert get(job, "chunks", version=upload, chunks=chunk).json()["type"].endswith(":results_changed")
    assert get(job, "chunks", version=version, chunks="../x").status_code == 400


def test_version_is_fetched_once_its_owner_has_all_that_the_job_wrote(job: Allocation, here: Any) -> None:
    def report(person: Identity, *paths: str) -> tuple[bool, bool]:
        body = {"version": ResultsVersion.objects.get().digest, "paths": paths}
        response = log_in(person).post(
            f"/api/v1/allocations/{job.pk}/results/fetched/", body, "application/json"
        )
        return response.json()["is_complete"], ResultsVersion.objects.get().fetched_at is not None

    assert report(job.owner, "/work/out", "/work/log") == (False, False)
    assert report(here.root, "/work") == (True, False)
    assert report(job.owner, "/work/out/model", "/work/logs") == (True, True)


def test_download_of_all_places_is_noted_without_reading_the_list_of_files(job: Allocation) -> None:
    reader = open_version(ResultsVersion.objects.get())
    assert record_fetched_paths(reader, job.owner, ["/work"])
    assert "entries" not in vars(reader)
