"""The port through which the loop calls the site, each time in a thread; `workers.p2p.site` implements it."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Protocol


@dataclass(frozen=True, slots=True)
class WantedPeer:
    """A peer to connect to, and its addresses."""

    peer_id: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SiteResponse:
    """The site's response to a message: a signed answer or an unsigned problem; both empty for no response."""

    answer: bytes = b""
    problem: dict[str, object] = field(default_factory=dict)


class SiteCallbacks(Protocol):
    """Calls of the loop to the site. None of them raises."""

    def receive(self, data: bytes, peer_id: str) -> SiteResponse:
        """Handle an envelope that came over a stream."""

    def receive_gossip(self, data: bytes, peer_id: str) -> tuple[str, bytes] | None:
        """Handle a validated envelope that `peer_id` has published on a topic.

        Return the peer id of the receiver and the signed answer, if there is one to send.
        """

    def wanted(self) -> Sequence[WantedPeer]:
        """Return the peers to which the host should connect."""

    def met(self, peer_id: str, addresses: Sequence[str]) -> bool:
        """Greet a peer that has just connected; return whether it has answered."""

    def record_addresses(self, addresses: Sequence[str]) -> None:
        """Store the addresses at which the host listens now."""

    def notify_peers_changed(self) -> None:
        """Tell the site's pages that the state of the peers has changed."""
