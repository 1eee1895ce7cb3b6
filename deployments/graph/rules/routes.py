"""Finds the routes of the edges in a drawn ensemble, through the gaps between the boxes. Sizes are in pixels.

1. A route leaves the upper box at its bottom and enters the lower box at its top. It joins boxes in one row from below.
2. If other rows lie between two boxes, the route uses a gap between columns: the nearest one, unless it is crowded.
3. Routes along the same part of a gap get separate lanes, and each gap is as wide as its lanes need.
4. A label lies on a horizontal part of its route, which is kept long enough that labels do not overlap.
"""

from collections.abc import Sequence
from dataclasses import dataclass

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
