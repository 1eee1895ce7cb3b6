"""Gets the chunks of a bundle that a store lacks. Each one that has arrived stays, so a broken fetch resumes."""

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import batched
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import (
    CHUNKS_PER_REQUEST_MAX,
    Bundle,
    batch_chunk_digests,
    iter_chunk_sizes,
)
from deployments.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.models import Allocation
from deployments.rules.progress import Progress, build_blocked_progress
from node.workers.stopping import sleep_unless_stopping
from workers.uploads.reuse import iter_local_candidates
from workers.uploads.sources import ChunkSource
from workers.uploads.store import BundleStore

MIB: Final = 1 << 20
PAUSE_S: Final = 1.0
# A shorter interruption is not worth a message.
REPORT_WAIT_AFTER_S: Final = 3.0
# Asking again does not help: no right, no such files, damaged files, or the owner's limit here.
FINAL_STATUSES: Final = (403, 404, 409, 413)
# The usual length of a line of the list, and what each further chunk of its file adds.
LINE_BYTES, DIGEST_TEXT_BYTES = 256, 67


@dataclass(slots=True)
class BundleFetcher:
    """One fetch of a bundle. `report` gets its progress, and `stopped` says whether to give up.

    `approve` gets the most bytes that are about to be fetched, first for the list and then for the files. It may raise.
    """

    store: BundleStore
    digest: str
    source: ChunkSource
    report: Callable[[str | Progress], None]
    stopped: Callable[[], bool]
    approve: Callable[[Bundle, int], None] = lambda bundle, missing_bytes: None
    _total_bytes: int = 0
    _present_bytes: int = 0
    _reported_mib: int = -1
    _is_blocked: bool = False
    # A source may send more than the bundle's document in its first response.
    _first_chunks: list[bytes] = field(default_factory=list)
    _first_bytes: int = 0

    def fetch_missing(self, allocation: Allocation | None) -> None:
        """Get the bundle, then its list, then the files. Raise Refusal if that is impossible."""
        self._fetch_chunks({self.digest: BUNDLE_CHUNK_BYTES})
        bundle = self.store.read_bundle(self.digest)
        missing = self._find_missing(bundle.list)
        self.approve(bundle, len(missing) * BUNDLE_CHUNK_BYTES)
        self._fetch_chunks(dict.fromkeys(missing, _estimate_list_chunk_size(bundle)))
        sizes = dict(iter_chunk_sizes(self.store.read_entries(self.digest)))
        if missing := self._find_missing(sizes):
            candidates = iter_local_candidates(self.store, self.digest, missing, allocation)
            self.store.add_missing(self._iter_until_stopped(candidates), missing)
        sizes = {chunk: size for chunk, size in sizes.items() if chunk in missing}
        self.approve(bundle, sum(sizes.values()))
        self._total_bytes, self._present_bytes = bundle.size, bundle.size - sum(sizes.values())
        self._report_progress()
        self._fetch_chunks(sizes)

    def _find_missing(self, chunks: Iterable[str]) -> set[str]:
        """Return those that have to be fetched. Any that came unasked are stored, now that they are known to belong."""
        missing = set(self.store.list_missing_chunks(chunks))
        self.store.add_missing(self._first_chunks, missing)
        return missing

    def _fetch_chunks(self, sizes: dict[str, int]) -> None:
        for batch in batched(sizes.items(), CHUNKS_PER_REQUEST_MAX, strict=False):
            self._fetch_batch(dict(batch))

    def _fetch_batch(self, sizes: dict[str, int]) -> None:
        """Get these chunks. A source that does not answer is asked again for a while."""
        advanced_at = time.monotonic()
        missing = self.store.list_missing_chunks(sizes)
        while requested := missing:
            self._require_not_stopped()
            groups = list(batch_chunk_digests((chunk, sizes[chunk]) for chunk in requested))
            refused: Refusal | None = None
            try:
                self.store.add_missing(self._receive_chunks(groups), set(requested))
            except Refusal as refusal:
                refused = refusal
            missing = self.store.list_missing_chunks(requested)
            if len(missing) < len(requested):
                advanced_at = time.monotonic()
                continue
            waited_s = time.monotonic() - advanced_at
            if waited_s > NUMBERS.files_lost_s or (refused is not None and refused.status in FINAL_STATUSES):
                raise refused or Refusal("files_missing", f"{self.source.name} does not have all of them")
            if refused is not None and waited_s >= REPORT_WAIT_AFTER_S:
                self._is_blocked, self._reported_mib = True, -1
                self.report(build_blocked_progress(f"cannot fetch its files: {refused.detail_with_hint}"))
            sleep_unless_stopping(PAUSE_S)

    def _receive_chunks(self, groups: list[list[str]]) -> Iterator[bytes]:
        for data in self._iter_until_stopped(self.source.fetch(self.digest, groups)):
            if self._is_blocked:
                self._is_blocked = False
                self.report("fetching files")
            if self._first_bytes + len(data) <= BUNDLE_CHUNK_BYTES and data:
                self._first_chunks.append(data)
                self._first_bytes += len(data)
            yield data
            self._present_bytes += len(data)
            self._report_progress()

    def _report_progress(self) -> None:
        present_mib = min(self._present_bytes, self._total_bytes) // MIB
        if self._total_bytes and present_mib != self._reported_mib:
            self._reported_mib = present_mib
            self.report(f"fetching files: {present_mib} of {self._total_bytes // MIB or 1} MiB")

    def _iter_until_stopped(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for data in chunks:
            self._require_not_stopped()
            yield data

    def _require_not_stopped(self) -> None:
        if self.stopped():
            raise Refusal("stopped", "it was stopped before they had arrived")


def _estimate_list_chunk_size(bundle: Bundle) -> int:
    """Return a size by which to group the list's chunks. The lower bound limits what a false document can cause."""
    list_bytes = bundle.entries * LINE_BYTES + bundle.size // BUNDLE_CHUNK_BYTES * DIGEST_TEXT_BYTES
    return min(max(list_bytes // max(len(bundle.list), 1), BUNDLE_CHUNK_BYTES // 32), BUNDLE_CHUNK_BYTES)
