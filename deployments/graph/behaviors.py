"""The behavior that returns the graph: sites, nodes, and the ensemble nodes that run on them."""

from typing import TypedDict

from pydantic import Field

from deployments.graph.selectors import build_ensemble_graph, load_round_trips
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get, visible_to
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from node.graph.rules import HERE, EdgeDocument, Graph
from node.graph.selectors import build_node_vertices, build_sites_graph
from node.models import Node
from node.selectors import peers_visible_to

DEPLOYMENTS_MAX = 100


class GraphRequest(Message):
    """The deployment to add, by id or name; empty: the newest 100 that have not ended, of those the caller sees."""

    ensemble_id: str = Field("", alias="EnsembleID")


class VertexDocument(TypedDict):
    """A site, a node or an ensemble node, and the vertex that it is `on`."""

    id: str
    kind: str
    name: str
    state: str
    on: str | None


class GraphResponse(Message):
    """The vertices and their edges. `on` names the vertex that carries another one."""

    vertices: list[Shaped[VertexDocument]] = Field(
        alias="Vertices", description="id, kind (site, node, ensemble node), name, state, on."
    )
    edges: list[Shaped[EdgeDocument]] = Field(
        alias="Edges",
        description="source, target, rtt_ms, bw_kbps, error, and the limits needed_ms and needed_kbps.",
    )


@behavior("/dms/node/graph", request=GraphRequest, response=GraphResponse, share=Level.SEE)
def node_graph(call: Call, request: GraphRequest) -> GraphResponse:
    """Return sites, nodes and ensemble nodes as one graph, with the latency and bandwidth measured between them."""
    peers = list(peers_visible_to(call.invoker).only("did", "name", "rtt_ms"))
    graph = build_sites_graph(
        {peer.did: peer.rtt_ms for peer in peers}, {peer.did: str(peer) for peer in peers}
    )
    graph.add(build_node_vertices(Node.objects.all()))
    if request.ensemble_id:
        deployments = [deployment_get(call.invoker, request.ensemble_id, to=call.path)]
    else:
        running = visible_to(call.invoker).filter(status__in=states.UNFINISHED)
        deployments = list(running.order_by("-created_at", "pk")[:DEPLOYMENTS_MAX])
    for deployment in deployments:
        subgraph = _build_deployment_graph(deployment)
        new_vertices = {key: vertex for key, vertex in subgraph.vertices.items() if key not in graph.vertices}
        graph.add(new_vertices.values(), subgraph.edges.values())
    here = call.node.identity.did
    return GraphResponse(
        vertices=[
            {"id": vertex.id or here, "kind": vertex.kind, "name": vertex.name, "state": vertex.state}
            | {"on": here if vertex.on == HERE else vertex.on}
            for vertex in graph.vertices.values()
        ],
        edges=[
            edge.document() | {"source": edge.source or here, "target": edge.target or here}
            for edge in graph.edges.values()
        ],
    )


def _build_deployment_graph(deployment: Deployment) -> Graph:
    rows: dict[str, list[Allocation]] = {}
    for row in deployment.allocations.select_related("node").defer("spec"):
        rows.setdefault(row.ensemble_node, []).append(row)
    placed = {name: allocations[0].node for name, allocations in rows.items()}
    return build_ensemble_graph(
        deployment, placed, rows, load_round_trips(node.site for node in placed.values())
    )
