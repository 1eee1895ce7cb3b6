"""Uploaded folders that are copied into a container, and the volumes that are mounted inside them.

The copy is made at each start, so it leaves those volumes out: their files are newer. A volume gets its part of the
folder only while it is new.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import PurePosixPath

from deployments.spec.formats.entries import FOLDER, ROOT, decode_file_name
from workers.executors.order import VOLUME_SEED_PATH, ArchiveFactory, ContainerView, Mount
from workers.storage.files.store import BundleStore
from workers.storage.files.trees import stream_bundle_archive
from workers.storage.results.restoring import is_at_or_below, resolve_result_path


@dataclass(frozen=True, slots=True)
class CopiedUpload:
    """A bundle that a container gets at `path`. With `own`, its files belong to the container's user."""

    store: BundleStore
    digest: str
    path: str
    own: bool
    # The paths of `results` that the container gets from an earlier attempt instead.
    restored: Sequence[str] = ()

    def stream_archive(self, inside: ContainerView) -> Iterator[bytes]:
        """Return the archive for the container's own files, without the paths of volumes and of restored results."""
        covered = [
            *filter(self._locate, inside.mount_points),
            *(resolve_result_path(path, inside) for path in self.restored),
        ]
        entries = (
            entry
            for entry in self.store.read_entries(self.digest)
            if not (covered and is_at_or_below(f"{self.path}/{decode_file_name(entry.path)}", covered))
        )
        return stream_bundle_archive(self.store, self.digest, self.path, inside, entries, own=self.own)

    def has_folder_at(self, mount: Mount) -> bool:
        """Say whether the mount hides a folder of the upload."""
        segments = self._locate(mount.destination)
        return bool(segments) and any(
            entry.type == FOLDER and entry.path_segments == segments
            for entry in self.store.read_entries(self.digest)
        )

    def stream_volume_archive(self, mount: Mount, inside: ContainerView) -> Iterator[bytes]:
        """Return the archive that puts the folder which a mount hides into its volume."""
        segments = self._locate(mount.destination)
        entries = (
            replace(entry, path=b"/".join(entry.path_segments[len(segments) :]) or ROOT)
            for entry in self.store.read_entries(self.digest)
            if entry.path_segments[: len(segments)] == segments
        )
        destination = posixpath.join(VOLUME_SEED_PATH, mount.subpath)
        return stream_bundle_archive(self.store, self.digest, destination, inside, entries, own=self.own)

    def _locate(self, mount_point: str) -> tuple[bytes, ...]:
        """Return the path of a mount point inside the upload. It is empty if the mount point is not below `path`."""
        point, top = (PurePosixPath(posixpath.normpath(path)) for path in (mount_point, self.path))
        return tuple(map(os.fsencode, point.relative_to(top).parts)) if top in point.parents else ()


def find_uploaded_files(uploads: Sequence[CopiedUpload], mount: Mount) -> ArchiveFactory | None:
    """Return the archive for a new volume from the last of the uploads that has a folder at its place."""
    upload = next((upload for upload in reversed(uploads) if upload.has_folder_at(mount)), None)
    return partial(upload.stream_volume_archive, mount) if upload else None
