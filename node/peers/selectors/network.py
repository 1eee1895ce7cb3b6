"""The network as its pages show it: a summary of peers and transports, and a drawing of the measured links."""

from collections import Counter
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from django.urls import reverse

from capabilities.models import Identity
from node.actors import invocation
from node.graph.rules import HERE, Graph
from node.graph.selectors import build_sites_graph
from node.models import Peer
from node.pages.rules.states import derive_site_state, get_state_display
from node.peers.selectors.live_status import (
    PeerNetworkSnapshot,
    PeerStatus,
    convert_did_to_peer_id,
    take_network_snapshot,
)
from node.peers.services import host
from node.selectors import SEES_PEERS, get_site_node, peers_visible_to

# Why the libp2p host does not accept a message, as `node.p2p.admission` and the loop count it, in plain words.
REFUSED = {
    "signature": "wrongly signed",
    "format": "malformed",
    "size": "too long",
    "topic": "on a wrong topic",
    "capability": "its author shows no capability for it",
    "rate": "beyond its sender's rate",
    "crowd": "too many from all senders together",
    "expired": "expired",
    "expiry": "with an impossible expiry time",
    "overtaken": "dropped, because too many waited here",
    "unanswered": "accepted but not answered, because there were too many broadcasts",
}
# The order of the states on the page.
ORDER = ("reachable", "unreachable", "unknown", "agreement_ended", "blocked")


@dataclass(frozen=True, slots=True)
class Ban:
    """A banned peer, with the end of the ban, its reason and the score; `peer`: the site, if it is known here."""

    peer: Peer | None
    peer_id: str
    until: datetime
    reason: str
    score: float


@dataclass(frozen=True, slots=True)
class NetworkSummary:
    """The content of the card; each pair is a name and a count."""

    seen: PeerNetworkSnapshot
    known: int
    states: list[tuple[str, int]]
    unknown: int  # connected libp2p hosts without an agreement with this site
    connected: int
    ways: list[tuple[str, int]]
    bans: list[Ban]
    refused: list[tuple[str, int]]
    taken: int


def summarize_network(identity: Identity) -> NetworkSummary | None:
    """Return the state of the network; None for people who may not see which sites are known."""
    if not invocation.can_invoke(identity, SEES_PEERS):
        return None
    peers = list(
        peers_visible_to(identity).only(
            "did",
            "name",
            "addresses",
            "used_address",
            "endpoint_key",
            "blocked_at",
            "last_seen_at",
            "last_error_at",
            "agreement_ended_at",
        )
    )
    snapshot = take_network_snapshot()
    by_id = {convert_did_to_peer_id(peer.did): peer for peer in peers}
    states = Counter(
        derive_site_state(peer.state, offline=False, agreement_ended=bool(peer.agreement_ended_at))
        for peer in peers
    )
    transports = Counter(peer.way or "no address" for peer in peers)
    counts = host.fetch_gossip_counts()
    refused: Counter[str] = Counter()
    for _, what, count in counts:
        if what in REFUSED:
            refused[REFUSED[what]] += count
    return NetworkSummary(
        seen=snapshot,
        known=len(peers),
        states=[(state, states[state]) for state in ORDER if states[state]],
        unknown=sum(peer_id not in by_id for peer_id in snapshot.live),
        connected=len(snapshot.live),
        ways=sorted(transports.items()),
        bans=list_peer_bans(snapshot, by_id),
        refused=refused.most_common(),
        taken=sum(count for _, what, count in counts if what == "accept"),
    )


def list_peer_bans(snapshot: PeerNetworkSnapshot, by_id: dict[str, Peer]) -> list[Ban]:
    """Return the banned peers, the longest ban first."""
    bans = [
        Ban(
            by_id.get(peer_id),
            peer_id,
            snapshot.at + timedelta(seconds=left_s),
            str(score.get("BanReason", "")),
            float(score.get("Score", 0.0)),
        )
        for peer_id, score in snapshot.scores.items()
        if (left_s := float(score.get("BannedFor", 0)))
    ]
    return sorted(bans, key=lambda ban: ban.until, reverse=True)


def build_topology(identity: Identity) -> dict[str, Any]:
    """Return the content of the drawing. A site without a measured `rtt_ms` gets no link to this one."""
    snapshot = take_network_snapshot()
    peers = list(peers_visible_to(identity).defer("record").order_by("pk"))
    statuses = {peer.did: snapshot.build_peer_status(peer) for peer in peers}
    graph = build_sites_graph({did: status.rtt_ms for did, status in statuses.items()})
    return {
        "here": str(get_site_node()),
        "sites": [build_topology_site(peer, statuses[peer.did], graph) for peer in peers],
    }


def build_topology_site(peer: Peer, status: PeerStatus, graph: Graph) -> dict[str, Any]:
    """Return one site of the drawing."""
    rtt_ms = graph.resolve_edge(HERE, peer.did).rtt_ms
    return {
        "id": str(peer.pk),
        "name": str(peer),
        "did": peer.did,
        "state": status.state,
        "colour": "red" if status.banned_until else get_state_display(status.state).colour,
        "banned": status.banned_until is not None,
        "rtt_ms": None if rtt_ms is None else round(rtt_ms, 1),
        "way": status.way,
        "path": status.path,
        "connected": status.connected_since is not None,
        "url": reverse("peer", args=[peer.pk]),
    }


def count_topology_states(topology: dict[str, Any]) -> list[tuple[str, int]]:
    """Return how many sites of a drawing are in each state, the most frequent first."""
    return Counter(str(entry["state"]) for entry in topology["sites"]).most_common()
