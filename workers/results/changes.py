"""Decides which files in a job's folder are results, for the ensemble field `keep_changes`."""

import os
import posixpath
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Self

from django.conf import settings

from deployments.formats.bundle import compute_chunk_digest
from deployments.formats.entries import FILE, FOLDER, ROOT, BundleEntry, is_same_mtime
from deployments.metrics.rules.files import detect_file_format
from deployments.models import Allocation
from deployments.results.rules.descriptions import GENERATED_FOLDERS
from workers.uploads.store import BundleStore, MissingChunkError


@dataclass(frozen=True, slots=True)
class ChangeFilter:
    """A job's folder, the files with which it begins, and the paths in it that are no changes, relative to it.

    The `inherited` uploads are results of the job's earlier attempts, and stay results.
    """

    folder: str
    uploaded: Mapping[bytes, BundleEntry]
    inherited: frozenset[bytes] = frozenset()
    superseded_version: int = 0
    skipped: frozenset[bytes] = frozenset()

    @classmethod
    def for_job(cls, allocation: Allocation, earlier: Iterable[BundleEntry]) -> Self:
        """Return the filter of an attempt that has started with the `earlier` results in its folder."""
        spec = allocation.parsed_spec
        folder = posixpath.normpath(spec.keep_changes)
        uploaded = load_uploaded_entries(allocation, folder)
        inherited = frozenset(
            entry.path for entry in earlier if is_same_entry(entry, uploaded.get(entry.path))
        )
        changes = cls(folder, uploaded, inherited, spec.superseded.version if spec.superseded else 0)
        return changes.without(list_excluded_paths(allocation))

    def without(self, places: Iterable[str]) -> Self:
        """Return the filter that also skips these absolute paths."""
        return replace(self, skipped=self.skipped.union(filter(None, map(self.locate, places))))

    def locate(self, place: str) -> bytes:
        """Return the path in the folder for an absolute one; empty if that is not below the folder."""
        place, top = posixpath.normpath(place), f"{self.folder}/"
        return os.fsencode(place.removeprefix(top)) if place.startswith(top) else b""

    def is_skipped(self, path: bytes) -> bool:
        """Return whether a path, or a folder above it, can hold no results."""
        steps = path.split(b"/")
        return any(os.fsdecode(step) in GENERATED_FOLDERS for step in steps) or any(
            b"/".join(steps[: depth + 1]) in self.skipped for depth in range(len(steps))
        )

    def list_uploads_in(self, place: str) -> dict[bytes, BundleEntry]:
        """Return the uploaded files and links below an absolute path, by their paths from there."""
        top = self.locate(place) + b"/"
        return {
            path.removeprefix(top): entry
            for path, entry in self.uploaded.items()
            if path.startswith(top) and entry.type != FOLDER
        }

    def may_be_unchanged(self, path: bytes, size: int) -> bool:
        """Return whether the upload has a file of this path and size."""
        return path in self.uploaded and self.uploaded[path].size == size

    def is_unchanged(self, path: bytes, entry: BundleEntry) -> bool:
        """Return whether an entry is as it was uploaded. The folder itself always counts as a change."""
        if path == ROOT or self.fingerprint_upload(path) != fingerprint_entry(entry):
            return False
        # A repeated run writes the same metrics again, and they are its curves.
        given_at = self.uploaded[path].modified
        is_rewritten = entry.type == FILE and given_at and not is_same_mtime(given_at, entry.modified)
        return not (is_rewritten and detect_file_format(os.fsdecode(path)))

    def fingerprint_upload(self, path: bytes) -> str:
        """Return the fingerprint of the uploaded entry at a path; empty if there is none."""
        is_input = path in self.uploaded and path not in self.inherited
        return fingerprint_entry(self.uploaded[path]) if is_input else ""


def load_uploaded_entries(allocation: Allocation, folder: str) -> dict[bytes, BundleEntry]:
    """Return the upload at a folder, by path. If its list is gone, it is empty, so that nothing counts as unchanged."""
    for file in allocation.workload.files:
        if file.bundle and posixpath.normpath(file.path) == folder:
            home, node_did = settings.DMS_HOME.root, allocation.node.identity.did
            store = BundleStore.for_bundle(home, allocation.storage_owner_key, file.bundle, node_did)
            with suppress(MissingChunkError):
                return {entry.path: entry for entry in store.read_entries(file.bundle)}
    return {}


def fingerprint_entry(entry: BundleEntry) -> str:
    """Return a short text that differs for entries of different type or content."""
    return compute_chunk_digest(" ".join((entry.type, *entry.chunks)).encode() + entry.to)[:32]


def fingerprint_deletion(entry: BundleEntry) -> str:
    """Return the fingerprint of a deleted entry. A file that is written again is another one, whatever its content."""
    return fingerprint_entry(entry) + (f" {entry.modified}" if entry.type == FILE else "")


def is_same_entry(entry: BundleEntry, other: BundleEntry | None) -> bool:
    """Say whether two entries have the same type and content."""
    return other is not None and (entry.type, entry.chunks, entry.to) == (other.type, other.chunks, other.to)


def list_excluded_paths(allocation: Allocation) -> Sequence[str]:
    """Return where a container has what the job has not written, or keeps elsewhere: volumes, datasets and secrets."""
    spec = allocation.parsed_spec
    return [
        *(volume.mount_destination for volume in spec.volumes),
        *spec.workload.unnamed_volumes,
        *(file.path for file in spec.workload.files),
        *(key.dest for key in spec.keys),
    ]
