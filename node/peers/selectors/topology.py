"""The network as a drawing: this site in the middle, its peers around it, and the measured links."""

from __future__ import annotations

from collections import Counter
from typing import Any

from django.urls import reverse

from capabilities.models import Identity
from node.graph.rules import HERE, Graph
from node.graph.selectors import sites_graph
from node.models import Peer
from node.pages.rules.states import state_of
from node.peers.selectors.sightings import Sight, look
from node.selectors import peers_visible_to, site_node


def document(identity: Identity) -> dict[str, Any]:
    """Return the content of the drawing. A site without a measured `rtt_ms` gets no link to this one."""
    seen = look()
    peers = list(peers_visible_to(identity).defer("record").order_by("pk"))
    sights = {peer.did: seen.of(peer) for peer in peers}
    graph = sites_graph({did: sight.rtt_ms for did, sight in sights.items()})
    return {"here": str(site_node()), "sites": [site(peer, sights[peer.did], graph) for peer in peers]}


def site(peer: Peer, sight: Sight, graph: Graph) -> dict[str, Any]:
    """Return one site of the drawing."""
    rtt_ms = graph.between(HERE, peer.did).rtt_ms
    return {
        "id": str(peer.pk),
        "name": str(peer),
        "did": peer.did,
        "state": sight.state,
        "colour": "red" if sight.banned_until else state_of(sight.state).colour,
        "banned": sight.banned_until is not None,
        "rtt_ms": None if rtt_ms is None else round(rtt_ms, 1),
        "way": sight.way,
        "relay": sight.relay,
        "connected": sight.connected_since is not None,
        "url": reverse("peer", args=[peer.pk]),
    }


def states(drawn: dict[str, Any]) -> list[tuple[str, int]]:
    """Return how many sites of a drawing are in each state, the most frequent first."""
    return Counter(str(one["state"]) for one in drawn["sites"]).most_common()
