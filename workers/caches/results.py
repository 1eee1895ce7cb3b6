"""Keeps the results that a node has handed over, because the person's next upload probably has them.

    DMS_HOME/work/volumes/<the person's folder>/.job-cache/results/   a store of chunks

They are a part of the person's cache, outside the folder that jobs mount, and may vanish at any time. An upload uses
them where they lie, so they never count as the person's files. What is gone is fetched again.
"""

import heapq
import os
import shutil
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from capabilities.config.numbers import NUMBERS
from deployments.formats.bundle import Bundle
from node.volumes.rules import JOB_CACHE_VOLUME
from workers.uploads.store import BundleStore

RESULTS, READS_CACHE = "results", "reads-cache"
# A result that so many later uploads have lacked was deleted or overwritten.
UPLOADS_AWAITED: Final = 4


class ResultsCache(BundleStore):
    """The cached results of one person."""

    enforces_limits = False

    @classmethod
    def beside(cls, files: BundleStore) -> Self:
        """Return the cache of the person who has this store."""
        return cls(files.root.parent / JOB_CACHE_VOLUME / RESULTS)

    def keep_versions(self, files: BundleStore, digests: Collection[str]) -> None:
        """Take the chunks of versions that the person's store is about to delete. Nothing is copied."""
        with suppress(OSError):  # the cache has just been cleared, or is on another disk
            self.root.parent.mkdir(mode=0o700, exist_ok=True)
            for digest in digests:
                self.link_bundle(files, digest)
            readers = [marker.parent.name for marker in files.root.glob(f"bundles/*/{READS_CACHE}")]
            files.give_up_chunks(list(filter(self.is_complete, digests)), despite=readers)

    def drop_unused(self, files: BundleStore) -> None:
        """Delete what the last uploads in the person's store have not needed, or nothing for a long time."""
        if not self.root.exists():
            return
        uploads = (digest for digest in files.list_bundle_digests() if not files.read_transient_time(digest))
        times = heapq.nlargest(UPLOADS_AWAITED + 1, map(files.read_use_time, uploads))
        unused_s = time.time() - times[-1] if times[UPLOADS_AWAITED:] else NUMBERS.files_kept_s
        with suppress(OSError):
            self.clean((), min(unused_s, NUMBERS.files_kept_s))


class StoreWithCachedResults(BundleStore):
    """A person's store that also has the chunks of their cached results. Its user must be able to fetch them again."""

    def __init__(self, root: Path, owner_root: Path | None = None) -> None:
        super().__init__(root, owner_root)
        self._cache = ResultsCache.beside(self)

    def commit_bundle(self, digest: str, *, uploads: bool = True) -> Bundle:
        """Keep a bundle, which lets the cache take those of its chunks that are results."""
        bundle = super().commit_bundle(digest, uploads=uploads)
        (self.get_bundle_folder(digest) / READS_CACHE).touch()
        return bundle

    def _read_local(self, digest: str) -> bytes | None:
        # The cache may take the chunk at the very moment of the first try.
        return super()._read_local(digest) or super()._read_local(digest)

    def locate_chunk(self, digest: str) -> str:
        """Return the path in the cache if only that has the chunk, which then stays there for a while."""
        own = super().locate_chunk(digest)
        if os.access(own, os.F_OK) or not self._cache.has_chunk(digest):
            return own
        return self._cache.locate_chunk(digest)


def discard_cached_results(home: Path, person_folder: str) -> None:
    """Delete the cached results of a person, or with `*` of everybody."""
    for root in home.glob(f"work/volumes/{person_folder}/{JOB_CACHE_VOLUME}/{RESULTS}"):
        shutil.rmtree(root, ignore_errors=True)
