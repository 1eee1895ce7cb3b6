"""One graph of sites, nodes and ensemble nodes answers how far two of them are apart."""

import math
from typing import Any

import pytest

from deployments.engine.advance import deployment_advance
from deployments.graph.selectors import build_providers_graph
from deployments.models import Allocation, BidRequest
from node.actors.invocation import invoke
from node.graph.rules import Edge, Graph, Vertex
from node.models import Peer
from tests.support.deployments import factories
from tests.support.deployments.behaviors import BehaviorSite, site

__all__ = ["site"]
SITE = "did:key:z6MkFarAway"


def test_edge_uses_the_measurement_closest_to_its_two_vertices() -> None:
    graph = Graph()
    graph.add([Vertex("", "site", "here"), Vertex(SITE, "site", "there")], [Edge("", SITE, 30)])
    graph.add(Vertex(name, "node", name, on=on) for name, on in (("n1", ""), ("n2", SITE), ("n3", SITE)))
    graph.add(
        Vertex(name, "ensemble node", name, on=on) for name, on in (("a", "n1"), ("b", "n2"), ("c", "n2"))
    )
    assert graph.resolve_edge("a", "b").rtt_ms == 30
    graph.add(edges=[Edge("n2", "n1", 7, 100)])
    assert (graph.resolve_edge("a", "b").rtt_ms, graph.resolve_edge("n1", "n3").rtt_ms) == (7, 30)
    assert (graph.resolve_edge("b", "c").rtt_ms, graph.resolve_edge("b", "c").bw_kbps) == (0.0, math.inf)
    assert graph.resolve_edge("n2", "n3").rtt_ms is None
    assert graph.resolve_edge("a", "nobody").rtt_ms is None


def test_reverse_measurement_keeps_the_forward_bandwidth() -> None:
    links = [
        {"source": "a", "target": "b", "rtt_ms": 5, "bw_kbps": 900},
        {"source": "b", "target": "a", "rtt_ms": 6},
        {"source": "a", "target": "c", "rtt_ms": None, "error": "refused"},
    ]
    edges = build_providers_graph([], {}, links).edges
    assert {pair: (edge.rtt_ms, edge.bw_kbps, edge.error) for pair, edge in edges.items()} == {
        ("b", "a"): (6, 900, ""),
        ("a", "c"): (None, None, "refused"),
    }


@pytest.mark.django_db
def test_graph_behavior_shows_where_each_ensemble_node_runs(site: BehaviorSite) -> None:
    tree = factories.make_ensemble(
        {"one": factories.make_allocation("service"), "two": factories.make_allocation("service")}
    )
    tree["nodes"] = {"a": {"allocations": ["one"]}, "b": {"allocations": ["two"]}}
    tree["edges"] = [{"edges": ["a", "b"], "rtt": 50}]
    pk = factories.submit_ensemble(site.node, site.alice, tree).pk
    BidRequest.objects.update(decided=True)
    deployment_advance(pk)
    Peer.objects.create(did=SITE, name="there", rtt_ms=12)

    def graph(who: Any) -> tuple[dict[str, Any], list[dict[str, Any]]]:
        found = invoke(identity=who, path="/dms/node/graph", payload={}, source="rest", node=site.node).wire()
        return {one["id"]: one for one in found["Vertices"]}, found["Edges"]

    vertices, edges = graph(site.admin)
    here, node = site.node.identity.did, str(site.node.pk)
    assert vertices[node]["on"] == here
    assert {vertices[f"{pk}/{name}"]["on"] for name in "ab"} == {node}
    assert vertices[f"{pk}/a"]["state"] == Allocation.objects.get(name="one").status
    assert {(edge["source"], edge["target"]): edge["rtt_ms"] for edge in edges} == {
        (here, SITE): 12,
        (f"{pk}/a", f"{pk}/b"): 0.0,
    }
    assert edges[-1]["needed_ms"] == 50
    vertices, _ = graph(site.bob)
    assert not {SITE, f"{pk}/a"} & set(vertices)
