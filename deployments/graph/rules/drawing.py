"""Draws an ensemble: its nodes as boxes in rows, and its edges as curves between them. Sizes are in pixels.

The boxes form a grid, so that even twenty of them are readable. The curves run through the gaps between the boxes; see
`graph_routes`.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from deployments.graph.rules.routes import Point, Span, lay_out_graph

LINE = 19
HEAD = 52
LINES_SHOWN = 4
# With more edges than this, their labels would cover each other, so the drawing shows numbers instead.
LABELS_MAX = 14
# The width of a letter in a label.
LETTER = 7
# Above this fraction of the allowed latency, an edge is marked as near its limit.
NEAR = 0.8
CORNER = 7


@dataclass(frozen=True, slots=True)
class VertexAllocation:
    """An allocation in the box of its ensemble node: its name and state."""

    name: str
    state: str


@dataclass(frozen=True, slots=True)
class Vertex:
    """An ensemble node: its name, the place where it runs (empty: none yet), its state, and its allocations."""

    name: str
    place: str
    state: str
    parts: tuple[VertexAllocation, ...] = ()


@dataclass(frozen=True, slots=True)
class GraphEdge:
    """An edge: its limits and the measured values.

    `rtt_ms` is None if the latency was not measured; `error` then holds the reason, if known.
    """

    number: int
    source: str
    target: str
    needed_ms: float = 0
    needed_kbps: float = 0
    rtt_ms: float | None = None
    error: str = ""
    bw_kbps: float | None = None

    @property
    def state(self) -> str:
        """Whether the edge keeps its limits: kept, near, broken, or not measured."""
        narrow = self.bw_kbps is not None and self.bw_kbps < self.needed_kbps
        if self.error or narrow:
            return "broken"
        if self.rtt_ms is None or (self.needed_kbps and self.bw_kbps is None):
            return "not measured"
        if not self.needed_ms or self.rtt_ms <= self.needed_ms * NEAR:
            return "kept"
        return "near" if self.rtt_ms <= self.needed_ms else "broken"

    @property
    def colour(self) -> str:
        """The colour for the state of the edge."""
        return {"kept": "green", "near": "orange", "broken": "red"}.get(self.state, "grey")

    @property
    def needed(self) -> str:
        """The limits of the edge as text."""
        parts = [f"≤ {self.needed_ms:g} ms"] if self.needed_ms else []
        return ", ".join(parts + ([f"≥ {self.needed_kbps:g} Kbit/s"] if self.needed_kbps else []))

    @property
    def measured(self) -> str:
        """The measured values as text."""
        if self.error or self.rtt_ms is None:
            return self.error or "not measured"
        parts = [f"{self.rtt_ms:.1f} ms"]
        if self.needed_kbps and self.bw_kbps is not None:
            parts.append("within a site" if self.bw_kbps == math.inf else f"{self.bw_kbps:.0f} Kbit/s")
        return ", ".join(parts)

    @property
    def label(self) -> str:
        """The label of the curve."""
        parts = []
        if self.rtt_ms is not None and self.needed_ms:
            parts.append(f"{self.rtt_ms:.1f} of {self.needed_ms:g} ms")
        if self.bw_kbps is not None and self.needed_kbps and self.bw_kbps != math.inf:
            parts.append(f"{self.bw_kbps:.0f} of {self.needed_kbps:g} Kbit/s")
        return ", ".join(parts) or self.needed


@dataclass(frozen=True, slots=True)
class Box:
    """The box of an ensemble node, with its upper left corner at x, y."""

    vertex: Vertex
    x: int
    y: int
    parts: tuple[tuple[int, VertexAllocation], ...]
    more: int
    more_y: int


@dataclass(frozen=True, slots=True)
class Curve:
    """The curve of an edge: an SVG path along `points`, and the position of its label."""

    edge: GraphEdge
    path: str
    points: tuple[Point, ...]
    label: str
    x: float
    y: float


@dataclass(frozen=True, slots=True)
class Drawing:
    """All boxes and curves, with the size of the drawing. Every box has the size `box_width` by `box_height`."""

    width: int
    height: int
    box_width: int
    box_height: int
    boxes: tuple[Box, ...]
    curves: tuple[Curve, ...]


def draw_ensemble_graph(
    vertices: Sequence[Vertex], edges: Sequence[GraphEdge], *, columns: int, box_width: int
) -> Drawing:
    """Draw an ensemble in at most `columns` columns."""
    lines = min(LINES_SHOWN, max((len(vertex.parts) for vertex in vertices), default=0))
    height = HEAD + LINE * lines
    across = max(1, min(columns, len(vertices)))
    places = {vertex.name: divmod(number, across) for number, vertex in enumerate(vertices)}
    drawn = [
        edge
        for edge in edges
        if edge.source in places and edge.target in places and edge.source != edge.target
    ]
    labels = [edge.label if len(edges) <= LABELS_MAX else str(edge.number) for edge in drawn]
    ends = [sorted((places[edge.source], places[edge.target])) for edge in drawn]
    plan = lay_out_graph(
        [
            Span(upper, lower, LETTER * (len(label) + 1))
            for (upper, lower), label in zip(ends, labels, strict=True)
        ],
        rows=-(-len(vertices) // across),
        columns=across,
        box_width=box_width,
        box_height=height,
    )
    return Drawing(
        width=plan.width,
        height=plan.height,
        box_width=box_width,
        box_height=height,
        boxes=tuple(
            _build_box(vertex, plan.xs[places[vertex.name][1]], plan.ys[places[vertex.name][0]])
            for vertex in vertices
        ),
        curves=tuple(
            Curve(edge, _format_svg_path(route.points), route.points, label, *route.label)
            for edge, label, route in zip(drawn, labels, plan.routes, strict=True)
        ),
    )


def _build_box(vertex: Vertex, x: int, y: int) -> Box:
    shown = vertex.parts if len(vertex.parts) <= LINES_SHOWN else vertex.parts[: LINES_SHOWN - 1]
    rows = tuple((y + HEAD + LINE * line, part) for line, part in enumerate(shown))
    return Box(vertex, x, y, rows, len(vertex.parts) - len(shown), y + HEAD + LINE * len(shown))


def _format_svg_path(points: Sequence[Point]) -> str:
    """Return the SVG path along right-angled points, with round corners."""
    parts = [f"M{points[0][0]:g} {points[0][1]:g}"]
    for before, corner, after in zip(points, points[1:], points[2:], strict=False):
        begin, end = _compute_corner_start(corner, before), _compute_corner_start(corner, after)
        parts.append("L{:g} {:g} Q{:g} {:g} {:g} {:g}".format(*begin, *corner, *end))
    return " ".join([*parts, f"L{points[-1][0]:g} {points[-1][1]:g}"])


def _compute_corner_start(corner: Point, other: Point) -> Point:
    """Return the point between `corner` and `other` where the round part of the corner begins."""
    length = abs(corner[0] - other[0]) + abs(corner[1] - other[1])
    part = min(CORNER, length / 2) / length if length else 0
    return corner[0] + (other[0] - corner[0]) * part, corner[1] + (other[1] - corner[1]) * part
