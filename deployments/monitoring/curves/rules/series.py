"""The points of one metric, in bounded space."""

from __future__ import annotations

import math
from bisect import bisect_left
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from typing import Final

from deployments.monitoring.curves.rules.columns import Axis

# A position on the axis, and the value there.
Point = tuple[float, float]

INTERVALS_MAX: Final = 256
POINTS_MAX: Final = 2 * INTERVALS_MAX + 4
# The newest points are kept as they are, because a resume replaces them.
EXACT_POINTS: Final = 128
# Larger values count as infinite, so that the difference of any two is finite.
VALUE_MAX: Final = 1e300

get_position, get_value = itemgetter(0), itemgetter(1)


def thin_points(points: list[Point]) -> list[Point]:
    """Return at most POINTS_MAX points: the first, the last, and the lowest and highest of each interval.

    The width of the intervals is a power of two, so those of a longer series are unions of those of a shorter one.
    Thinning again and again therefore keeps the same spikes as thinning once.
    """
    if len(points) <= POINTS_MAX:
        return points
    span = get_position(points[-1]) - get_position(points[0])
    width = 2.0 ** math.ceil(math.log2(max(span / INTERVALS_MAX, 1 / VALUE_MAX)))
    kept = {points[0], points[-1]}
    for _, group in groupby(points, key=lambda point: point[0] // width):
        interval = list(group)
        kept.update((min(interval, key=get_value), max(interval, key=get_value)))
    return sorted(kept)


@dataclass(slots=True)
class Series:
    """The finite values of a metric by position. `not_finite_since` is set while its newest values are not finite."""

    axis: Axis
    points: list[Point] = field(default_factory=list)
    not_finite_since: float | None = None
    is_thinned: bool = False

    def add_value(self, position: float, value: float) -> None:
        """Add a value. If its position is not new, the program has resumed, and the later run replaces the rest."""
        self._drop_from(position)
        if abs(value) <= VALUE_MAX:
            self.points.append((position, value))
            self.not_finite_since = None
            if len(self.points) > 8 * POINTS_MAX:
                self.compact()
        elif self.not_finite_since is None:
            self.not_finite_since = position

    def continue_with(self, later: Series) -> None:
        """Add the values of a later run."""
        for position, value in later.points:
            self.add_value(position, value)
        if later.not_finite_since is not None:
            self.add_value(later.not_finite_since, math.nan)
        self.is_thinned |= later.is_thinned

    def compact(self) -> None:
        """Thin all but the newest points."""
        count = len(self.points)
        self.points = thin_points(self.points[:-EXACT_POINTS]) + self.points[-EXACT_POINTS:]
        self.is_thinned |= len(self.points) < count

    def _drop_from(self, position: float) -> None:
        if self.points and self.points[-1][0] >= position:
            del self.points[bisect_left(self.points, position, key=get_position) :]
        if self.not_finite_since is not None and self.not_finite_since >= position:
            self.not_finite_since = None
