"""Tells the files that a job was given from those that it has written.

An upload has the results of earlier runs. That of a continued job also has what the job itself has written before.
"""

import os
import zlib
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from capabilities.rules.refusal import Refusal
from deployments.code.uploads import JobUpload
from deployments.formats.entries import FILE, NS, BundleEntry, is_same_mtime, parse_mtime_ns
from deployments.models import Allocation
from deployments.results.listing import GIVEN_END_BYTES, GivenContent, PathInfo
from deployments.uploads.services import get_results_source


class GivenFiles:
    """The uploaded files that are not the job's own work, by their names in a `ResultsReader`.

    Those of earlier versions count, too: a folder of `results` keeps them, whatever the next upload has.
    """

    def __init__(self, allocation: Allocation) -> None:
        self._started_s = allocation.started_at.timestamp() if allocation.started_at else 0
        self._given = defaultdict[bytes, list[BundleEntry]](list)
        self._written: set[tuple[bytes, tuple[str, ...]]] = set()
        # When the job has run without leaving results that the site still has, in seconds since 1970.
        self._periods: list[tuple[float, float]] = []
        self._uploads: dict[str, JobUpload] = {}
        instances = Allocation.objects.filter(deployment=allocation.deployment_id, name=allocation.name)
        for earlier in instances.filter(round__lt=allocation.round).order_by("round"):
            self._add_upload(earlier)
            self._add_results(earlier)
        self._add_upload(allocation)

    def has_entry(self, entry: BundleEntry) -> bool:
        """Say whether a stored file is a given one. A job that writes the same bytes again has written its own."""
        return any(
            given.chunks == entry.chunks
            and (not given.modified or is_same_mtime(given.modified, entry.modified))
            for given in self._given.get(entry.path, ())
        )

    def has_file(self, name: bytes, info: PathInfo) -> bool:
        """Say the same of a file in the job's container. Without a time in the upload, it has that of its arrival."""
        return any(
            given.size == info.size
            and (
                is_same_mtime(given.modified, str(info.changed))
                if given.modified
                else info.changed <= self._started_s
            )
            for given in self._given.get(name, ())
        )

    def find_content(self, path: str) -> GivenContent | None:
        """Return the end of the first file that was given at an absolute path. The job may have appended to it."""
        for entry in self._given.get(os.fsencode(path[1:]), ())[:1]:
            for upload in self._uploads.values():
                with suppress(Refusal):
                    end = b"".join(upload.store.content(replace(entry, chunks=entry.chunks[-2:])))
                    return GivenContent(entry.size, zlib.crc32(end[-GIVEN_END_BYTES:]))
        return None

    def _add_upload(self, instance: Allocation) -> None:
        if (upload := JobUpload.find(instance)) is None or upload.digest in self._uploads:
            return
        self._uploads[upload.digest] = upload
        # Only a worker node may have a guest's upload. Without its list, every file counts as written.
        for entry in upload.entries or ():
            name = upload.locate_entry(entry)
            if entry.type == FILE and not self._is_written(name, entry):
                self._given[name].append(entry)

    def _is_written(self, name: bytes, entry: BundleEntry) -> bool:
        changed_s = parse_mtime_ns(entry.modified or "0") / NS
        return (name, entry.chunks) in self._written or any(
            start - 1 < changed_s <= end for start, end in self._periods
        )

    def _add_results(self, instance: Allocation) -> None:
        digests = instance.results_versions.exclude(digest="").values_list("digest", flat=True)
        readers = (get_results_source().open_by_digest(instance, digest) for digest in digests)
        if reader := next(filter(None, readers), None):
            own = (entry for entry in reader.entries.values() if not self.has_entry(entry))
            self._written.update((entry.path, entry.chunks) for entry in own)
        else:
            self._periods += _iter_periods(instance)


def _iter_periods(instance: Allocation) -> Iterator[tuple[float, float]]:
    for started_at, ended_at in instance.attempts.values_list("started_at", "ended_at"):
        if started_at and ended_at:
            yield started_at.timestamp(), ended_at.timestamp()
