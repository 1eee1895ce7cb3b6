"""Behaviors that upload files in chunks, fetch a Git repository, and give files to the sites that need them.

Whoever uploads asks first which chunks are missing. So an interrupted upload continues where it ended, and a changed
folder sends only what is new. The names of all chunks follow from their content, so repeating a request is harmless.

Results travel the other way, in the same chunks: as snapshots while an allocation runs, and when it has ended.
"""

import base64
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from typing import Final

from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Refusal
from deployments.datasets.services import record_dataset_copies
from deployments.formats.bundle import CHUNKS_PER_REQUEST_MAX, iter_chunk_sizes
from deployments.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.formats.repository import Repository
from deployments.lending.transfer_rate import GuestRateLimit
from deployments.remote.allocation_messages import OfAllocation
from deployments.remote.services.jobs import get_job_instance
from deployments.results.checkpoints import find_saved_results
from deployments.results.copies import require_snapshot_access
from deployments.results.reader import ResultsReader
from deployments.results.release import build_release_path, release_guest_results
from deployments.results.versions import load_recorded_results
from deployments.rules import states
from deployments.rules.paths import build_allocation_path
from deployments.secrets.services import add_git_login
from deployments.uploads.messages import (
    AddParts,
    BundleRequest,
    BundleResponse,
    JobPartsRequest,
    MissingParts,
    PartNames,
    Parts,
    ReleaseRequest,
    ReleaseResponse,
    RepositoryRequest,
    RepositoryResponse,
    ResultsResponse,
    SnapshotPartsRequest,
    SnapshotRequest,
    SnapshotResponse,
    Stored,
)
from deployments.uploads.services import (
    complete_upload,
    fetch_git_repository,
    get_results_source,
    get_snapshot_source,
    get_upload_store,
    open_store_for_upload,
)
from deployments.uploads.site_downloads import (
    BundleDownload,
    ResultsDownload,
    issue_download_ticket,
    read_bundle_chunks,
)
from deployments.worker_interfaces import FileStore
from node.actors.registry import Call, behavior

# The receiver may have these bytes already. On a home's line, they still cost less than asking for them.
FIRST_CHUNKS_BYTES: Final = 128 * 1024


@behavior("/dms/node/deployment/files/missing", request=PartNames, response=MissingParts)
def files_missing(call: Call, request: PartNames) -> MissingParts:
    """Return which chunks of files the caller has not uploaded yet."""
    return MissingParts(missing=get_upload_store(call.invoker).list_missing_chunks(request.chunks))


@behavior("/dms/node/deployment/files/add", request=AddParts, response=Stored)
def files_add(call: Call, request: AddParts) -> Stored:
    """Store chunks of the caller's files."""
    require_free_disk()
    if chunks := request.content():
        GuestRateLimit.for_site_files(call.invoker).delay_response(sum(map(len, chunks)))
    return Stored(chunks=open_store_for_upload(call.invoker).add_all(chunks))


@behavior("/dms/node/deployment/files/complete", request=BundleRequest, response=BundleResponse)
def files_complete(call: Call, request: BundleRequest) -> BundleResponse:
    """Check that an uploaded file or folder is complete, so that ensembles can use it."""
    bundle = complete_upload(call.invoker, request.bundle)
    return BundleResponse(bundle=request.bundle, type=bundle.type, entries=bundle.entries, size=bundle.size)


@behavior("/dms/ensemble/{id}/files", request=JobPartsRequest, response=Parts)
def ensemble_files(call: Call, request: JobPartsRequest) -> Parts:
    """Return chunks of files to a site that runs an allocation with them; as many as fit into a message."""
    download = BundleDownload(call.ensemble_id, request.epoch, request.bundle)
    store, mounting_nodes = download.require_source(call.invoker)
    if request.stream or request.bundle in request.chunks:  # a fetch begins with this chunk
        record_dataset_copies(mounting_nodes, request.bundle, call.now)
    if request.stream:
        return Parts(chunks=[], ticket=issue_download_ticket(call.invoker, download))
    chunks = read_bundle_chunks(store, request.bundle, request.chunks)
    if request.chunks == [request.bundle]:  # after a small edit, this response spares all further requests
        chunks = chain(chunks, _read_predicted_chunks(store, request.bundle, call.invoker.did))
    return _build_parts_response(chunks)


def _read_predicted_chunks(store: FileStore, digest: str, site: str) -> Iterator[bytes]:
    with suppress(Refusal):  # the site may not need the chunk that is missing here
        yield from map(store.read, store.predict_missing_chunks(digest, site)[: CHUNKS_PER_REQUEST_MAX - 1])


def _build_parts_response(chunks: Iterable[bytes], max_bytes: int = BUNDLE_CHUNK_BYTES) -> Parts:
    """Return as many of the chunks as fit into a message."""
    encoded: list[str] = []
    left = max_bytes
    for data in chunks:
        left -= len(data)
        if encoded and left < 0:
            break
        encoded.append(base64.b64encode(data).decode())
    return Parts(chunks=encoded)


@behavior(
    build_allocation_path("{id}", "results/version"),
    request=OfAllocation,
    response=ResultsResponse,
    outlasts_agreement=True,
)
def allocation_results_version(call: Call, request: OfAllocation) -> ResultsResponse:
    """Return which results an ended allocation has left. Its orchestrator then fetches the chunks that it lacks."""
    allocation = get_job_instance(call.invoker, call.ensemble_id, request.epoch, request.alloc_name)
    source = get_results_source()
    # An orchestrator that has given this site up counts the allocation as ended before it has.
    if allocation.status not in states.ALLOCATION_TERMINAL or source.awaited(allocation):
        return ResultsResponse(awaited=True)
    left = load_recorded_results(allocation)
    if allocation.resume and left.attempt != allocation.attempt:
        # Its last attempt never ran, so it passes on what it was given, and nothing that was discarded.
        if (saved := find_saved_results(allocation)) is None:
            return ResultsResponse()
        left = saved.record
    if reader := source.open(allocation, left.attempt):
        chunks = _read_first_chunks(reader, GuestRateLimit(allocation.node_id, call.invoker))
        return ResultsResponse.from_record(reader.version.record, reader.version.digest, chunks)
    return ResultsResponse.from_record(replace(left, places=()) if any(left.places) else left, "")


def _read_first_chunks(reader: ResultsReader, rate_limit: GuestRateLimit) -> list[str]:
    """Return the chunks with which every fetch of a version begins. For a small version, those are all."""
    store, digest = reader.store, reader.version.digest
    try:
        bundle = store.read_bundle(digest)
        names = [digest, *bundle.list]
        if bundle.size <= FIRST_CHUNKS_BYTES:
            names += dict(iter_chunk_sizes(store.read_entries(digest)))
        chunks = _build_parts_response(map(store.read, names), FIRST_CHUNKS_BYTES).chunks
        rate_limit.delay_response(sum(map(len, chunks)))
    except Refusal:
        return []  # the request for the chunks gets this refusal
    return chunks


@behavior(
    build_allocation_path("{id}", "results/snapshot"), request=SnapshotRequest, response=SnapshotResponse
)
def allocation_results_snapshot(call: Call, request: SnapshotRequest) -> SnapshotResponse:
    """Take a snapshot of the results of a running allocation, which its orchestrator then copies."""
    allocation = get_job_instance(call.invoker, call.ensemble_id, request.epoch, request.alloc_name)
    require_snapshot_access(allocation, request.attempt)
    return get_snapshot_source().request(allocation, request.round_id)


@behavior(
    build_allocation_path("{id}", "results/chunks"),
    request=SnapshotPartsRequest,
    response=Parts,
    outlasts_agreement=True,
)
def allocation_results_chunks(call: Call, request: SnapshotPartsRequest) -> Parts:
    """Return chunks of a version of an allocation's results to its orchestrator; as many as fit into a message."""
    download = ResultsDownload(
        call.ensemble_id, request.epoch, request.alloc_name, request.attempt, request.bundle
    )
    allocation = download.require_source(call.invoker)
    if request.stream:
        return Parts(chunks=[], ticket=issue_download_ticket(call.invoker, download))
    response = _build_parts_response(
        get_snapshot_source().read_chunks(allocation, request.bundle, request.chunks)
    )
    GuestRateLimit(allocation.node_id, call.invoker).delay_response(sum(map(len, response.chunks)))
    return response


@behavior(
    build_release_path("{id}"), request=ReleaseRequest, response=ReleaseResponse, outlasts_agreement=True
)
def ensemble_results_release(call: Call, request: ReleaseRequest) -> ReleaseResponse:
    """Tell the site that ran a job which results it may free: those that have arrived, or all of a deleted job."""
    release_guest_results(call.invoker.did, call.ensemble_id, request, call.now)
    return ReleaseResponse()


@behavior("/dms/node/deployment/files/git", request=RepositoryRequest, response=RepositoryResponse)
def files_git(call: Call, request: RepositoryRequest) -> RepositoryResponse:
    """Fetch the files of a Git repository for the caller. This may take a minute."""
    include = None if request.include is None else tuple(request.include)
    repository = replace(Repository.parse(request.address), dockerfile=request.dockerfile, include=include)
    fetched = fetch_git_repository(call.invoker, add_git_login(call.invoker, repository))
    return RepositoryResponse(
        bundle=fetched.bundle.digest,
        type=fetched.bundle.type,
        entries=fetched.bundle.entries,
        size=fetched.bundle.size,
        commit=fetched.commit,
        left_out=list(fetched.left_out),
    )
