"""Reads the results that this site has of a job whose machine is off: a copy, or those of an earlier attempt."""

from __future__ import annotations

import json
import os
import posixpath
import tarfile
from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from django.conf import settings
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.access.worker_interfaces import ExecCommand, Terminal
from deployments.lifecycle.nodes.selectors import is_machine_offline
from deployments.models import Allocation, DeploymentEvent, ResultsCopy
from deployments.rules.events import EventKind
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.spec.formats.archives import END, coalesce_chunks, extract_subarchive, open_chunk_stream
from deployments.spec.formats.entries import NS, BundleEntry, decode_file_name, parse_mtime_ns
from deployments.storage.files.results_copies import list_job_copies
from node.pages.rules.formats import format_time_span
from node.pages.rules.local_time import format_local_time
from workers.storage.browse.kept import ResultsReader, run_results_action
from workers.storage.browse.output_terminal import OutputTerminal
from workers.storage.browse.tree import FileOperationError
from workers.storage.files.results import find_results_archive
from workers.storage.files.store import BundleStore
from workers.storage.files.trees import TYPES
from workers.streams.log.storage import PREFIX


class CopyReader(ResultsReader):
    """The files of a copy, at the paths that they had in the container."""

    def __init__(self, copy: ResultsCopy) -> None:
        self._store = BundleStore.for_owner(settings.DMS_HOME.root, copy.allocation.owner.did)
        self._copy = copy

    def __iter__(self) -> Iterator[tarfile.TarInfo]:
        return (info for info, _ in self._iter_entries())

    def _iter_entries(self) -> Iterator[tuple[tarfile.TarInfo, BundleEntry]]:
        places = {b"%d" % position: place for position, place in enumerate(self._copy.places)}
        for entry in self._store.read_entries(self._copy.digest):
            top, _, below = entry.path.partition(b"/")
            if top in places:
                info = tarfile.TarInfo(
                    posixpath.normpath(f"{places[top]}/{decode_file_name(below)}").strip("/")
                )
                info.type, info.size, info.mode = TYPES[entry.type], entry.size, entry.mode
                info.linkname = decode_file_name(entry.to)
                info.mtime = (
                    parse_mtime_ns(entry.modified) // NS
                    if entry.modified
                    else int(self._copy.taken_at.timestamp())
                )
                yield info, entry

    def read_content(self, info: tarfile.TarInfo, offset: int, size: int) -> Iterator[bytes]:
        """Yield `size` bytes of a file, from `offset` on."""
        entry = next(entry for other, entry in self._iter_entries() if other.name == info.name)
        end = offset + size
        for data in self._store.content(entry):
            if end <= 0:
                return
            yield data[max(0, offset) : end]
            offset, end = offset - len(data), end - len(data)

    def pack_path(self, path: str, top: str) -> Iterator[bytes]:
        """Yield an archive of a file or folder, which is called `top` in it."""
        with open_chunk_stream(self._stream_archive(path)) as archive:
            yield from extract_subarchive(archive, os.fsencode(path), os.fsencode(top))

    def _stream_archive(self, path: str) -> Iterator[bytes]:
        for info, entry in self._iter_entries():
            if not path or f"{info.name}/".startswith(f"{path}/"):
                yield info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
                yield from self._store.content(entry)
                yield bytes(-entry.size % tarfile.BLOCKSIZE)
        yield END


@dataclass(frozen=True, slots=True)
class SavedResults:
    """Implements `deployments.access.worker_interfaces.OfflineResults`."""

    cause: str
    taken_at: datetime
    places: Mapping[str, str]
    reader: ResultsReader

    def describe(self) -> str:
        """Return why these are not the job's current files, and how old they are."""
        now = timezone.now()
        age = format_time_span((now - self.taken_at).total_seconds())
        return (
            f"{self.cause}, so this is the site's copy of the results from "
            f"{format_local_time(self.taken_at, now)}, {age} ago"
        )

    def pack(self, path: str) -> Iterator[bytes]:
        """Yield an archive of a file or folder, by its last name. The first chunk raises KeyError if there is none."""
        place = posixpath.normpath(f"/{self.places.get(path, path)}").strip("/")
        return coalesce_chunks(self.reader.pack_path(place, posixpath.basename(place)))

    def open(self, command: ExecCommand) -> Terminal:
        """Look at, read or pack a path. The facts in the output have the `notice` about the age."""
        return OutputTerminal(self._stream_output(command), (FileOperationError, Refusal, OSError))

    def _stream_output(self, command: ExecCommand) -> Generator[bytes]:
        try:
            facts, content = run_results_action(self.reader, command.files, list(command.argv))
        except (FileOperationError, Refusal) as error:
            problem = {"code": error.code, "detail": f"{error}; {self.describe()}"}
            yield json.dumps({"error": problem}).encode() + b"\n"
            return
        yield json.dumps({**facts, "notice": self.describe()}).encode() + b"\n"
        yield from content


def find_offline_results(allocation: Allocation, *, is_unreachable: bool = False) -> SavedResults | None:
    """Return the newest results here of a job whose machine is off, unless they are its final ones.

    `is_unreachable`: the caller cannot reach the job's files, although its machine may not count as offline.
    """
    if not (allocation.parsed_spec.results and (is_unreachable or is_machine_offline(allocation))):
        return None
    archive = find_results_archive(allocation)
    archive_attempt = _parse_attempt(archive, allocation) if archive else -1
    if allocation.status in ALLOCATION_TERMINAL and archive_attempt >= allocation.attempt:
        return None
    copy = list_job_copies(allocation).filter(attempt__lte=allocation.attempt).first()
    # The results that an attempt has left at its end are newer than any copy of that attempt.
    if copy is not None and copy.attempt > archive_attempt:
        places = dict(zip(copy.allocation.parsed_spec.results, copy.places, strict=True))
        return SavedResults(_describe_cause(allocation), copy.taken_at, places, CopyReader(copy))
    return _load_ended_results(allocation, archive) if archive else None


def _describe_cause(allocation: Allocation) -> str:
    if allocation.status == Allocation.Status.RUNNING or is_machine_offline(allocation):
        return f"{allocation.node.name} is unreachable"
    return "The job does not run at the moment"


def _parse_attempt(archive: Path, allocation: Allocation) -> int:
    """Return the attempt that has left an archive. In the layout of earlier releases, only the last one has any."""
    number = archive.parent.name.removeprefix(PREFIX)
    return int(number) if number.isdecimal() else allocation.attempt


def _load_ended_results(allocation: Allocation, archive: Path) -> SavedResults:
    """Return the results of an earlier attempt, which another instance of the allocation may have run."""
    taken_at, places = datetime.fromtimestamp(archive.stat().st_mtime, UTC), dict[str, str]()
    events = DeploymentEvent.objects.filter(
        deployment=allocation.deployment_id, kind=EventKind.RESULTS, allocation__name=allocation.name
    )
    if (event := events.filter(data__size__gt=0).last()) and event.allocation:
        places = dict(zip(event.allocation.parsed_spec.results, event.data["places"], strict=False))
        taken_at = min(taken_at, event.allocation.ended_at or taken_at)
    return SavedResults(_describe_cause(allocation), taken_at, places, ResultsReader(str(archive)))
