"""Brings the results of ended allocations home, from other nodes of the site and from other sites.

The archive comes in parts and waits beside its place, so that an interrupted copy continues.
"""

from __future__ import annotations

import base64
import itertools
import json
import logging
import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, Protocol

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.paging import prefix_related_fields
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Refusal
from deployments.models import RELATED_DEFERRED_FIELDS, Allocation, Part
from deployments.models.allocation import END_KNOWN_AT
from deployments.remote.services.routing import build_instance_reference, load_allocation_site
from deployments.rules import states
from deployments.rules.paths import build_allocation_path
from deployments.spec.formats.archives import END, ArchiveFilter, InvalidArchiveError, open_archive_file
from deployments.spec.formats.entries import BUNDLE_CHUNK_BYTES, PATH_MAX
from deployments.spec.formats.results import AttemptResults, Omission, parse_omissions
from deployments.storage.files.services import load_recorded_results, record_results
from deployments.storage.files.site_downloads import build_results_changed_refusal
from node.machine.rules.quantities import format_byte_size
from node.models import Peer
from node.peers.services.sending import PeerRequest, ask_many
from node.selectors import local_node
from node.wake import NETWORK_QUEUE, enqueue_now
from node.workers.stopping import raise_if_stopping
from workers.remote.logs import is_log_pending
from workers.runtime.task_locks import run_exclusively
from workers.storage.files.results import drop_continued_results, find_results_archive, stream_result_path
from workers.storage.site import attempts
from workers.storage.site.access import require_storage_marker, run_storage_operations
from workers.streams.log.storage import RESULTS, RESULTS_OVER_MARKER, get_attempt_folder, is_attempt_outdated
from workers.streams.node import is_sibling_node, read_node_stream, request_from_node
from workers.streams.site_download import read_download, request_download_ticket
from workers.streams.stream_requests import Results, ResultsVersion

logger = logging.getLogger(__name__)
TEXTS_MAX = DUE_MAX = 1_000
FETCH_STORED = "workers.tasks.storage.fetch_results"


@dataclass(frozen=True, slots=True)
class ArchiveInfo:
    """A source has an archive of some size, nothing (without a `version`), or nothing yet (`awaited`)."""

    version: str = ""
    size: int = 0
    places: tuple[str, ...] = ()
    omissions: tuple[Omission, ...] = ()
    awaited: bool = False


class RemoteResultsSource(Protocol):
    """Another place with the results of an allocation. A call raises Refusal if it does not answer."""

    def fetch_info(self) -> ArchiveInfo:
        """Say what there is."""

    def read(self, info: ArchiveInfo, offset: int) -> Iterator[bytes]:
        """Yield the archive from `offset` on."""

    def record_on_timeline(self, info: ArchiveInfo) -> None:
        """Make sure that the timeline says what there is."""


class SiteResultsSource:
    """Asks the site that ran the allocation: for a stream, or with several messages at a time."""

    def __init__(self, allocation: Allocation, site: str) -> None:
        part = Part.objects.filter(deployment=allocation.deployment_id, site=site).first()
        self._allocation = allocation
        self._peer = Peer.objects.filter(did=site).first()
        self._behavior = build_allocation_path(allocation.deployment_id, "results")
        self._base_request = build_instance_reference(allocation, part or Part(epoch=0)).wire()

    def fetch_info(self) -> ArchiveInfo:
        """Ask what there is."""
        try:
            response = next(self._request_ranges([(0, 0)]))
        except Refusal as refusal:
            if refusal.code != "not_found" or self._peer is None:
                raise
            return ArchiveInfo(omissions=(Omission("the site that ran it no longer has its results"),))
        places = tuple(str(text)[:PATH_MAX] for text in response.get("Places") or ())[:TEXTS_MAX]
        left_out = tuple(str(text)[:PATH_MAX] for text in response.get("LeftOut") or ())[:TEXTS_MAX]
        return ArchiveInfo(
            str(response.get("Version") or ""),
            int(response.get("Bytes") or 0),
            places,
            parse_omissions(left_out, response.get("Omissions")),
            response.get("Awaited") is True,
        )

    def read(self, info: ArchiveInfo, offset: int) -> Iterator[bytes]:
        """Yield the parts in their order."""
        messages = self._read_in_messages(info, offset)
        fits_one_message = info.size - offset <= BUNDLE_CHUNK_BYTES
        if fits_one_message or self._peer is None:
            return messages
        request = {**self._base_request, "Offset": offset, "Bytes": 0}
        response = request_download_ticket(self._peer, self._behavior, request)
        if response.payload.get("Version") != info.version:
            raise build_results_changed_refusal()
        return read_download(response, fallback=messages)

    def _read_in_messages(self, info: ArchiveInfo, offset: int) -> Iterator[bytes]:
        while offset < info.size:
            ends = min(info.size, offset + NUMBERS.files_asks_at_once * BUNDLE_CHUNK_BYTES)
            ranges = [
                (at, min(BUNDLE_CHUNK_BYTES, ends - at)) for at in range(offset, ends, BUNDLE_CHUNK_BYTES)
            ]
            for (_, size), response in zip(ranges, self._request_ranges(ranges), strict=True):
                data = base64.b64decode(str(response.get("Data") or ""))
                if response.get("Version") != info.version or len(data) != size:
                    raise build_results_changed_refusal()
                yield data
            offset = ends

    def record_on_timeline(self, info: ArchiveInfo) -> None:
        """Write what the other site has said on this site's timeline."""
        record_results(self._allocation, AttemptResults(info.size, info.places, info.omissions, sifted=True))

    def _request_ranges(self, ranges: list[tuple[int, int]]) -> Iterator[dict[str, Any]]:
        if self._peer is None:
            raise Refusal("not_found", "its site is no longer known", status=404)
        requests = [
            PeerRequest(self._peer, self._behavior, {**self._base_request, "Offset": offset, "Bytes": size})
            for offset, size in ranges
        ]
        responses = dict(ask_many(requests, timeout_s=NUMBERS.files_answer_s))
        for request in requests:
            response = responses[request]
            if isinstance(response, Refusal):
                raise response
            yield response.payload if isinstance(response.payload, dict) else {}


class NodeResultsSource:
    """Asks another node of the site."""

    def __init__(self, allocation: Allocation) -> None:
        self._allocation = allocation

    def fetch_info(self) -> ArchiveInfo:
        """Ask what there is."""
        return ArchiveInfo(
            *json.loads(request_from_node(self._allocation.node, ResultsVersion(self._allocation.pk)))
        )

    def read(self, info: ArchiveInfo, offset: int) -> Iterator[bytes]:
        """Yield the bytes as they come."""
        return read_node_stream(self._allocation.node, Results(self._allocation.pk, offset))

    def record_on_timeline(self, info: ArchiveInfo) -> None:
        """Say what did not come; the other node has written the rest to the same timeline."""
        if info.omissions:
            before = load_recorded_results(self._allocation)
            record_results(self._allocation, replace(before, omissions=before.omissions + info.omissions))


class AllocationResults:
    """Implements `deployments.access.worker_interfaces.ResultSource`."""

    def path(self, allocation: Allocation) -> Path | None:
        """Return the archive if it is on this node."""
        return find_results_archive(allocation)

    def find_attempt_archive(self, allocation: Allocation, attempt: int) -> Path | None:
        """Return the archive of one attempt if it is on this node."""
        path = get_attempt_folder(allocation, attempt) / RESULTS
        return path if path.exists() else None

    def part(self, path: Path, place: str) -> Iterator[bytes]:
        """Yield an archive with one file or folder of the archive, called by its last name."""
        return stream_result_path(path, place)

    def awaited(self, allocation: Allocation) -> bool:
        """Say whether the results are still on their way to this node. Large ones in the storage begin theirs."""
        if (
            row := attempts.find_unfetched_results(allocation)
        ) and row.size_bytes > NUMBERS.storage_inline_max_bytes:
            run_storage_operations(
                row.storage, [require_storage_marker]
            )  # nobody shall wait for a storage that is away
            enqueue_now(FETCH_STORED, allocation.pk, queue=NETWORK_QUEUE)
            return True
        return has_pending_results(allocation, timezone.now())


def has_pending_results(allocation: Allocation, now: datetime) -> bool:
    """Say whether the results of an allocation on another node or site are still on their way."""
    is_late = (allocation.end_known_at or now) < now - timedelta(seconds=NUMBERS.results_late_s)
    if (
        not allocation.parsed_spec.results
        or not allocation.attempt
        or allocation.status not in states.ALLOCATION_TERMINAL
        or not (is_sibling_node(allocation.node) or load_allocation_site(allocation))
        or (is_late and not allocation.checkpoint_due)
    ):
        return False
    folder = get_attempt_folder(allocation, allocation.attempt)
    is_local = (folder / RESULTS).exists() or (folder / RESULTS_OVER_MARKER).exists()
    return not (
        is_local
        or is_attempt_outdated(allocation, allocation.attempt)
        or allocation.attempt in attempts.load_stored_attempts(allocation, RESULTS)
    )


def has_pending_output(allocation: Allocation) -> bool:
    """Say whether the log or the results of an ended allocation are still on their way."""
    now = timezone.now()
    return is_log_pending(allocation, now) or has_pending_results(allocation, now)


@run_exclusively
def fetch_if_due(allocation_id: str) -> None:
    """Bring the results of an ended allocation here, unless they are here or there are none. The sweep repeats this."""
    row = Allocation.objects.select_related("node__identity", "deployment").filter(pk=allocation_id).first()
    if row is None or not has_pending_results(row, timezone.now()):
        return
    site = load_allocation_site(row)
    try:
        require_free_disk()
        _fetch(row, SiteResultsSource(row, site) if site else NodeResultsSource(row))
    except (Refusal, OSError, ValueError, TypeError) as error:  # the last two for a senseless answer
        logger.info("the results of %s: %s", row.pk, error)


def _fetch(allocation: Allocation, source: RemoteResultsSource) -> None:
    """Copy the archive, if the source has it by now.

    The archive gets its name last. Readers stop waiting then, and they need the paths from the timeline.
    """
    info = source.fetch_info()
    if info.awaited:
        return
    folder = get_attempt_folder(allocation, allocation.attempt)
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not info.version:
        _give_up(folder, source, info)
        return
    if info.size > NUMBERS.results_max_bytes + BUNDLE_CHUNK_BYTES:
        message = (
            f"they have {format_byte_size(info.size)}, "
            f"and this site takes {format_byte_size(NUMBERS.results_max_bytes)}"
        )
        retained = map(Omission.for_retained_path, filter(None, info.places))
        _give_up(folder, source, info, Omission(message), *retained)
        return
    part = folder / f".results-{int(info.version)}"
    with part.open("ab") as file:
        for data in source.read(info, file.tell()):
            require_free_disk()
            file.write(data)
            if file.tell() > info.size:  # only the announced size has passed the limit above
                break
        size = file.tell()
    if size != info.size:
        part.unlink()
        raise Refusal("results_changed", f"{size} of {info.size} bytes came", status=409)
    try:
        _sanitize_archive(part)
    except InvalidArchiveError as error:
        part.unlink()
        _give_up(folder, source, info, Omission(f"they came damaged: {error}"))
        return
    source.record_on_timeline(info)
    part.replace(folder / RESULTS)
    drop_continued_results(allocation)


def _give_up(folder: Path, source: RemoteResultsSource, info: ArchiveInfo, *omissions: Omission) -> None:
    source.record_on_timeline(
        replace(info, size=0, places=(), omissions=info.omissions + omissions) if omissions else info
    )
    (folder / RESULTS_OVER_MARKER).touch()


def _sanitize_archive(path: Path) -> None:
    """Take everything harmful out of an archive, and put it on the disk for good. Raise InvalidArchiveError.

    Only an archive that has something harmful needs room for a second copy.
    """

    def stream_safe_entries() -> Iterator[bytes]:
        count = itertools.count(1)

        def fits(size: int) -> bool:
            raise_if_stopping()
            if next(count) > NUMBERS.results_max_count:
                raise InvalidArchiveError(
                    f"there are more than {NUMBERS.results_max_count:,} files and folders"
                )
            return True

        with open_archive_file(path) as archive:
            yield from ArchiveFilter(fits=fits).filter_entries(archive)
        yield END

    with path.open("r+b") as file:
        if all(file.read(len(data)) == data for data in stream_safe_entries()):
            file.truncate(file.tell())
            os.fsync(file.fileno())
            return
    new = path.with_name(".results-sifted")
    try:
        with new.open("wb") as sifted:
            sifted.writelines(stream_safe_entries())
            sifted.flush()
            os.fsync(sifted.fileno())
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)


def list_pending_remote_results(now: datetime) -> list[str]:
    """Return the allocations on other nodes and sites whose results are not here yet."""
    rows = (
        Allocation.objects.alias(known_end=END_KNOWN_AT)
        .filter(
            spec__results__isnull=False,
            status__in=states.ALLOCATION_TERMINAL,
            attempt__gt=0,
            known_end__gt=now - timedelta(seconds=NUMBERS.results_late_s),
        )
        .exclude(node=local_node())
    )
    rows = (
        rows.select_related("deployment", "node")
        .defer(*prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS))
        .order_by("ended_at")
    )
    return list(
        itertools.islice((row.pk for row in rows.iterator() if has_pending_results(row, now)), DUE_MAX)
    )
