"""The results of an ended allocation as an HTTP response."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from functools import partial
from itertools import chain
from pathlib import Path

from django.http import HttpResponseBase

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.access.exec.services import EXEC
from deployments.access.sharing.checks import CheckedStream, find_allocation_refusal
from deployments.access.worker_interfaces import OfflineResults, ResultSource
from deployments.lifecycle.allocation.logs import DOWNLOADS, ThreadedChunkStream, format_safe_file_stem
from deployments.models import Allocation
from deployments.remote.services.routing import load_allocation_site
from deployments.rules import states
from deployments.spec.formats.archives import sanitize_archive
from deployments.storage.files.results_copies import find_offline_results
from deployments.storage.files.services import get_results_source, load_recorded_results
from node.models import Peer

CHUNK_BYTES = 1 << 20
# When to ask again for the results of work that has not ended.
RUNNING_RETRY_S = 5


def build_results_response(
    allocation: Allocation, identity: Identity, place: str, offset: int
) -> HttpResponseBase:
    """Return the tar archive with the results. Raise Refusal if it is not here, with the reason.

    With a `place`, it has only this file or folder: an absolute path, or a path as the ensemble writes it. Otherwise it
    may begin at `offset`.
    """
    source = get_results_source()
    if source.awaited(allocation):
        raise Refusal(
            "results_awaited",
            _describe_awaited_results(allocation),
            status=503,
            hint="try again in a moment",
            retry_after_s=1,
        )
    path = source.path(allocation)
    if path is None:
        raise _build_no_results_refusal(allocation)
    status = path.stat()
    as_stored = not place and load_recorded_results(allocation).sifted
    if place:
        read = _stream_archive_part(source, path, _resolve_absolute_path(allocation, place))
    else:
        read = (
            _stream_file(path, offset)
            if as_stored
            else _skip_bytes(offset, sanitize_archive(_stream_file(path, 0)))
        )
    response = _build_archive_response(allocation, identity, read)
    if as_stored:
        response.headers["Content-Length"] = str(max(0, status.st_size - offset))
    response.headers["ETag"] = f'"{status.st_mtime_ns}"'
    return response


def build_attempt_results_response(
    allocation: Allocation, identity: Identity, attempt: int, place: str
) -> HttpResponseBase:
    """Return a tar archive with the results of one attempt, or with the file or folder at an absolute path of them."""
    source = get_results_source()
    if (path := source.find_attempt_archive(allocation, attempt)) is None:
        detail = f"this site does not have the results of attempt {attempt} of {allocation.name}"
        hint = "the timeline names the attempts that left results; those that a later attempt continued are deleted"
        raise Refusal("no_results", detail, status=409, hint=hint)
    chunks = _stream_archive_part(source, path, place) if place else sanitize_archive(_stream_file(path, 0))
    return _build_archive_response(allocation, identity, chunks)


def require_offline_results(allocation: Allocation) -> OfflineResults:
    """Return the site's copy of the results of a job whose machine is off. Raise Refusal if it serves none."""
    if (results := find_offline_results(allocation)) is None:
        detail = f"this site has no copy of the results of {allocation.name}, or their machine is online"
        raise Refusal("no_results_copy", detail, status=409)
    return results


def build_copy_response(allocation: Allocation, identity: Identity, place: str) -> HttpResponseBase:
    """Return a tar archive with the site's copy of the results, or with one file or folder of it."""
    chunks = require_offline_results(allocation).pack(place)
    return _build_archive_response(
        allocation, identity, _require_content(chunks, f"the copy has no {place or 'files'}")
    )


def _build_archive_response(
    allocation: Allocation, identity: Identity, chunks: Iterator[bytes]
) -> HttpResponseBase:
    response = CheckedStream(
        ThreadedChunkStream(chunks, threading.Event(), DOWNLOADS.acquire((identity.pk,))),
        check=partial(find_allocation_refusal, allocation_id=allocation.pk, path=EXEC),
        content_type="application/x-tar",
    )
    response.headers["Content-Disposition"] = (
        f'attachment; filename="{format_safe_file_stem(allocation, "results")}.tar"'
    )
    response.headers["X-Content-Type-Options"] = "nosniff"
    return response


def _resolve_absolute_path(allocation: Allocation, place: str) -> str:
    """Return the absolute path: only the node that ran the allocation knew the folder where a relative one begins."""
    named = list(allocation.parsed_spec.results)
    places = load_recorded_results(allocation).places
    return places[named.index(place)] if place in named and len(places) == len(named) else place


def _stream_archive_part(source: ResultSource, path: Path, place: str) -> Iterator[bytes]:
    if not place:
        raise Refusal("no_results", "it was not there when the command ended", status=409)
    return _require_content(source.part(path, place), f"the results have no {place}")


def _require_content(chunks: Iterator[bytes], detail: str) -> Iterator[bytes]:
    """Return the chunks after reading the first one, which shows whether there are any."""
    try:
        first = next(chunks)
    except (KeyError, StopIteration):
        raise Refusal("no_results", detail, status=409) from None
    return chain([first], chunks)


def _stream_file(path: Path, offset: int) -> Iterator[bytes]:
    with path.open("rb", buffering=0) as file:
        file.seek(offset)
        yield from iter(partial(file.read, CHUNK_BYTES), b"")


def _skip_bytes(offset: int, chunks: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        if offset < len(chunk):
            yield chunk[offset:]
        offset = max(0, offset - len(chunk))


def _describe_awaited_results(allocation: Allocation) -> str:
    peer = Peer.objects.filter(did=load_allocation_site(allocation)).first()
    if peer is not None and peer.state == "unreachable":
        return (
            f"the results of {allocation.name} are on {peer}, which this site cannot reach at the moment; "
            f"{DMS} doctor says why"
        )
    return f"the results of {allocation.name} are still on their way to this site"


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
    return Refusal(
        "no_results", f"there are no results of {allocation.name}: its timeline says why", status=409
    )
