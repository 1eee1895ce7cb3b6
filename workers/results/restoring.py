"""Puts the earlier results of a job into the container of its next attempt.

Nothing is restored where a volume is mounted, because the volume has its own files, which may be newer.
"""

import os
import posixpath
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import chain, pairwise
from pathlib import PurePosixPath
from typing import Self
from urllib.parse import unquote_to_bytes

from capabilities.rules.refusal import Refusal
from deployments.formats.entries import (
    FOLDER,
    LINK,
    ROOT,
    BundleEntry,
    decode_file_name,
    include_external_links,
    parse_mtime_ns,
)
from deployments.models import Allocation
from deployments.results.checkpoints import find_saved_results
from deployments.results.rules.descriptions import ORIGINALS_FILE, ORIGINALS_MAX_BYTES, FolderChanges
from deployments.results.rules.restore_order import split_by_change_order
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import LARGE_FILE_BYTES, ArchiveFactory, ContainerView
from workers.results.changes import (
    ChangeFilter,
    fingerprint_deletion,
    fingerprint_entry,
    is_same_entry,
    load_uploaded_entries,
)
from workers.results.store import ResultsStore
from workers.uploads.store import MissingChunkError
from workers.uploads.trees import stream_bundle_archive


class ResultsUnavailableError(Exception):
    """The site that has a job's checkpoint does not answer, so the start has to wait."""


@dataclass(frozen=True)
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

    def list_hidden_paths(self) -> list[str]:
        """Return the paths at which the container does not get its upload, which must be here.

        The results replace those, or the job has deleted them, and its owner has left them as they were.
        """
        replaced = [path for path in self.entries_by_path if self._find_merged_folder(path) is None]
        if self._changes.folder != self._changes_folder:
            return replaced
        uploaded, deleted = self._uploads.get(self._changes_folder, {}), self._changes.deleted
        hidden = {
            path
            for path in map(os.fsencode, deleted)
            if path in uploaded and deleted[os.fsdecode(path)] == fingerprint_deletion(uploaded[path])
        }
        if hidden:  # a folder stays for the files that the owner has put there
            hidden -= {above for path in uploaded.keys() - hidden for above in _iter_folders_above(path)}
        topmost = (path for path in hidden if posixpath.dirname(path) not in hidden)
        return [*replaced, *(f"{self._changes_folder}/{os.fsdecode(path)}" for path in topmost)]

    def list_copies(self, mounted: Sequence[str]) -> list[tuple[str, ArchiveFactory]]:
        """Return the archives that restore the results when they are unpacked in turn. The upload must be here."""
        # An uploaded folder comes first, because it may lie above the other paths.
        paths = sorted(
            self.entries_by_path, key=lambda path: _locate_path(self.allocation, path) not in self._uploads
        )
        return [
            (path, partial(self._open_archive, path, earlier, batch, mounted))
            for path in paths
            for earlier, batch in pairwise([[], *_split_into_archives(self._list_entries_to_copy(path))])
        ]

    def iter_folder_entries(self) -> Iterator[BundleEntry]:
        """Yield the results in the folder of `keep_changes`, with their paths in it."""
        for path, entries in self.entries_by_path.items():
            if self._find_merged_folder(path) == self._changes_folder:
                top = self._locate_top(path, self._changes_folder)
                yield from (entry.copy_to(_join_entry_path(top, entry.path)) for entry in entries)

    def _find_merged_folder(self, path: str) -> str | None:
        """Return the uploaded folder to which the results of a path are added; None if they replace what is there."""
        place = _locate_path(self.allocation, path)
        if any(
            file.bundle and posixpath.normpath(file.path) == place for file in self.allocation.workload.files
        ):
            return place
        # Without the job's deletions, only a replacement leaves the deleted files out.
        is_merged = self._changes.folder == self._changes_folder
        return self._changes_folder if is_merged and is_at_or_below(place, [self._changes_folder]) else None

    def _locate_top(self, path: str, folder: str) -> bytes:
        return os.fsencode(posixpath.relpath(_locate_path(self.allocation, path), folder))

    def _list_entries_to_copy(self, path: str) -> list[BundleEntry]:
        """Return the results of a path, without those that the owner has changed or deleted since.

        A large file that comes with the upload is not copied again. Small ones are, for the order of their ctimes.
        """
        if (folder := self._find_merged_folder(path)) is None:
            return self.entries_by_path[path]
        top, uploaded = self._locate_top(path, folder), self._uploads.get(folder, {})

        def is_left_out(result: BundleEntry) -> bool:
            below = _join_entry_path(top, result.path)
            upload, original = uploaded.get(below), self._changes.originals.get(os.fsdecode(below))
            if is_same_entry(result, upload) or below == ROOT:
                return _is_large(result)
            if self._is_superseded(below):
                return True
            if upload is None:  # named results also have the files that the job has only got
                return original == fingerprint_entry(result)
            if FOLDER in (upload.type, result.type):
                return False
            if original:
                return original != fingerprint_entry(upload)
            return not upload.modified or parse_mtime_ns(upload.modified) > parse_mtime_ns(
                result.modified or "0"
            )

        return [entry for entry in self.entries_by_path[path] if not is_left_out(entry)]

    def _is_superseded(self, path: bytes) -> bool:
        paths = self._superseded_paths
        return bool(paths) and not paths.isdisjoint([ROOT, path, *_iter_folders_above(path)])

    @cached_property
    def _superseded_paths(self) -> frozenset[bytes]:
        spec = self.allocation.parsed_spec
        if spec.superseded is None or spec.superseded.version == self._changes.superseded_version:
            return frozenset()
        return frozenset(map(unquote_to_bytes, spec.superseded.paths))

    @cached_property
    def _changes_folder(self) -> str:
        return posixpath.normpath(self.allocation.parsed_spec.keep_changes)

    @cached_property
    def _uploads(self) -> dict[str, dict[bytes, BundleEntry]]:
        """The entries of each uploaded folder that receives results."""
        folders = set(filter(None, map(self._find_merged_folder, self.entries_by_path)))
        return {folder: load_uploaded_entries(self.allocation, folder) for folder in folders}

    @cached_property
    def _changes(self) -> FolderChanges:
        return FolderChanges.parse(self.store.file(self.digest, ORIGINALS_FILE, ORIGINALS_MAX_BYTES))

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


def build_change_filter(allocation: Allocation) -> ChangeFilter:
    """Return the filter for the changes of the current attempt, which has not stored its results yet."""
    saved = find_saved_results(allocation) if allocation.resume else None
    earlier: list[BundleEntry] = []
    if digest := saved.digest if saved else allocation.checkpoint:
        with suppress(Refusal):  # then the upload has the files that this attempt has left unchanged
            earlier += EarlierResults.load(allocation, digest).iter_folder_entries()
    return ChangeFilter.for_job(allocation, earlier)


def _join_entry_path(top: bytes, path: bytes) -> bytes:
    return posixpath.normpath(top + b"/" + path)


def _iter_folders_above(path: bytes) -> Iterator[bytes]:
    while path := posixpath.dirname(path):
        yield path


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
