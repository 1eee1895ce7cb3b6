"""Fetches the chunks that a store lacks from the orchestrating site or the host node. A broken fetch resumes."""

import base64
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import batched
from typing import Final, Protocol

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import (
    CHUNKS_PER_REQUEST_MAX,
    Bundle,
    batch_chunk_digests,
    iter_chunk_sizes,
)
from deployments.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.lending.transfer_rate import GuestRateLimit
from deployments.models import Allocation, Job
from deployments.rules.paths import build_ensemble_path
from deployments.rules.progress import Progress, build_blocked_progress
from node.hosts.selectors import get_leader_node
from node.models import Peer
from node.peers.rules.delivery import Unreachable
from node.peers.services.sending import Destination, PeerRequest, ask_many, build_peer_destination
from node.selectors import get_own_site_name
from node.workers.stopping import sleep_unless_stopping
from workers.streams.node import Chunks, read_node_stream
from workers.streams.site_download import read_download, request_download_ticket
from workers.uploads.reuse import iter_local_candidates
from workers.uploads.store import BundleStore

MIB: Final = 1 << 20
PAUSE_S: Final = 1.0
# A shorter interruption is not worth a message.
REPORT_WAIT_AFTER_S: Final = 3.0
# Asking again does not help: no right, no such files, damaged files, or the owner's limit here.
FINAL_STATUSES: Final = (403, 404, 409, 413)
# The usual length of a line of the list, and what each further chunk of its file adds.
LINE_BYTES, DIGEST_TEXT_BYTES = 256, 67

logger = logging.getLogger(__name__)
# The fetcher tries again by itself, and says meanwhile why it waits.
SEND_ROUNDS = 2


class ChunkSource(Protocol):
    """Gives chunks of a bundle."""

    name: str

    def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        """Yield the chunks in `groups`, in any order and perhaps not all. Raise Refusal if no more come.

        Each group fits into a message, and all have at most CHUNKS_PER_REQUEST_MAX chunks together.
        """


class OrchestratorSource:
    """Asks the site that orchestrates the deployment."""

    def __init__(self, allocation: Allocation) -> None:
        self._site, self._deployment_id = allocation.deployment.site, allocation.deployment_id
        self.name = f"the site {self._site[:24]}"
        self._behavior = f"{build_ensemble_path(allocation.deployment_id)}/files"
        self._rate_limit = GuestRateLimit(allocation.node_id, allocation.owner)

    def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        """Yield the chunks that the site sends; raise its refusal if it sends none."""
        peer = Peer.objects.filter(did=self._site).first()
        epoch = Job.objects.filter(pk=self._deployment_id).values_list("epoch", flat=True).first()
        if peer is None or epoch is None:
            raise Refusal("not_found", f"{self.name} is no longer known")
        request = {"Epoch": epoch, "Bundle": digest}
        try:
            yield from self._rate_limit.throttle(
                fetch_chunks_from_site(build_peer_destination(peer), self._behavior, request, groups)
            )
        except Unreachable as error:
            # The guest reads the refusal, and the details of the failure describe this site's network.
            logger.info("fetching files from %s: %s", peer, error.detail)
            raise Refusal(
                error.code,
                f"{get_own_site_name()} cannot reach {peer}",
                status=error.status,
                hint=f"Run {DMS} doctor on {peer}",
            ) from None


class HostSource:
    """Asks the host node of this site. It has the files, or gets them from the other site."""

    name = "the site's host node"

    def __init__(self, allocation: Allocation) -> None:
        self._allocation = allocation.pk

    def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        """Yield the chunks that the host node sends. They wait in Redis, so each request is small."""
        for batch in batched(groups, NUMBERS.files_asks_at_once, strict=False):
            chunks = tuple(chunk for group in batch for chunk in group)
            yield from read_node_stream(get_leader_node(), Chunks(self._allocation, digest, chunks))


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


def fetch_chunks_from_site(
    to: Destination, behavior: str, request: Mapping[str, object], groups: Sequence[Sequence[str]]
) -> Iterator[bytes]:
    """Yield the chunks that a behavior of another site gives: in a stream, or with several messages at a time."""
    messages = (
        data
        for batch in batched(groups, NUMBERS.files_asks_at_once, strict=False)
        for data in _fetch_in_messages(to, behavior, request, batch)
    )
    # One group fits into the message that would bring the ticket.
    if len(groups) == 1:
        return messages
    response = request_download_ticket(to, behavior, {**request, "Parts": []})
    return read_download(response, [chunk for group in groups for chunk in group], fallback=messages)


def _fetch_in_messages(
    to: Destination, behavior: str, request: Mapping[str, object], groups: Sequence[Sequence[str]]
) -> Iterator[bytes]:
    requests = [
        PeerRequest(to, behavior, {**request, "Parts": list(group)}, rounds=SEND_ROUNDS) for group in groups
    ]
    refused: Refusal | None = None
    received = False
    for _, response in ask_many(requests, timeout_s=NUMBERS.files_answer_s):
        if isinstance(response, Refusal):
            refused = response
            continue
        payload = response.payload if isinstance(response.payload, dict) else {}
        for chunk in payload.get("Parts") or ():
            received = True
            yield base64.b64decode(chunk)
    if refused is not None and not received:
        raise refused
