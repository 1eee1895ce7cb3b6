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
from deployments.spec.formats.results import AttemptResults, describe_retained_path
from deployments.storage.files.services import load_recorded_results, record_results
from node.machine.rules.quantities import format_byte_size
from node.models import Peer
from node.peers.services.sending import PeerRequest, ask_many
from node.selectors import local_node
from node.wake import NETWORK_QUEUE, enqueue_now
from node.workers.stopping import raise_if_stopping
from workers.remote.logs import comes as log_comes
from workers.runtime.alone import alone
from workers.storage.files.results import part_of, results_of
from workers.storage.site import attempts
from workers.storage.site.access import call, demand_mark
from workers.streams.log.storage import OVER, RESULTS, attempt_folder
from workers.streams.node import ask_node, on_other_node, read_stream
from workers.streams.questions import Results, ResultsVersion

logger = logging.getLogger(__name__)
TEXTS_MAX = DUE_MAX = 1_000
FETCH_STORED = "workers.tasks.storage.fetch_results"


@dataclass(frozen=True, slots=True)
class Found:
    """A source has an archive of some size, nothing (without a `version`), or nothing yet (`awaited`)."""

    version: str = ""
    size: int = 0
    places: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    awaited: bool = False


class Source(Protocol):
    """Another place with the results of an allocation. A call raises Refusal if it does not answer."""

    def find(self) -> Found:
        """Say what there is."""

    def read(self, found: Found, offset: int) -> Iterator[bytes]:
        """Yield the archive from `offset` on."""

    def note(self, found: Found) -> None:
        """Make sure that the timeline says what there is."""


class OfSite:
    """Asks the site that ran the allocation, with several messages at a time."""

    def __init__(self, allocation: Allocation, site: str) -> None:
        part = Part.objects.filter(deployment=allocation.deployment_id, site=site).first()
        self._allocation = allocation
        self._peer = Peer.objects.filter(did=site).first()
        self._behavior = build_allocation_path(allocation.deployment_id, "results")
        self._asked = build_instance_reference(allocation, part or Part(epoch=0, whole=True)).wire()

    def find(self) -> Found:
        """Ask what there is."""
        try:
            answer = next(self._asks([(0, 0)]))
        except Refusal as refusal:
            if refusal.code != "not_found" or self._peer is None:
                raise
            return Found(left_out=("the site that ran it no longer has its results",))
        return Found(
            str(answer.get("Version") or ""),
            int(answer.get("Bytes") or 0),
            tuple(str(text)[:PATH_MAX] for text in answer.get("Places") or ())[:TEXTS_MAX],
            tuple(str(text)[:PATH_MAX] for text in answer.get("LeftOut") or ())[:TEXTS_MAX],
            answer.get("Awaited") is True,
        )

    def read(self, found: Found, offset: int) -> Iterator[bytes]:
        """Yield the parts in their order."""
        while offset < found.size:
            ends = min(found.size, offset + NUMBERS.files_asks_at_once * BUNDLE_CHUNK_BYTES)
            wanted = [
                (at, min(BUNDLE_CHUNK_BYTES, ends - at)) for at in range(offset, ends, BUNDLE_CHUNK_BYTES)
            ]
            for (_, size), answer in zip(wanted, self._asks(wanted), strict=True):
                data = base64.b64decode(str(answer.get("Data") or ""))
                if answer.get("Version") != found.version or len(data) != size:
                    raise Refusal("results_changed", "the results changed on their way", status=409)
                yield data
            offset = ends

    def note(self, found: Found) -> None:
        """Write what the other site has said on this site's timeline."""
        record_results(
            self._allocation, AttemptResults(found.size, found.places, found.left_out, sifted=True)
        )

    def _asks(self, wanted: list[tuple[int, int]]) -> Iterator[dict[str, Any]]:
        if self._peer is None:
            raise Refusal("not_found", "its site is no longer known", status=404)
        asks = [
            PeerRequest(self._peer, self._behavior, {**self._asked, "Offset": offset, "Bytes": size})
            for offset, size in wanted
        ]
        answers = dict(ask_many(asks, timeout_s=NUMBERS.files_answer_s))
        for ask in asks:
            answer = answers[ask]
            if isinstance(answer, Refusal):
                raise answer
            yield answer.payload if isinstance(answer.payload, dict) else {}


class OfNode:
    """Asks another node of the site."""

    def __init__(self, allocation: Allocation) -> None:
        self._allocation = allocation

    def find(self) -> Found:
        """Ask what there is."""
        return Found(*json.loads(ask_node(self._allocation.node, ResultsVersion(self._allocation.pk))))

    def read(self, found: Found, offset: int) -> Iterator[bytes]:
        """Yield the bytes as they come."""
        return read_stream(self._allocation.node, Results(self._allocation.pk, offset))

    def note(self, found: Found) -> None:
        """Say what did not come; the other node has written the rest to the same timeline."""
        if found.left_out:
            before = load_recorded_results(self._allocation)
            record_results(self._allocation, replace(before, left_out=before.left_out + found.left_out))


class AllocationResults:
    """Implements `deployments.access.worker_interfaces.ResultSource`."""

    def path(self, allocation: Allocation) -> Path | None:
        """Return the archive if it is on this node."""
        return results_of(allocation)

    def part(self, path: Path, place: str) -> Iterator[bytes]:
        """Yield an archive with one file or folder of the archive, called by its last name."""
        return part_of(path, place)

    def awaited(self, allocation: Allocation) -> bool:
        """Say whether the results are still on their way to this node. Large ones in the storage begin theirs."""
        if (
            row := attempts.results_lacking(allocation)
        ) and row.size_bytes > NUMBERS.storage_inline_max_bytes:
            call(row.storage, [demand_mark])  # nobody shall wait for a storage that is away
            enqueue_now(FETCH_STORED, allocation.pk, queue=NETWORK_QUEUE)
            return True
        return comes(allocation, timezone.now())


def comes(allocation: Allocation, now: datetime) -> bool:
    """Say whether the results of an allocation on another node or site are still on their way."""
    if (
        not allocation.parsed_spec.results
        or not allocation.attempt
        or allocation.status not in states.ALLOCATION_TERMINAL
        or not (on_other_node(allocation.node) or load_allocation_site(allocation))
        or (allocation.end_reported_at or allocation.ended_at or now)
        < now - timedelta(seconds=NUMBERS.results_late_s)
    ):
        return False
    folder = attempt_folder(allocation, allocation.attempt)
    here = (folder / RESULTS).exists() or (folder / OVER).exists()
    return not (here or allocation.attempt in attempts.stored(allocation, RESULTS))


def awaited(allocation: Allocation) -> bool:
    """Say whether the log or the results of an ended allocation are still on their way."""
    now = timezone.now()
    return log_comes(allocation, now) or comes(allocation, now)


@alone
def fetch_if_due(allocation_id: str) -> None:
    """Bring the results of an ended allocation here, unless they are here or there are none. The sweep repeats this."""
    row = Allocation.objects.select_related("node__identity", "deployment").filter(pk=allocation_id).first()
    if row is None or not comes(row, timezone.now()):
        return
    site = load_allocation_site(row)
    try:
        require_free_disk()
        _fetch(row, OfSite(row, site) if site else OfNode(row))
    except (Refusal, OSError, ValueError, TypeError) as fault:  # the last two for a senseless answer
        logger.info("the results of %s: %s", row.pk, fault)


def _fetch(allocation: Allocation, source: Source) -> None:
    """Copy the archive, if the source has it by now.

    The archive gets its name last. Readers stop waiting then, and they need the paths from the timeline.
    """
    found = source.find()
    if found.awaited:
        return
    folder = attempt_folder(allocation, allocation.attempt)
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not found.version:
        _give_up(folder, source, found)
        return
    if found.size > NUMBERS.results_max_bytes + BUNDLE_CHUNK_BYTES:
        message = f"they have {format_byte_size(found.size)}, and this site takes {format_byte_size(NUMBERS.results_max_bytes)}"
        _give_up(folder, source, found, message, *map(describe_retained_path, filter(None, found.places)))
        return
    part = folder / f".results-{int(found.version)}"
    with part.open("ab") as file:
        for data in source.read(found, file.tell()):
            require_free_disk()
            file.write(data)
        size = file.tell()
    if size != found.size:
        part.unlink()
        raise Refusal("results_changed", f"{size} of {found.size} bytes came", status=409)
    try:
        _sift(part)
    except InvalidArchiveError as fault:
        part.unlink()
        _give_up(folder, source, found, f"they came damaged: {fault}")
        return
    source.note(found)
    part.replace(folder / RESULTS)


def _give_up(folder: Path, source: Source, found: Found, *why: str) -> None:
    source.note(replace(found, size=0, places=(), left_out=found.left_out + why) if why else found)
    (folder / OVER).touch()


def _sift(path: Path) -> None:
    """Take everything harmful out of an archive, and put it on the disk for good. Raise InvalidArchiveError.

    Only an archive that has something harmful needs room for a second copy.
    """

    def harmless() -> Iterator[bytes]:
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
        if all(file.read(len(data)) == data for data in harmless()):
            file.truncate(file.tell())
            os.fsync(file.fileno())
            return
    new = path.with_name(".results-sifted")
    try:
        with new.open("wb") as sifted:
            sifted.writelines(harmless())
            sifted.flush()
            os.fsync(sifted.fileno())
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)


def due(now: datetime) -> list[str]:
    """Return the allocations on other nodes and sites whose results are not here yet."""
    rows = (
        Allocation.objects.alias(end_known_at=END_KNOWN_AT)
        .filter(
            spec__results__isnull=False,
            status__in=states.ALLOCATION_TERMINAL,
            attempt__gt=0,
            end_known_at__gt=now - timedelta(seconds=NUMBERS.results_late_s),
        )
        .exclude(node=local_node())
    )
    rows = (
        rows.select_related("deployment", "node")
        .defer(*prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS))
        .order_by("ended_at")
    )
    return list(itertools.islice((row.pk for row in rows.iterator() if comes(row, now)), DUE_MAX))
