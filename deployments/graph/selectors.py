"""Ensemble nodes as vertices on the nodes that run them, and what was measured between these."""

from collections.abc import Iterable, Mapping, Sequence

from deployments.graph.rules import derive_ensemble_node_state
from deployments.models import Allocation, Deployment
from deployments.rules.links import LinkMeasure, read_bandwidth_kbps
from node.graph.rules import ENSEMBLE_NODE, Edge, Graph, Vertex
from node.graph.selectors import build_node_vertices, build_sites_graph
from node.models import Node, Peer


def build_providers_graph(
    nodes: Iterable[Node],
    round_trips: Mapping[str, float | None],
    links: Iterable[LinkMeasure] = (),
) -> Graph:
    """Return nodes with the measurements between them.

    These are the ones of bidding rounds (`links`), or else this site's own round trips to other sites.
    """
    graph = build_sites_graph(round_trips)
    graph.add(build_node_vertices(nodes))
    for link in links:
        source, target, rtt_ms = str(link["source"]), str(link["target"]), link.get("rtt_ms")
        back = graph.edges.get((target, source))
        bw_kbps = read_bandwidth_kbps(link)
        if bw_kbps is None and back is not None:
            bw_kbps = back.bw_kbps
        error = "" if rtt_ms is not None else str(link.get("error") or "not measured")
        graph.add(edges=[Edge(source, target, None if rtt_ms is None else float(rtt_ms), bw_kbps, error)])
    return graph


def format_vertex_id(deployment: Deployment, name: str) -> str:
    """Return the id of an ensemble node among the vertices."""
    return f"{deployment.pk}/{name}"


def get_edge_vertices(deployment: Deployment, edge: Mapping[str, str]) -> tuple[str, str]:
    """Return the vertices that an edge of the ensemble connects."""
    return format_vertex_id(deployment, edge["S"]), format_vertex_id(deployment, edge["T"])


def build_ensemble_graph(
    deployment: Deployment,
    placed: Mapping[str, Node],
    rows: Mapping[str, Sequence[Allocation]],
    round_trips: Mapping[str, float | None],
) -> Graph:
    """Return an ensemble's nodes, each on the node in `placed`, and its edges with their newest measurements.

    `rows` has the allocations of each ensemble node.
    """
    body = deployment.ensemble["V1"]
    edges = body.get("edges") or ()
    links = (
        [link for round_links in _load_link_measurements(deployment) for link in round_links] if edges else []
    )
    graph = build_providers_graph(placed.values(), round_trips, links)
    graph.add(
        Vertex(
            format_vertex_id(deployment, name),
            ENSEMBLE_NODE,
            name,
            derive_ensemble_node_state(rows.get(name, ())),
            str(placed[name].pk) if name in placed else None,
        )
        for name in body.get("nodes") or ()
    )
    for edge in edges:
        ends = get_edge_vertices(deployment, edge)
        measured = graph.resolve_edge(*ends)
        limits = edge.get("rtt", 0), edge.get("bw", 0)
        graph.edges[ends] = Edge(*ends, measured.rtt_ms, measured.bw_kbps, measured.error, *limits)
    return graph


def _load_link_measurements(deployment: Deployment) -> Iterable[Sequence[LinkMeasure]]:
    return deployment.bid_requests.order_by("round", "pk").values_list("links", flat=True)


def load_round_trips(sites: Iterable[str]) -> dict[str, float | None]:
    """Return this site's newest round trip to each of these sites: every message measures it."""
    return dict(Peer.objects.filter(did__in=set(sites) - {""}).values_list("did", "rtt_ms"))
