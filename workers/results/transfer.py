"""Fetches one version of a job's results from its node or site. Only the chunks that this node lacks travel."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import Bundle, compute_chunk_digest
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, FOLDER, LINK, InvalidBundleError
from deployments.models import Allocation, Part
from deployments.remote.services.routing import build_instance_reference
from deployments.results.release import require_results_destination
from deployments.results.rules.descriptions import ORIGINALS_FILE, PATHS_FILE
from deployments.rules.paths import build_allocation_path
from workers.results.snapshots import SiteSnapshots
from workers.results.store import ResultsStore
from workers.uploads.fetcher import BundleFetcher
from workers.uploads.sources import fetch_chunks_from_site

# The list of a version's entries may have 512 MiB, which is 500 bytes for each of the most files.
LIST_CHUNKS_MAX: Final = 1_024


class ResultsTransfer:
    """One fetch. It is its own `ChunkSource`, so that it can limit what a site sends.

    `require_space` gets the bytes that are about to come, and `require_wanted` is called for each chunk.
    Both may raise. `received` are chunks that have come unasked, which are used only if the version needs them.
    """

    def __init__(
        self,
        job: Allocation,
        digest: str,
        *,
        require_space: Callable[[int], None],
        require_wanted: Callable[[], None] = lambda: None,
        received: Iterable[bytes] = (),
    ) -> None:
        self.name = job.node.name
        # The time for which it has waited for data that came: a machine that is off does not use the line.
        self.busy_s = 0.0
        self._job, self._digest, self._store = job, digest, ResultsStore.for_job(job)
        self._require_space, self._require_wanted = require_space, require_wanted
        self._received = {compute_chunk_digest(data): data for data in received}
        # The first chunk is the bundle's document.
        self._approved_bytes = BUNDLE_CHUNK_BYTES

    def run(self, positions: int, stopped: Callable[[], bool] = lambda: False) -> tuple[list[str], int]:
        """Bring the version here. Return its paths of `results`, and the size of its files. Raise Refusal."""
        with self._store.protect_chunks():
            BundleFetcher(
                self._store, self._digest, self, lambda text: None, stopped, self._approve
            ).fetch_missing(None)
            # The site's storage may be away, and gets the version later.
            self._store.commit_bundle(self._digest, uploads=False)
        paths_and_size = self._validate_layout(positions)
        self._store.make_durable(self._digest)
        return paths_and_size

    def _approve(self, bundle: Bundle, missing_bytes: int) -> None:
        """Raise Refusal unless this site takes the bundle, and has space for its next `missing_bytes`."""
        if bundle.type != FOLDER or len(bundle.list) > LIST_CHUNKS_MAX:
            raise InvalidBundleError(f"the results of {self.name} are no folder, or list too many files")
        if missing_bytes:
            self._require_space(missing_bytes)
        self._approved_bytes += missing_bytes

    def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        """Yield chunks of the version. A site could announce small chunks and send large ones, so count them."""
        self._require_wanted()
        waiting_since = time.monotonic()
        for data in self._open_chunks(digest, groups):
            self.busy_s += time.monotonic() - waiting_since
            waiting_since = time.monotonic()
            self._require_wanted()
            self._approved_bytes -= len(data)
            if self._approved_bytes < 0:
                raise InvalidBundleError(f"{self.name} sends more than it has announced", status=409)
            yield data

    def _open_chunks(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        job = self._job
        # The fetcher asks again for the others.
        if at_hand := [chunk for group in groups for chunk in group if chunk in self._received]:
            return map(self._received.pop, at_hand)
        if not job.node.site:
            return SiteSnapshots().read_chunks(job, digest, (chunk for group in groups for chunk in group))
        part = Part.objects.filter(deployment=job.deployment_id, site=job.node.site).first()
        if part is None:
            raise Refusal("not_found", f"the site of {self.name} is no longer known", status=404)
        request = build_instance_reference(job, part).wire() | {"Attempt": job.attempt, "Bundle": digest}
        behavior = build_allocation_path(job.deployment_id, "results/chunks")
        return fetch_chunks_from_site(require_results_destination(job), behavior, request, groups)

    def _validate_layout(self, positions: int) -> tuple[list[str], int]:
        """Return the paths and the size. Raise InvalidBundleError unless the bundle is a version of so many paths."""
        tops, size = {b"%d" % position for position in range(positions)}, 0
        invalid = InvalidBundleError(f"{self.name} has sent other paths than those of the job")
        for entry in self._store.read_entries(self._digest):
            if entry.path.partition(b"/")[0] in tops:
                size += entry.size
                is_valid = entry.type != LINK or entry.path not in tops
            else:
                is_valid = not entry.links and entry.path in (
                    b".",
                    PATHS_FILE.encode(),
                    ORIGINALS_FILE.encode(),
                )
            if not is_valid:
                raise invalid
        paths = self._store.read_paths(self._digest)
        if paths is None or len(paths) != positions:
            raise invalid
        return paths, size
