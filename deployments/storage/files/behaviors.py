"""Upload of files in chunks, and their way to the sites that run a deployment.

Whoever uploads asks first which chunks are missing. So an interrupted upload continues where it ended, and a changed
folder sends only what is new. The names of all chunks follow from their content, so repeating a request is harmless.

Results travel the other way, as one archive, when an allocation has ended. While it runs, its orchestrator
copies snapshots of them.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Iterable

from capabilities.rules.full_disk import require_free_disk
from deployments.lifecycle.allocation.services.checkpoints import find_saved_results
from deployments.remote.lending.transfer_rate import GuestRateLimit
from deployments.remote.services.jobs import get_job_instance
from deployments.rules import states
from deployments.rules.paths import build_allocation_path
from deployments.spec.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.spec.formats.results import dump_omissions
from deployments.storage.dataset.services import record_dataset_copies
from deployments.storage.files.messages import (
    AddParts,
    BundleRequest,
    BundleResponse,
    JobPartsRequest,
    MissingParts,
    PartNames,
    Parts,
    ResultsRequest,
    ResultsResponse,
    SnapshotPartsRequest,
    SnapshotRequest,
    SnapshotResponse,
    Stored,
)
from deployments.storage.files.results_copies import require_snapshot_access
from deployments.storage.files.services import (
    get_results_source,
    get_snapshot_source,
    get_upload_store,
    load_recorded_results,
    open_store_for_upload,
)
from deployments.storage.files.site_downloads import (
    BundleDownload,
    ResultsDownload,
    SnapshotDownload,
    issue_download_ticket,
    read_bundle_chunks,
)
from node.actors.registry import Call, behavior


@behavior("/dms/node/deployment/files/missing", request=PartNames, response=MissingParts)
def files_missing(call: Call, request: PartNames) -> MissingParts:
    """Return which chunks of files the caller has not uploaded yet."""
    return MissingParts(missing=get_upload_store(call.invoker).list_missing_chunks(request.chunks))


@behavior("/dms/node/deployment/files/add", request=AddParts, response=Stored)
def files_add(call: Call, request: AddParts) -> Stored:
    """Store chunks of the caller's files."""
    require_free_disk()
    return Stored(chunks=open_store_for_upload(call.invoker).add_all(request.content()))


@behavior("/dms/node/deployment/files/complete", request=BundleRequest, response=BundleResponse)
def files_complete(call: Call, request: BundleRequest) -> BundleResponse:
    """Check that an uploaded file or folder is complete, so that ensembles can use it."""
    bundle = get_upload_store(call.invoker).commit_bundle(request.bundle)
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
    return _build_parts_response(read_bundle_chunks(store, request.bundle, request.chunks))


def _build_parts_response(chunks: Iterable[bytes]) -> Parts:
    """Return as many of the chunks as fit into a message."""
    encoded: list[str] = []
    left = BUNDLE_CHUNK_BYTES
    for data in chunks:
        left -= len(data)
        if encoded and left < 0:
            break
        encoded.append(base64.b64encode(data).decode())
    return Parts(chunks=encoded)


@behavior(build_allocation_path("{id}", "results"), request=ResultsRequest, response=ResultsResponse)
def allocation_results(call: Call, request: ResultsRequest) -> ResultsResponse:
    """Return a piece of the archive with the results of an ended allocation to its orchestrator."""
    allocation = get_job_instance(call.invoker, call.ensemble_id, request.epoch, request.alloc_name)
    source = get_results_source()
    # An orchestrator that has given this site up counts the allocation as ended before it has.
    if allocation.status not in states.ALLOCATION_TERMINAL or source.awaited(allocation):
        return ResultsResponse(awaited=True)
    path = source.path(allocation)
    left = load_recorded_results(allocation)
    if allocation.resume and left.attempt != allocation.attempt:
        # Its last attempt never ran, so it passes on what it was given, and nothing that was discarded.
        if (saved := find_saved_results(allocation)) is None:
            return ResultsResponse()
        left = saved
    if path is None:
        return ResultsResponse(left_out=list(left.left_out), omissions=dump_omissions(left.omissions))
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        data = os.pread(file.fileno(), request.size, request.offset)
    if data:
        GuestRateLimit(allocation.node_id, call.invoker).delay_response(len(data))
    version = str(status.st_mtime_ns)
    download = ResultsDownload(call.ensemble_id, request.epoch, request.alloc_name, version, request.offset)
    return ResultsResponse(
        ticket=issue_download_ticket(call.invoker, download) if request.stream else None,
        version=version,
        size=status.st_size,
        data=base64.b64encode(data).decode(),
        places=list(left.places),
        left_out=list(left.left_out),
        omissions=dump_omissions(left.omissions),
    )


@behavior(
    build_allocation_path("{id}", "results/snapshot"), request=SnapshotRequest, response=SnapshotResponse
)
def allocation_results_snapshot(call: Call, request: SnapshotRequest) -> SnapshotResponse:
    """Take a snapshot of the results of a running allocation, which its orchestrator then copies."""
    allocation = get_job_instance(call.invoker, call.ensemble_id, request.epoch, request.alloc_name)
    require_snapshot_access(allocation, request.attempt)
    return get_snapshot_source().request(allocation, request.round_id)


@behavior(build_allocation_path("{id}", "results/chunks"), request=SnapshotPartsRequest, response=Parts)
def allocation_results_chunks(call: Call, request: SnapshotPartsRequest) -> Parts:
    """Return chunks of a snapshot of an allocation's results to its orchestrator; as many as fit into a message."""
    download = SnapshotDownload(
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
