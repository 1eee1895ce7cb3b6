"""Live facts about peers that their rows do not hold: connections, round trips, scores.

They are read once for a page, however many sites it shows. Without a libp2p host they are empty, and the page shows
what the rows say.
"""

import functools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

from django.utils import timezone

from capabilities.key.rules.did import decode_did_key
from capabilities.key.rules.keys import InvalidKeyError
from node.models import Peer
from node.peers.rules.endpoint import ConnectionStatus
from node.peers.rules.host_view import ConnectedPeer, Deed, HostState, ScoreRow
from node.peers.services import host
from node.peers.services.endpoint import read_endpoint_status

STATE_REASONS = {
    "reachable": "it answered at the last try",
    "unknown": "this site has not contacted it yet",
}


@functools.lru_cache(20_000)
def convert_did_to_peer_id(did: str) -> str:
    """Return the peer id that follows from a DID; empty where none does."""
    try:
        return decode_did_key(did).peer_id()
    except InvalidKeyError, ValueError:
        return ""


class PeerConnection(NamedTuple):
    """How a site is reached now. `path` is direct or relayed, and empty while the site is not reached."""

    path: str
    rtt_ms: float | None


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """One site as a page shows it.

    `since`: when it was blocked, or ended the agreement; `score`: None where the host remembers nothing.
    """

    state: str
    reason: str
    since: datetime | None
    shown_state: str
    way: str
    path: str
    connected_since: datetime | None
    topics: list[str]
    rtt_ms: float | None
    score: float | None = None
    standing: str = ""
    meaning: str = ""
    reasons: list[Deed] = field(default_factory=list)
    banned_until: datetime | None = None
    ban_reason: str = ""

    @property
    def short_topics(self) -> str:
        """The topics without their common beginning."""
        return ", ".join(topic.removeprefix("/nunet/") for topic in self.topics)


@dataclass(frozen=True, slots=True)
class PeerNetworkSnapshot:
    """Everything that the libp2p host sees, by peer id, and the connections of the iroh endpoint, at the time `at`."""

    at: datetime
    network: HostState
    live: Mapping[str, ConnectedPeer]
    scores: Mapping[str, ScoreRow]
    endpoint_connections: Mapping[str, ConnectionStatus] = field(default_factory=dict)

    def build_peer_status(self, peer: Peer) -> PeerStatus:
        """Return what a page shows of a site."""
        peer_id = convert_did_to_peer_id(peer.did)
        live = self.live.get(peer_id)
        score = self.scores.get(peer_id)
        ban_s = float(score.get("BannedFor", 0)) if score else 0.0
        connection = find_peer_connection(peer, live, self.endpoint_connections)
        return PeerStatus(
            state=peer.state,
            reason=describe_stored_state(peer),
            since=peer.blocked_at or peer.agreement_ended_at,
            shown_state=peer.shown_state,
            way=peer.way,
            path=connection.path,
            connected_since=self.at - timedelta(seconds=live["connected_s"]) if live else None,
            topics=list(live["topics"]) if live else [],
            rtt_ms=connection.rtt_ms,
            score=score["Score"] if score else None,
            standing=score["Standing"] if score else "",
            meaning=score["Meaning"] if score else "",
            reasons=list(score["Reasons"]) if score else [],
            banned_until=self.at + timedelta(seconds=ban_s) if ban_s > 0 else None,
            ban_reason=str(score.get("BanReason", "")) if score else "",
        )


def find_peer_connection(
    peer: Peer, live: ConnectedPeer | None, endpoint_connections: Mapping[str, ConnectionStatus]
) -> PeerConnection:
    """Return the path of messages to a site, with the round trip of its connection, or else of the last message."""
    if peer.way == "iroh":
        connection = endpoint_connections.get(peer.endpoint_key)
        if connection is None or peer.state in ("unreachable", "blocked"):
            return PeerConnection("", peer.rtt_ms)
        return PeerConnection(connection.path, connection.rtt_ms)
    pinged_ms = live.get("rtt_ms") if live else None
    rtt_ms = peer.rtt_ms if pinged_ms is None else pinged_ms
    if peer.way == "libp2p" and live:
        return PeerConnection("direct", rtt_ms)
    is_direct = peer.way == "https" and peer.state == "reachable"
    return PeerConnection("direct" if is_direct else "", rtt_ms)


def map_peer_connections(peers: Sequence[Peer]) -> dict[str, PeerConnection]:
    """Return how these sites are reached, by DID. Only the transports that they use are asked."""
    transports = {peer.way for peer in peers}
    live = host.fetch_connected_peers() if "libp2p" in transports else {}
    connections = read_endpoint_status().connections if "iroh" in transports else {}
    return {
        peer.did: find_peer_connection(peer, live.get(convert_did_to_peer_id(peer.did)), connections)
        for peer in peers
    }


def describe_stored_state(peer: Peer) -> str:
    """Return the reason for the state that a site's row says."""
    if peer.blocked_at:
        return peer.blocked_reason
    if peer.agreement_ended_at:
        return "it has ended the agreement, and refuses this site until one invites the other again"
    return peer.last_error if peer.state == "unreachable" else STATE_REASONS[peer.state]


def take_network_snapshot() -> PeerNetworkSnapshot:
    """Return what the libp2p host and the iroh endpoint see now."""
    up = host.is_p2p_host_up()  # one query where no host runs, instead of one for each question
    return PeerNetworkSnapshot(
        at=timezone.now(),
        network=host.read_p2p_host_state(),
        live=host.fetch_connected_peers() if up else {},
        scores=host.fetch_peer_scores() if up else {},
        endpoint_connections=read_endpoint_status().connections,
    )
