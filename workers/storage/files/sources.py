"""Where a node gets the chunks that it lacks: from the site that orchestrates the deployment, or from its host node."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Sequence
from typing import Protocol

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation, Job
from deployments.rules.paths import build_ensemble_path
from node.hosts.selectors import get_leader_node
from node.models import Peer
from node.peers.services.sending import PeerRequest, ask_many
from workers.streams.node import read_node_stream
from workers.streams.stream_requests import Chunks


class ChunkSource(Protocol):
    """Gives chunks of a bundle."""

    name: str

    def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        """Yield the chunks in `groups`, in any order and perhaps not all. Raise Refusal if there are none."""


class OrchestratorSource:
    """Asks the site that orchestrates the deployment, with several messages at a time."""

    def __init__(self, allocation: Allocation) -> None:
        site = allocation.deployment.site
        self.name = f"the site {site[:24]}"
        self._peer = Peer.objects.filter(did=site).first()
        self._behavior = f"{build_ensemble_path(allocation.deployment_id)}/files"
        self._epoch = Job.objects.values_list("epoch", flat=True).get(pk=allocation.deployment_id)

    def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        """Yield the chunks that the site sends; raise its refusal if it sends none."""
        if self._peer is None:
            raise Refusal("not_found", f"{self.name} is no longer known")
        requests = [
            PeerRequest(
                self._peer, self._behavior, {"Epoch": self._epoch, "Bundle": digest, "Parts": list(group)}
            )
            for group in groups
        ]
        refused: Refusal | None = None
        received = False
        for _, response in ask_many(requests, timeout_s=NUMBERS.files_answer_s):
            if isinstance(response, Refusal):
                refused = response
                continue
            for chunk in (response.payload or {}).get("Parts") or ():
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
        """Yield the chunks that the host node sends."""
        chunks = tuple(chunk for group in groups for chunk in group)
        return read_node_stream(get_leader_node(), Chunks(self._allocation, digest, chunks))
