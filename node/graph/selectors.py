"""The sites and nodes that this site knows, as a graph."""

from collections.abc import Iterable, Mapping

from node.graph.rules import HERE, NODE, SITE, Edge, Graph, Vertex
from node.models import Node


def build_sites_graph(
    round_trips: Mapping[str, float | None], names: Mapping[str, str] | None = None
) -> Graph:
    """Return this site and others, by DID, with the measured round trips between them."""
    graph = Graph()
    names = names or {}
    graph.add(
        [Vertex(HERE, SITE, "this site"), *(Vertex(did, SITE, names.get(did, did)) for did in round_trips)],
        [Edge(HERE, did, rtt_ms) for did, rtt_ms in round_trips.items() if rtt_ms is not None],
    )
    return graph


def build_node_vertices(nodes: Iterable[Node]) -> list[Vertex]:
    """Return nodes of this and other sites, each on its site."""
    return [
        Vertex(str(node.pk), NODE, node.name, "lost" if node.lost_at else "", node.site) for node in nodes
    ]
