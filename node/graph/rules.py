"""One graph for everything that runs somewhere: ensemble nodes on nodes, nodes on sites, and measured edges.

The topology, the placement and the drawing of an ensemble all ask this graph how far two vertices are apart.
"""

import math
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, field
from typing import Final, TypedDict, cast

SITE: Final = "site"
NODE: Final = "node"
ENSEMBLE_NODE: Final = "ensemble node"
# This site, among the vertices: rows of its own nodes have an empty site.
HERE: Final = ""


@dataclass(frozen=True, slots=True)
class Vertex:
    """A site, a node, or an ensemble node. `on` is the vertex that carries it; empty for a site."""

    id: str
    kind: str
    name: str
    state: str = ""
    on: str | None = None


class EdgeDocument(TypedDict):
    """An `Edge` as JSON. A bandwidth without a limit is null."""

    source: str
    target: str
    rtt_ms: float | None
    bw_kbps: float | None
    error: str
    needed_ms: float
    needed_kbps: float


@dataclass(frozen=True, slots=True)
class Edge:
    """The connection of two vertices, as measured and as limited.

    `rtt_ms` is None if it was not measured, and `error` then says why if that is known. `bw_kbps` is infinite within a
    vertex. `needed_ms` and `needed_kbps` are the limits of an ensemble; 0 means none.
    """

    source: str
    target: str
    rtt_ms: float | None = None
    bw_kbps: float | None = None
    error: str = ""
    needed_ms: float = 0
    needed_kbps: float = 0

    def document(self) -> EdgeDocument:
        """Return it as JSON, which has no infinite numbers."""
        document = cast("EdgeDocument", asdict(self))
        return document | {"bw_kbps": None if self.bw_kbps == math.inf else self.bw_kbps}


@dataclass(slots=True)
class Graph:
    """Vertices by id, and edges by their two ends."""

    vertices: dict[str, Vertex] = field(default_factory=dict)
    edges: dict[tuple[str, str], Edge] = field(default_factory=dict)

    def add(self, vertices: Iterable[Vertex] = (), edges: Iterable[Edge] = ()) -> None:
        """Add vertices and edges; later ones replace earlier ones with the same ends."""
        self.vertices.update((vertex.id, vertex) for vertex in vertices)
        for edge in edges:
            self.edges.pop((edge.target, edge.source), None)
            self.edges[edge.source, edge.target] = edge

    def resolve_edge(self, source: str, target: str) -> Edge:
        """Return what was measured between two vertices, or else between those that carry them."""
        for first in self._iter_self_and_ancestors(source):
            for second in self._iter_self_and_ancestors(target):
                if first == second and self.vertices[first].kind != SITE:
                    return Edge(source, target, 0.0, math.inf)
                edge = self.edges.get((first, second)) or self.edges.get((second, first))
                if edge is not None and (edge.rtt_ms is not None or edge.error):
                    return edge
        return Edge(source, target)

    def _iter_self_and_ancestors(self, key: str) -> Iterator[str]:
        vertex = self.vertices.get(key)
        while vertex is not None:
            yield vertex.id
            vertex = None if vertex.on is None else self.vertices.get(vertex.on)
