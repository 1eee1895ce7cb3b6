"""Puts the earlier results of a job into the container of its next attempt.

Nothing is restored where a volume is mounted, because the volume has its own files, which may be newer.
"""

import json
import os
import posixpath
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, pairwise
from pathlib import PurePosixPath
from typing import Final, Self

from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.spec.formats.entries import (
    FOLDER,
    LINK,
    ROOT,
    BundleEntry,
    decode_file_name,
    include_external_links,
    parse_mtime_ns,
)
from deployments.spec.formats.restore_order import split_by_change_order
from deployments.spec.formats.results import ORIGINALS_FILE
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import LARGE_FILE_BYTES, ArchiveFactory, ContainerView
from workers.storage.files.store import MissingChunkError
from workers.storage.files.trees import stream_bundle_archive
from workers.storage.results.changes import fingerprint_entry, load_uploaded_entries
from workers.storage.results.store import ResultsStore

ORIGINALS_MAX_BYTES: Final = 64 << 20


class ResultsUnavailableError(Exception):
    """The site that has a job's checkpoint does not answer, so the start has to wait."""


@dataclass(frozen=True, slots=True)
class EarlierResults:
    """The entries of a version for each of its paths that today's ensemble keeps, relative to that path.

    Their places follow from the ensemble, so the site that sent the version cannot choose where they land.
    """

    allocation: Allocation
    store: ResultsStore
    digest: str
    entries_by_path: dict[str, list[BundleEntry]]
    # Whether another node or site can replace a damaged chunk.
    is_refetchable: bool

    @classmethod
    def load(cls, allocation: Allocation, digest: str, *, is_refetchable: bool = False) -> Self:
        """Read a version that this node has. Raise Refusal."""
        spec, store = allocation.parsed_spec, ResultsStore.for_job(allocation)
        kept = [_locate_path(allocation, path) for path in spec.results]
        wanted = {
            b"%d" % position: path
            for position, path in enumerate(store.read_paths(digest) or spec.results)
            if is_at_or_below(place := _locate_path(allocation, path), kept)
            and (place in kept or ".." not in place.split("/"))
        }
        entries_by_path: dict[str, list[BundleEntry]] = defaultdict(list)
        for entry in include_external_links(store.read_entries(digest)):
            position, _, below = entry.path.partition(b"/")
            if position in wanted:
                entries_by_path[wanted[position]].append(replace(entry, path=below or ROOT))
        links = {
            posixpath.normpath(f"{_locate_path(allocation, path)}/{decode_file_name(entry.path)}")
            for path, entries in entries_by_path.items()
            for entry in entries
            if entry.type == LINK
        }
        # Behind a link of one path, the files of another could land anywhere, even in a volume.
        safe = {
            path: entries
            for path, entries in entries_by_path.items()
            if not is_at_or_below(_locate_path(allocation, path), list(links))
        }
        return cls(allocation, store, digest, safe, is_refetchable)

    @property
    def replaced_paths(self) -> list[str]:
        """The paths at which the results replace the upload. To an uploaded folder itself, they are added."""
        folders = {posixpath.normpath(file.path) for file in self.allocation.workload.files if file.bundle}
        return [path for path in self.entries_by_path if _locate_path(self.allocation, path) not in folders]

    def list_copies(self, mounted: Sequence[str]) -> list[tuple[str, ArchiveFactory]]:
        """Return the archives that restore the results when they are unpacked in turn. The upload must be here."""
        replaced_paths = self.replaced_paths
        # An uploaded folder comes first, because it may lie above the other paths.
        parts = [
            (path, self._list_uncorrected(path))
            for path in self.entries_by_path
            if path not in replaced_paths
        ]
        parts += ((path, self.entries_by_path[path]) for path in replaced_paths)
        return [
            (path, partial(self._open_archive, path, earlier, batch, mounted))
            for path, entries in parts
            for earlier, batch in pairwise([[], *_split_into_archives(entries)])
        ]

    def _list_uncorrected(self, path: str) -> list[BundleEntry]:
        """Return the results in an uploaded folder, without the files that its owner has changed or added since."""
        uploaded = load_uploaded_entries(self.allocation, _locate_path(self.allocation, path))
        originals = self._read_originals()

        def is_corrected(result: BundleEntry) -> bool:
            if (upload := uploaded.get(result.path)) is None or FOLDER in (upload.type, result.type):
                return False
            if original := originals.get(os.fsdecode(result.path)):
                return original != fingerprint_entry(upload)
            return not upload.modified or parse_mtime_ns(upload.modified) > parse_mtime_ns(
                result.modified or "0"
            )

        return [entry for entry in self.entries_by_path[path] if not is_corrected(entry)]

    def _read_originals(self) -> Mapping[str, object]:
        with suppress(ValueError, RecursionError):  # another site may have written the file
            originals = json.loads(self.store.file(self.digest, ORIGINALS_FILE, ORIGINALS_MAX_BYTES) or b"")
            if isinstance(originals, dict):
                return originals
        return {}

    def _open_archive(
        self,
        path: str,
        earlier: Sequence[BundleEntry],
        entries: Sequence[BundleEntry],
        mounted: Sequence[str],
        inside: ContainerView,
    ) -> Iterator[bytes]:
        """Fill the large files of the `earlier` archive, and return the next one, in which large files are empty.

        So the engine decides where a file lands and whose it is, but need not carry its content.
        """
        destination = resolve_result_path(path, inside)
        with self._translate_refusal():
            unfilled = [
                entry
                for entry in _select_entries(filter(_is_large, earlier), destination, mounted, inside)
                if not inside.fill(_locate_entry(destination, entry), entry, self.store.content(entry))
            ]
        following = (
            replace(entry, size=0, chunks=(), mode=0o666) if _is_large(entry) else entry
            for entry in _select_entries(entries, destination, mounted, inside)
        )
        return self._stream_archive(destination, chain(unfilled, following), inside)

    def _stream_archive(
        self, destination: str, entries: Iterable[BundleEntry], inside: ContainerView
    ) -> Iterator[bytes]:
        with self._translate_refusal():
            yield from stream_bundle_archive(self.store, self.digest, destination, inside, entries)

    @contextmanager
    def _translate_refusal(self) -> Iterator[None]:
        try:
            yield
        except Refusal as refusal:
            detail = f"its earlier results cannot be read: {refusal.detail}"
            if self.is_refetchable and isinstance(refusal, MissingChunkError):
                raise ExecutorError(Cause.START_FAILED, detail, transient=True) from None
            raise ExecutorError(Cause.RESULTS_INCOMPLETE, detail) from None


def _split_into_archives(entries: Sequence[BundleEntry]) -> Iterator[list[BundleEntry]]:
    """Yield the entries of each archive. One ends after large files, which are filled before anything newer comes."""
    for batch in split_by_change_order(entries):
        ends = [at for at in range(1, len(batch)) if _is_large(batch[at - 1]) and not _is_large(batch[at])]
        yield from (batch[start:end] for start, end in pairwise([0, *ends, len(batch)]))
        if batch and _is_large(batch[-1]):
            yield []


def _is_large(entry: BundleEntry) -> bool:
    return entry.size >= LARGE_FILE_BYTES


def _select_entries(
    entries: Iterable[BundleEntry], destination: str, mounted: Sequence[str], inside: ContainerView
) -> Iterator[BundleEntry]:
    """Yield the entries that no mount covers. They keep their owners if the job runs as root."""
    covered = [
        place
        for place in mounted
        if is_at_or_below(place, [destination]) or is_at_or_below(destination, [place])
    ]
    for entry in entries:
        if not (covered and is_at_or_below(_locate_entry(destination, entry), covered)):
            yield replace(entry, owner=entry.owner if entry.owner and inside.user[0] == 0 else inside.user)


def _locate_entry(destination: str, entry: BundleEntry) -> str:
    return posixpath.normpath(f"{destination}/{decode_file_name(entry.path)}")


def _locate_path(allocation: Allocation, path: str) -> str:
    """Return one spelling for a path of `results`. It stays relative if the image chooses the working directory."""
    return posixpath.normpath(posixpath.join(allocation.workload.working_directory, path))


def resolve_result_path(path: str, inside: ContainerView) -> str:
    """Return the absolute path in a container for a path of `results`."""
    return posixpath.normpath(posixpath.join(inside.working_directory, path))


def is_at_or_below(path: str, folders: Sequence[str]) -> bool:
    """Return whether an absolute path is one of the folders, or lies in one."""
    return any(map(PurePosixPath(path).is_relative_to, folders))
