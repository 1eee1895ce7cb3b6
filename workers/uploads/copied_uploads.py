"""Uploaded folders that are copied into a container, and the volumes that are mounted inside them.

The copy is made at each start, so it leaves those volumes out: their files are newer. A volume gets its part of the
folder only while it is new.
"""

import os
import posixpath
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Protocol

from deployments.formats.bundle import iter_chunk_sizes
from deployments.formats.entries import FOLDER, ROOT, SMALL_BYTES, BundleEntry, parse_mtime_ns
from node.workers.progress import ByteProgress, Reporter, ignore_progress
from workers.executors.order import VOLUME_SEED_PATH, ArchiveFactory, ContainerView, Mount
from workers.results.restoring import is_at_or_below
from workers.uploads.store import BundleStore
from workers.uploads.trees import resolve_entry_owner, stream_bundle_archive
from workers.volumes.seeds import UidGid


class ChunkFetcher(Protocol):
    """Gets the chunks that a function finds missing or damaged, and calls it again."""

    def __call__[Result](self, use: Callable[[], Result], /) -> Result:
        """Return the result of the function. Raise ExecutorError."""


@dataclass(frozen=True, slots=True)
class CopiedUpload:
    """A bundle that a container gets at `path`. With `own`, its files belong to the container's user."""

    store: BundleStore
    digest: str
    path: str
    own: bool
    # Returns the paths that an earlier attempt has replaced or deleted.
    list_hidden: Callable[[], Sequence[str]] = list
    # Without it, all chunks have been checked. With it, only those that are copied will be.
    fetcher: ChunkFetcher | None = None
    report: Reporter = ignore_progress

    @property
    def bundle_folder(self) -> Path:
        """The folder of the bundle in its store."""
        return self.store.get_bundle_folder(self.digest)

    def stream_archive(self, inside: ContainerView) -> Iterator[bytes]:
        """Return the archive for the container's own files."""
        return self.stream_entries(self.list_entries(inside.mount_points, inside.working_directory), inside)

    def list_entries(self, mount_points: Sequence[str], working_directory: str) -> list[BundleEntry]:
        """Return the entries for the container's own files, without the hidden paths and those of volumes."""
        entries = self._read_entries()
        hidden = [posixpath.normpath(posixpath.join(working_directory, path)) for path in self.list_hidden()]
        if is_at_or_below(self.path, hidden):
            return []
        covered = set(map(b"/".join, filter(None, map(self._locate, (*mount_points, *hidden)))))
        for entry in entries if covered else ():  # a folder comes before its content
            if entry.path.rpartition(b"/")[0] in covered:
                covered.add(entry.path)
        return [entry for entry in entries if entry.path not in covered]

    def resolve_owner(self, entry: BundleEntry, user: UidGid) -> UidGid:
        """Return to whom an entry belongs in a container of this user."""
        return user if self.own else resolve_entry_owner(entry, user)

    def stream_entries(self, entries: Sequence[BundleEntry], inside: ContainerView) -> Iterator[bytes]:
        """Return the archive of some entries.

        Scripts find their newest checkpoint by its ctime, so the files that share no chunk come last, the oldest first.
        """
        in_order = sorted(
            entries,
            key=lambda entry: parse_mtime_ns(entry.modified or "0") if entry.size > SMALL_BYTES else -1,
        )
        return self._stream_to(self.path, in_order, inside)

    def has_folder_at(self, mount: Mount) -> bool:
        """Say whether the mount hides a folder of the upload."""
        segments = self._locate(mount.destination)
        return bool(segments) and any(
            entry.type == FOLDER and entry.path_segments == segments for entry in self._read_entries()
        )

    def stream_volume_archive(self, mount: Mount, inside: ContainerView) -> Iterator[bytes]:
        """Return the archive that puts the folder which a mount hides into its volume."""
        segments = self._locate(mount.destination)
        entries = [
            replace(entry, path=b"/".join(entry.path_segments[len(segments) :]) or ROOT)
            for entry in self._read_entries()
            if entry.path_segments[: len(segments)] == segments
        ]
        return self._stream_to(posixpath.join(VOLUME_SEED_PATH, mount.subpath), entries, inside)

    def _read_entries(self) -> list[BundleEntry]:
        def read() -> list[BundleEntry]:
            return list(self.store.read_entries(self.digest))

        return self.fetcher(read) if self.fetcher else read()

    def _stream_to(
        self, destination: str, entries: Sequence[BundleEntry], inside: ContainerView
    ) -> Iterator[bytes]:
        if self.fetcher:
            self.fetcher(partial(self._check_chunks, entries))
        return stream_bundle_archive(self.store, self.digest, destination, inside, entries, own=self.own)

    def _check_chunks(self, entries: Sequence[BundleEntry]) -> None:
        progress = ByteProgress("checking files", self.report)
        for chunk, _ in iter_chunk_sizes(entries):
            progress.add(len(self.store.read(chunk)))

    def _locate(self, mount_point: str) -> tuple[bytes, ...]:
        """Return the path of a mount point inside the upload. It is empty if the mount point is not below `path`."""
        point, top = (PurePosixPath(posixpath.normpath(path)) for path in (mount_point, self.path))
        return tuple(map(os.fsencode, point.relative_to(top).parts)) if top in point.parents else ()


def find_uploaded_files(uploads: Sequence[CopiedUpload], mount: Mount) -> ArchiveFactory | None:
    """Return the archive for a new volume from the last of the uploads that has a folder at its place."""
    upload = next((upload for upload in reversed(uploads) if upload.has_folder_at(mount)), None)
    return partial(upload.stream_volume_archive, mount) if upload else None
