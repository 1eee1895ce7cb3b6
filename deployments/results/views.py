"""The card Results of a job's Overview, and results as HTTP responses."""

import os
import posixpath
import threading
import time
from collections.abc import Iterator
from functools import partial

from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import get_object_or_404, redirect, render
from django.utils import timezone
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_address, get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.formats.archives import coalesce_chunks
from deployments.lending.transfer_rate import GuestRateLimit
from deployments.logs.responses import DOWNLOADS, ThreadedChunkStream, format_safe_file_stem
from deployments.models import Allocation, Deployment, ResultsVersion
from deployments.results.copies import find_offline_results
from deployments.results.download import build_results_download, call_when_sent
from deployments.results.incremental import record_fetched_paths
from deployments.results.job_results import JobResults
from deployments.results.reader import ResultsReader
from deployments.results.retention import list_instances_with_results_elsewhere
from deployments.results.summary import summarize_results
from deployments.results.versions import describe_awaited_results, list_final_versions
from deployments.rules import states
from deployments.selectors import READ_RESULTS, describe_access_denial, visible_to
from deployments.sharing.checks import CheckedStream, find_allocation_refusal
from deployments.uploads.services import get_results_source
from deployments.worker_interfaces import OfflineResults
from node.pages.requests import flash_refusals, require_page_capabilities

# When to ask again for the results of work that has not ended.
RUNNING_RETRY_S = 5
ARRIVAL_S, ARRIVAL_CHECK_S = 2.0, 0.015

EARLIER_SHOWN = 5


def build_results_response(
    allocation: Allocation, identity: Identity, place: str, offset: int
) -> HttpResponseBase:
    """Return the tar archive with the results. Raise Refusal if it is not here, with the reason.

    With a `place`, it has only this file or folder: an absolute path, or a path as the ensemble writes it. Otherwise it
    may begin at `offset`.
    """
    reader = require_final_results(allocation)
    if place:
        response = _build_path_response(allocation, identity, reader, place)
    else:
        response = _build_archive_response(allocation, identity, reader.pack(b"", b"", offset))
        left_bytes = max(0, reader.measure_archive(b"", b"") - offset)
        response.headers["Content-Length"] = str(left_bytes)
        if left_bytes:
            call_when_sent(response, partial(record_fetched_paths, reader, identity, ["/"]))
    response.headers["ETag"] = f'"{reader.version.digest}"'
    return response


def wait_for_recent_results(allocation: Allocation) -> None:
    """Wait a moment for the results of an allocation that has just ended elsewhere. Small ones are about to arrive."""
    if allocation.end_known_at is None:
        return
    source, left_s = (
        get_results_source(),
        (allocation.end_known_at - timezone.now()).total_seconds() + ARRIVAL_S,
    )
    deadline = time.monotonic() + min(left_s, ARRIVAL_S)
    while time.monotonic() < deadline and source.awaited(allocation):
        time.sleep(ARRIVAL_CHECK_S)


def require_final_results(allocation: Allocation) -> ResultsReader:
    """Return the results of an ended allocation. Raise Refusal if they are not here, with the reason."""
    source = get_results_source()
    if source.awaited(allocation):
        raise Refusal(
            "results_awaited",
            describe_awaited_results(allocation),
            status=503,
            hint="try again in a moment",
            retry_after_s=1,
        )
    if (reader := source.open(allocation)) is None:
        raise _build_no_results_refusal(allocation)
    return reader


def build_attempt_results_response(
    allocation: Allocation, identity: Identity, attempt: int, place: str
) -> HttpResponseBase:
    """Return a tar archive with the results of one attempt, or with one file or folder of them."""
    reader = require_attempt_results(allocation, attempt)
    return _build_path_response(allocation, identity, reader, place)


def require_attempt_results(allocation: Allocation, attempt: int) -> ResultsReader:
    """Return the results of one attempt. Raise Refusal if they are not here."""
    if (reader := get_results_source().open(allocation, attempt)) is None:
        detail = f"this site does not have the results of attempt {attempt} of {allocation.name}"
        hint = "the timeline names the attempts that left results; those that a later attempt continued are deleted"
        raise Refusal("no_results", detail, status=409, hint=hint)
    return reader


def require_offline_results(allocation: Allocation) -> OfflineResults:
    """Return the site's copy of the results of a job whose machine is off. Raise Refusal if it serves none."""
    if (results := find_offline_results(allocation)) is None:
        detail = f"this site has no copy of the results of {allocation.name}, or their machine is online"
        raise Refusal("no_results_copy", detail, status=409)
    return results


def build_copy_response(allocation: Allocation, identity: Identity, place: str) -> HttpResponseBase:
    """Return a tar archive with the site's copy of the results, or with one file or folder of it."""
    reader = require_offline_results(allocation).reader
    return _build_path_response(allocation, identity, reader, place)


def build_checked_stream(
    allocation: Allocation, identity: Identity, chunks: Iterator[bytes], content_type: str
) -> HttpResponseBase:
    """Return a download that ends when the caller loses the right to the allocation's files."""
    chunks = GuestRateLimit(allocation.node_id, identity).throttle(coalesce_chunks(chunks))
    response = CheckedStream(
        ThreadedChunkStream(chunks, threading.Event(), DOWNLOADS.acquire((identity.pk,))),
        check=partial(find_allocation_refusal, allocation_id=allocation.pk, path=READ_RESULTS),
        content_type=content_type,
    )
    response.headers["X-Content-Type-Options"] = "nosniff"
    return response


def _build_archive_response(
    allocation: Allocation, identity: Identity, chunks: Iterator[bytes]
) -> HttpResponseBase:
    response = build_checked_stream(allocation, identity, chunks, "application/x-tar")
    response.headers["Content-Disposition"] = (
        f'attachment; filename="{format_safe_file_stem(allocation, "results")}.tar"'
    )
    return response


def _build_path_response(
    allocation: Allocation, identity: Identity, reader: ResultsReader, path: str
) -> HttpResponseBase:
    """Return the archive of a file or folder, called by its last name; of all results without a path."""
    top = resolve_results_path(reader, path)
    last_name = posixpath.basename(posixpath.normpath(f"/{reader.make_absolute(path)}"))
    response = _build_archive_response(allocation, identity, reader.pack(top, os.fsencode(last_name)))
    return call_when_sent(response, partial(record_fetched_paths, reader, identity, [os.fsdecode(top)]))


def resolve_results_path(reader: ResultsReader, path: str) -> bytes:
    """Return the reader's name for a path. Raise Refusal if the results do not have it."""
    if path in reader.version.paths and path not in reader.version.place_by_path:
        raise Refusal("no_results", "it was not there when the command ended", status=409)
    return reader.resolve(path)


def _build_no_results_refusal(allocation: Allocation) -> Refusal:
    if not allocation.parsed_spec.results:
        return Refusal(
            "no_results",
            f"the deployment names no results of {allocation.name}",
            status=409,
            hint="write `results: [PATH]` for the service in its file",
        )
    if allocation.status not in states.ALLOCATION_TERMINAL:
        return Refusal(
            "allocation_not_ended",
            f"{allocation.name} has not ended: the site keeps its results then",
            status=409,
            hint="wait until it has ended",
            retry_after_s=RUNNING_RETRY_S,
        )
    if list_instances_with_results_elsewhere().filter(pk=allocation.pk).exists():
        return Refusal("no_results", describe_awaited_results(allocation), status=409)
    return Refusal(
        "no_results", f"there are no results of {allocation.name}: its timeline says why", status=409
    )


@require_safe
@login_required
def results_card(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the newest files of a job's results, and the age of their copy."""
    deployment = _get_deployment_or_404(request, pk)
    results = _find_job_results(request, deployment)
    context: dict[str, object] = {
        "it": deployment,
        "results": summarize_results(results) if results else None,
    }
    context["earlier"] = _list_earlier_versions(deployment)
    response = render(request, "results/card.html", context)
    response.headers["Cache-Control"] = "no-store"
    return response


@require_safe
@login_required
def download_results(request: HttpRequest, pk: str) -> HttpResponseBase:
    """Download a job's results, the file at `path`, or those of an `attempt`.

    If that is not possible, the job's page says why.
    """
    deployment = _get_deployment_or_404(request, pk)
    with flash_refusals(request):
        if (results := _find_job_results(request, deployment)) is None:
            raise Refusal("no_results", f"{deployment.name} has no results yet", status=409)
        if attempt := request.GET.get("attempt"):
            number = int(attempt) if attempt.isdecimal() and len(attempt) < 10 else 0
            return build_attempt_results_response(
                deployment.allocations.all()[0], get_caller_identity(request), number, ""
            )
        return build_results_download(results, request.GET.get("path", ""))
    return redirect("deployment", deployment.pk)


def _list_earlier_versions(deployment: Deployment) -> list[ResultsVersion]:
    """Return the newest of the results that a job had before it started from the beginning."""
    allocation = deployment.allocations.defer("spec").first()
    if allocation is None or not allocation.results_since:
        return []
    versions = list_final_versions(allocation).filter(attempt__lt=allocation.results_since, size_bytes__gt=0)
    return list(versions.exclude(digest="")[:EARLIER_SHOWN])


def _get_deployment_or_404(request: HttpRequest, pk: str) -> Deployment:
    require_page_capabilities(request, READ_RESULTS)
    identity = get_caller_identity(request)
    deployment: Deployment = get_object_or_404(visible_to(identity), pk=pk)
    if reason := describe_access_denial(identity, deployment, READ_RESULTS):
        raise PermissionDenied(f"This needs the capability {READ_RESULTS} on {deployment.name}: {reason}.")
    return deployment


def _find_job_results(request: HttpRequest, deployment: Deployment) -> JobResults | None:
    if (allocation := deployment.allocations.first()) is None:
        return None
    identity = get_caller_identity(request)
    return JobResults(allocation, identity, source="web", remote_addr=get_caller_address(request))
