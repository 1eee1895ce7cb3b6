"""Puts the earlier results of a job into the container of its next attempt.

Nothing is restored where a volume is mounted, because the volume has its own files, which may be newer.
"""

from __future__ import annotations

import json
import os
import posixpath
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import PurePosixPath
from typing import Final, Self

from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.spec.formats.entries import (
    FOLDER,
    ROOT,
    BundleEntry,
    decode_file_name,
    include_external_links,
)
from deployments.spec.formats.restore_order import split_by_change_order
from deployments.spec.formats.results import ORIGINALS_FILE
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ArchiveFactory, ContainerView
from workers.storage.files.trees import stream_bundle_archive
from workers.storage.results.changes import ChangeFilter
from workers.storage.results.store import ResultsStore

ORIGINALS_MAX_BYTES: Final = 64 << 20


class ResultsUnavailableError(Exception):
    """The site that has a job's checkpoint does not answer, so the start has to wait."""


@dataclass(frozen=True, slots=True)
class EarlierResults:
    """The entries of a version for each path of today's `results`, relative to that path.

    Their places follow from the ensemble, so the site that sent the version cannot choose where they land.
    """

    allocation: Allocation
    store: ResultsStore
    digest: str
    entries_by_path: dict[str, list[BundleEntry]]
    # The paths at which the results replace the upload. In the folder of `keep_changes`, they are added to it.
    replaced_paths: Sequence[str]

    @classmethod
    def load(cls, allocation: Allocation, digest: str) -> Self:
        """Read a version that this node has. Raise Refusal."""
        spec, store = allocation.parsed_spec, ResultsStore.for_job(allocation)
        paths = store.read_paths(digest) or spec.results
        wanted = {b"%d" % position: path for position, path in enumerate(paths) if path in spec.results}
        entries_by_path: dict[str, list[BundleEntry]] = defaultdict(list)
        for entry in include_external_links(store.read_entries(digest)):
            position, _, below = entry.path.partition(b"/")
            if position in wanted:
                entries_by_path[wanted[position]].append(replace(entry, path=below or ROOT))
        replaced_paths = [path for path in entries_by_path if path != spec.keep_changes]
        return cls(allocation, store, digest, entries_by_path, replaced_paths)

    def list_copies(self, mounted: Sequence[str]) -> list[tuple[str, ArchiveFactory]]:
        """Return the archives that restore the results when they are unpacked in turn. The upload must be here."""
        parts = [(path, self.entries_by_path[path]) for path in self.replaced_paths]
        if changed := self.entries_by_path.get(folder := self.allocation.parsed_spec.keep_changes):
            corrected = _list_corrected_uploads(self.allocation, self.store, self.digest)
            # It comes first, because it may lie above the other paths.
            parts.insert(0, (folder, [entry for entry in changed if entry.path not in corrected]))
        return [
            (path, partial(self._stream_archive, path, batch, mounted))
            for path, entries in parts
            for batch in split_by_change_order(entries)
        ]

    def _stream_archive(
        self, path: str, entries: Sequence[BundleEntry], mounted: Sequence[str], inside: ContainerView
    ) -> Iterator[bytes]:
        """Yield an archive of some entries of one path. They keep their owners if the job runs as root."""
        destination = resolve_result_path(path, inside)
        covered = [
            place
            for place in mounted
            if is_at_or_below(place, [destination]) or is_at_or_below(destination, [place])
        ]
        selected = (
            replace(entry, owner=entry.owner if entry.owner and inside.user[0] == 0 else inside.user)
            for entry in entries
            if not (covered and is_at_or_below(f"{destination}/{decode_file_name(entry.path)}", covered))
        )
        try:
            yield from stream_bundle_archive(self.store, self.digest, destination, inside, selected)
        except Refusal as refusal:
            detail = f"its earlier results cannot be read: {refusal.detail}"
            raise ExecutorError(Cause.RESULTS_INCOMPLETE, detail) from None


def _list_corrected_uploads(allocation: Allocation, store: ResultsStore, digest: str) -> set[bytes]:
    """Return the uploaded files that the job had changed, and that its owner has changed since. Theirs counts."""
    originals = None
    with suppress(ValueError, RecursionError):  # another site may have written the file
        originals = json.loads(store.file(digest, ORIGINALS_FILE, ORIGINALS_MAX_BYTES) or b"")
    if not isinstance(originals, dict):
        return set()
    changes = ChangeFilter.for_job(allocation)
    return {
        path
        for path, entry in changes.uploaded.items()
        if entry.type != FOLDER
        and originals.get(os.fsdecode(path)) not in (None, changes.fingerprint_upload(path))
    }


def resolve_result_path(path: str, inside: ContainerView) -> str:
    """Return the absolute path in a container for a path of `results`."""
    return posixpath.normpath(posixpath.join(inside.working_directory, path))


def is_at_or_below(path: str, folders: Sequence[str]) -> bool:
    """Return whether an absolute path is one of the folders, or lies in one."""
    return any(map(PurePosixPath(path).is_relative_to, folders))
