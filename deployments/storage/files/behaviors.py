"""Upload of files in chunks, and their way to the sites that run a deployment.

Whoever uploads asks first which chunks are missing. So an interrupted upload continues where it ended, and a changed
folder sends only what is new. The names of all chunks follow from their content, so repeating a request is harmless.

Results travel the other way, as one archive, when an allocation has ended.
"""

from __future__ import annotations

import base64
import os

from django.db.models import QuerySet

from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Refusal, not_found
from deployments.models import Allocation, Part
from deployments.remote.services.jobs import get_job_instance
from deployments.rules import states
from deployments.rules.paths import build_allocation_path
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.storage.dataset.services import record_dataset_copies, require_shareable_original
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
    Stored,
)
from deployments.storage.files.services import (
    get_results_source,
    get_upload_store,
    load_recorded_results,
    locate_bundle_store,
)
from node.actors.registry import Call, behavior
from node.models import Node


@behavior("/dms/node/deployment/files/missing", request=PartNames, response=MissingParts)
def files_missing(call: Call, request: PartNames) -> MissingParts:
    """Return which chunks of files the caller has not uploaded yet."""
    return MissingParts(missing=get_upload_store(call.invoker).list_missing_chunks(request.chunks))


@behavior("/dms/node/deployment/files/add", request=AddParts, response=Stored)
def files_add(call: Call, request: AddParts) -> Stored:
    """Store chunks of the caller's files."""
    require_free_disk()
    return Stored(chunks=get_upload_store(call.invoker).add_all(request.content()))


@behavior("/dms/node/deployment/files/complete", request=BundleRequest, response=BundleResponse)
def files_complete(call: Call, request: BundleRequest) -> BundleResponse:
    """Check that an uploaded file or folder is complete, so that ensembles can use it."""
    bundle = get_upload_store(call.invoker).commit_bundle(request.bundle)
    return BundleResponse(bundle=request.bundle, type=bundle.type, entries=bundle.entries, size=bundle.size)


@behavior("/dms/ensemble/{id}/files", request=JobPartsRequest, response=Parts)
def ensemble_files(call: Call, request: JobPartsRequest) -> Parts:
    """Return chunks of files to a site that runs an allocation with them; as many as fit into a message."""
    parts = Part.objects.filter(
        deployment=call.ensemble_id, site=call.invoker.did, epoch=request.epoch
    ).select_related("deployment__owner")
    row = parts.first()
    used = Allocation.objects.filter(deployment=call.ensemble_id, node__site=call.invoker.did)
    used = used.exclude(status__in=states.ALLOCATION_TERMINAL)
    workloads = [
        Workload.from_params(params) for params in used.values_list("spec__execution__params", flat=True)
    ]
    is_upload = any(request.bundle in workload.bundles for workload in workloads)
    if row is not None and (is_upload or used.filter(checkpoint=request.bundle).exists()):
        store = locate_bundle_store(row.deployment.owner, request.bundle)
    elif row is not None and (nodes := _list_mounting_nodes(used, request.bundle)):
        store = require_shareable_original(row.deployment.owner, request.bundle)
        if request.bundle in request.chunks:  # a fetch begins with this chunk
            record_dataset_copies(nodes, request.bundle, call.now)
    else:
        raise not_found("file", request.bundle[:16])
    encoded: list[str] = []
    left = BUNDLE_CHUNK_BYTES
    for chunk in request.chunks:
        if not store.is_chunk_in_bundle(request.bundle, chunk):
            raise Refusal("not_found", f"the chunk {chunk[:16]} does not belong to these files", status=404)
        data = store.read(chunk)
        left -= len(data)
        if encoded and left < 0:
            break
        encoded.append(base64.b64encode(data).decode())
    return Parts(chunks=encoded)


def _list_mounting_nodes(allocations: QuerySet[Allocation], digest: str) -> set[Node]:
    rows = allocations.select_related("node")
    return {row.node for row in rows if any(file.digest == digest for file in row.workload.datasets)}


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
    if path is None:
        return ResultsResponse(left_out=list(left.left_out))
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        data = os.pread(file.fileno(), request.size, request.offset)
    return ResultsResponse(
        version=str(status.st_mtime_ns),
        size=status.st_size,
        data=base64.b64encode(data).decode(),
        places=list(left.places),
        left_out=list(left.left_out),
    )
