"""Draws an ensemble: its nodes as labelled boxes in rows, and its edges as curves. Sizes are in pixels.

The boxes form a grid, so that even twenty of them are readable. The curves run through the gaps between the boxes:

1. A route leaves the upper box at its bottom and enters the lower box at its top. It joins boxes in one row from below.
2. If other rows lie between two boxes, the route uses a gap between columns: the nearest one, unless it is crowded.
3. Routes along the same part of a gap get separate lanes, and each gap is as wide as its lanes need.
4. A label lies on a horizontal part of its route, which is kept long enough that labels do not overlap.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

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

Point = tuple[float, float]
# The row and column of a box.
GridCell = tuple[int, int]

MARGIN = 12
GAP_X = 36
GAP_Y = 26
# The distances between two vertical lanes, between two horizontal ones (with labels), and from a box to its first lane.
LANE_X = 9
LANE_Y = 17
ASIDE = 14

# An ensemble node shows the most important state of its allocations: the first one in this list.
STATES_BY_SEVERITY = (
    "failed",
    "node lost",
    "unhealthy",
    "restarting",
    "stopped",
    "terminated",
    "pending",
    "starting",
)


@dataclass(frozen=True, slots=True)
class Span:
    """An edge to route: its upper box (in one row, the left one), its other box, and the width of its label."""

    upper: GridCell
    lower: GridCell
    label_width: int


@dataclass(frozen=True, slots=True)
class EdgeRoute:
    """The route of an edge: its corners from box to box, and the middle of its label."""

    points: tuple[Point, ...]
    label: Point


@dataclass(frozen=True, slots=True)
class GraphLayout:
    """The positions of the columns and rows, the size of the drawing, and the routes."""

    xs: tuple[int, ...]
    ys: tuple[int, ...]
    width: int
    height: int
    routes: tuple[EdgeRoute, ...]


@dataclass(slots=True)
class _Stretch:
    """A part of a route along a gap: the number of the gap, both ends, and the lane."""

    gap: int
    first: float
    last: float
    lane: int = 0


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


def lay_out_graph(
    spans: Sequence[Span], *, rows: int, columns: int, box_width: int, box_height: int
) -> GraphLayout:
    """Return the positions of the boxes and the routes between them."""
    downs = _route_vertical_stretches(spans, columns)
    _assign_lanes([down for down in downs if down])
    widths = [_compute_gap_width(gap, columns, downs) for gap in range(columns + 1)]
    xs = []
    at = MARGIN + widths[0]
    for width in widths[1:]:
        xs.append(at)
        at += box_width + width
    leave, enter = _compute_endpoints(spans, downs, xs, box_width)
    acrosses = []
    for number, (span, down) in enumerate(zip(spans, downs, strict=True)):
        stops = [
            leave[number],
            *([_compute_lane_x(down, xs, widths, box_width)] if down else []),
            enter[number],
        ]
        gaps = [span.upper[0], span.lower[0] - 1] if down else [span.upper[0]]
        acrosses.append(
            [
                _Stretch(gap, min(pair), max(pair))
                for gap, pair in zip(gaps, zip(stops, stops[1:], strict=False), strict=True)
            ]
        )
    labelled = [max(parts, key=lambda part: part.last - part.first) for parts in acrosses]
    for part, span in zip(labelled, spans, strict=True):
        spare = span.label_width - (part.last - part.first)
        if spare > 0:
            part.first, part.last = part.first - spare / 2, part.last + spare / 2
    _assign_lanes([part for parts in acrosses for part in parts])
    ys, bottoms, height = _compute_row_positions(
        rows, box_height, [part for parts in acrosses for part in parts]
    )
    routes = []
    for number, (span, down, parts) in enumerate(zip(spans, downs, acrosses, strict=True)):
        heights = [bottoms[part.gap] + ASIDE + LANE_Y * part.lane for part in parts]
        stops = [
            leave[number],
            *([_compute_lane_x(down, xs, widths, box_width)] if down else []),
            enter[number],
        ]
        end = bottoms[span.lower[0]] if span.upper[0] == span.lower[0] else ys[span.lower[0]]
        points = [(stops[0], float(bottoms[span.upper[0]]))]
        for index, y in enumerate(heights):
            points += [(stops[index], y), (stops[index + 1], y)]
        points.append((stops[-1], float(end)))
        on = labelled[number]
        label = ((on.first + on.last) / 2, bottoms[on.gap] + ASIDE + LANE_Y * on.lane + 4.0)
        routes.append(EdgeRoute(tuple(dict.fromkeys(points)), label))
    return GraphLayout(tuple(xs), tuple(ys), at + MARGIN, height, tuple(routes))


def _route_vertical_stretches(spans: Sequence[Span], columns: int) -> list[_Stretch | None]:
    """Return for each edge its part along a gap between columns. It is None if no row lies between the boxes."""
    load = [0] * (columns + 1)
    stretches: list[_Stretch | None] = []
    for span in spans:
        (top, upper_column), (bottom, lower_column) = span.upper, span.lower
        if bottom - top < 2:
            stretches.append(None)
            continue

        def distance(gap: int, upper_column: int = upper_column, lower_column: int = lower_column) -> float:
            # The middle of a box is at column + 0.5. A crowded gap counts as further away.
            return abs(gap - upper_column - 0.5) + abs(gap - lower_column - 0.5) + load[gap] / 4

        gap = min(range(columns + 1), key=distance)
        load[gap] += 1
        stretches.append(_Stretch(gap, top, bottom - 1))
    return stretches


def _assign_lanes(stretches: Sequence[_Stretch]) -> None:
    """Give each stretch the first lane of its gap that is free between its ends."""
    taken: dict[tuple[int, int], float] = {}
    for stretch in sorted(stretches, key=lambda candidate: (candidate.first, candidate.last)):
        lane = 0
        while taken.get((stretch.gap, lane), float("-inf")) >= stretch.first:
            lane += 1
        stretch.lane = lane
        taken[stretch.gap, lane] = stretch.last


def _compute_gap_width(gap: int, columns: int, downs: Sequence[_Stretch | None]) -> int:
    lanes = max((down.lane + 1 for down in downs if down and down.gap == gap), default=0)
    outer = gap in (0, columns)
    return max(0 if outer else GAP_X, LANE_X * (lanes + 1) if lanes else 0)


def _compute_lane_x(down: _Stretch, xs: Sequence[int], widths: Sequence[int], box_width: int) -> float:
    begin = xs[down.gap] - widths[down.gap] if down.gap < len(xs) else xs[-1] + box_width
    return float(begin + LANE_X * (down.lane + 1))


def _compute_endpoints(
    spans: Sequence[Span], downs: Sequence[_Stretch | None], xs: Sequence[int], box_width: int
) -> tuple[list[float], list[float]]:
    """Return where each route leaves its upper box and enters the other one, spread over the sides of the boxes.

    Routes that leave a box and those that enter the box below are spread together, so that they do not overlap.
    """
    sides: dict[GridCell, list[tuple[float, int, str]]] = {}
    for number, (span, down) in enumerate(zip(spans, downs, strict=True)):
        goes = down.gap - 0.5 if down else 0.0
        for end, place, other in (("leave", span.upper, span.lower), ("enter", span.lower, span.upper)):
            below = end == "leave" or span.upper[0] == span.lower[0]
            side = (place[0] if below else place[0] - 1, place[1])
            sides.setdefault(side, []).append((goes if down else float(other[1]), number, end))
    positions: dict[tuple[int, str], float] = {}
    for (_, column), ends in sides.items():
        for index, (_, number, end) in enumerate(sorted(ends), start=1):
            positions[number, end] = round(xs[column] + box_width * index / (len(ends) + 1), 1)
    return (
        [positions[number, "leave"] for number in range(len(spans))],
        [positions[number, "enter"] for number in range(len(spans))],
    )


def _compute_row_positions(
    rows: int, box_height: int, parts: Sequence[_Stretch]
) -> tuple[list[int], list[int], int]:
    """Return where each row of boxes begins and ends, and the height of the drawing."""
    ys, bottoms = [], []
    at = MARGIN
    for row in range(rows):
        ys.append(at)
        bottoms.append(at + box_height)
        lanes = max((part.lane + 1 for part in parts if part.gap == row), default=0)
        needed = 2 * ASIDE + LANE_Y * (lanes - 1) if lanes else 0
        at += box_height + (max(GAP_Y, needed) if row < rows - 1 else needed)
    return ys, bottoms, at + MARGIN


class AllocationStateSource(Protocol):
    """The members of an allocation that its state depends on."""

    status: str
    health: str

    @property
    def restart_why(self) -> str:
        """Why it is being restarted; empty if it is not."""
        ...

    @property
    def standing(self) -> str:
        """The status, or `node lost` or `standby`."""
        ...


def label_allocation_state(row: AllocationStateSource, *, gone: bool = False) -> str:
    """Return the state of an allocation in one word; `gone`: its site is silent."""
    if row.restart_why:
        return "restarting"
    if row.status != "running":
        return row.standing
    return "node lost" if gone else row.health if row.health in ("unhealthy", "starting") else row.standing


def pick_worst_state(states: Sequence[str]) -> str:
    """Return the state of an ensemble node from those of its allocations."""
    return next(
        (state for state in STATES_BY_SEVERITY if state in states), states[0] if states else "waiting"
    )


def derive_ensemble_node_state(rows: Sequence[AllocationStateSource]) -> str:
    """Return the state of an ensemble node with these allocations."""
    return pick_worst_state([label_allocation_state(row) for row in rows])
