"""The network as a drawing: this site in the middle, its peers around it, and the measured links."""

from collections import Counter
from typing import Any

from django.urls import reverse

from capabilities.models import Identity
from node.graph.rules import HERE, Graph
from node.graph.selectors import build_sites_graph
from node.models import Peer
from node.pages.rules.states import get_state_display
from node.peers.selectors.live_status import PeerStatus, take_network_snapshot
from node.selectors import get_site_node, peers_visible_to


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
