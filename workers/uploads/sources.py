"""Where a node gets the chunks that it lacks: from the site that orchestrates the deployment, or from its host node."""

import base64
import logging
from collections.abc import Iterator, Mapping, Sequence
from itertools import batched
from typing import Protocol

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.lending.transfer_rate import GuestRateLimit
from deployments.models import Allocation, Job
from deployments.rules.paths import build_ensemble_path
from node.hosts.selectors import get_leader_node
from node.models import Peer
from node.peers.rules.delivery import Unreachable
from node.peers.services.sending import Destination, PeerRequest, ask_many, build_peer_destination
from node.selectors import get_own_site_name
from workers.streams.node import read_node_stream
from workers.streams.site_download import read_download, request_download_ticket
from workers.streams.stream_requests import Chunks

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
