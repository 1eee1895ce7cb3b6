"""The points of one metric, in bounded space."""

import math
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from operator import itemgetter, lt
from typing import Final

from deployments.metrics.rules.columns import Axis

# A position on the axis, and the value there.
Point = tuple[float, float]

INTERVALS_MAX: Final = 256
POINTS_MAX: Final = 2 * INTERVALS_MAX + 4
# The first points are kept as they are, because they show how a file continues an earlier one.
EXACT_FIRST_POINTS: Final = 4
# So are the newest, because most resumes go back only a little.
EXACT_POINTS: Final = 128
CUTS_MAX: Final = 64
# Larger values count as infinite, so that the difference of any two is finite.
VALUE_MAX: Final = 1e300
BEFORE_ALL: Final = -VALUE_MAX

get_position, get_value = itemgetter(0), itemgetter(1)


def thin_points(points: list[Point], cuts: Sequence[float] = ()) -> list[Point]:
    """Return the first and last point, and the lowest and highest of each interval: POINTS_MAX, and two for each cut.

    The width of the intervals is a power of two, so those of a longer series are unions of those of a shorter one.
    Thinning again and again therefore keeps the same spikes as thinning once. No interval reaches across a cut.
    """
    if len(points) <= POINTS_MAX:
        return points
    span = get_position(points[-1]) - get_position(points[0])
    width = 2.0 ** math.ceil(math.log2(max(span / INTERVALS_MAX, 1 / VALUE_MAX)))
    kept, first = {points[0], points[-1]}, 0
    while first < len(points):
        position = get_position(points[first])
        edge = min([(position // width + 1) * width, *(cut for cut in cuts if cut > position)])
        interval = points[first : bisect_left(points, edge, first + 1, key=get_position)]
        kept.update((min(interval, key=get_value), max(interval, key=get_value)))
        first += len(interval)
    return sorted(kept)


@dataclass(slots=True)
class Run:
    """Finite values by position. `not_finite_since` is set while the newest values are not finite."""

    axis: Axis
    points: list[Point] = field(default_factory=list)
    not_finite_since: float | None = None
    is_thinned: bool = False


@dataclass(slots=True)
class Series(Run):
    """The latest run of a metric, which has positions from `start` to `end`, and the runs before it.

    A value whose position goes back is held, because only the next one tells what has happened:

    * If that follows it among the old positions, the program has resumed, and the rest of the run is replaced.
    * If they begin where the run began, the program has started over, and both runs are kept.
    * Otherwise it is a stray value, such as a final validation at step 0, and is left out.
    """

    start: float = BEFORE_ALL
    end: float = BEFORE_ALL
    # Its value is None if it is not finite.
    held: tuple[float, float | None] | None = None
    earlier_runs: list[Run] = field(default_factory=list)
    values_seen: int = 0
    setbacks: int = 0
    stray_values: int = 0
    resumed_at: float | None = None
    thinned_until: float = BEFORE_ALL
    # Where a resume has cut through thinned points. The extremes before a cut are exact only if thinning knew of it.
    cuts: list[float] = field(default_factory=list)

    def add_value(self, position: float, value: float) -> None:
        """Add the value that the program has logged next."""
        self.values_seen += 1
        # The Trainer and Lightning log the epoch again with each validation.
        if position == self.end and not self.held and self.points[-1:] == [(position, value)]:
            return
        if self.held and self.held[0] < position <= self.end:
            self._go_back(*self.held)
        elif self.held:
            self.release_held_value()
        if position > self.end:
            self._append(position, value)
        else:
            self.setbacks += 1
            self.held = (position, value if abs(value) <= VALUE_MAX else None)

    def add_values(self, positions: list[float], values: list[float]) -> None:
        """Add several values, at once if they only extend the run."""
        self.add_value(positions[0], values[0])
        later_positions, later_values = positions[1:], values[1:]
        is_plain = not self.held and self.not_finite_since is None and sum(map(abs, values)) <= VALUE_MAX
        if is_plain and all(map(lt, positions, later_positions, strict=False)):
            self.points.extend(zip(later_positions, later_values, strict=True))
            self.end = positions[-1]
            self.values_seen += len(later_values)
        else:
            for position, value in zip(later_positions, later_values, strict=True):
                self.add_value(position, value)

    def release_held_value(self) -> None:
        """Settle a value that no resume has followed. It counts only if it repeats the last position."""
        if self.held and self.held[0] == self.end:
            self._replace_from(*self.held)
        elif self.held:
            self.stray_values += 1
        self.held = None

    def continue_with(self, later: Series) -> None:
        """Add the values of a later file."""
        for run in (*later.earlier_runs, later):
            if run.axis != self.axis:
                self._start_over()
                self.axis = run.axis
            # Each file counts its rows from 1.
            shift = max(self.end, 0) if run.axis == "row" else 0
            if run.points:
                positions = [position + shift for position, _ in run.points]
                self.add_values(positions, list(map(get_value, run.points)))
            if run.not_finite_since is not None:
                self.add_value(run.not_finite_since + shift, math.nan)
            self.is_thinned |= run.is_thinned
        if not self.held:
            self.end = max(self.end, later.end + shift)
        if later.held:
            self.add_value(later.held[0], math.nan if later.held[1] is None else later.held[1])
        self.stray_values += later.stray_values
        self.thinned_until = max(self.thinned_until, later.thinned_until)
        self.cuts += later.cuts
        if later.resumed_at is not None:
            self.resumed_at = later.resumed_at

    def compact(self, cuts: Sequence[float] = ()) -> None:
        """Thin all but the first and the newest points of each run."""
        for run in (*self.earlier_runs, self):
            middle = run.points[EXACT_FIRST_POINTS:-EXACT_POINTS]
            if len(kept := thin_points(middle, cuts)) < len(middle):
                run.points[EXACT_FIRST_POINTS:-EXACT_POINTS] = kept
                run.is_thinned = True
                self.thinned_until = max(self.thinned_until, get_position(kept[-1]))

    def _append(self, position: float, value: float | None) -> None:
        if self.start == BEFORE_ALL:
            self.start = position
        self.end = position
        if value is not None and abs(value) <= VALUE_MAX:
            self.points.append((position, value))
            self.not_finite_since = None
        elif self.not_finite_since is None:
            self.not_finite_since = position

    def _go_back(self, position: float, value: float | None) -> None:
        self.held = None
        if position > self.start:
            self._replace_from(position, value)
        else:
            self._start_over()
            self._append(position, value)

    def _replace_from(self, position: float, value: float | None) -> None:
        del self.points[bisect_left(self.points, position, key=get_position) :]
        if self.not_finite_since is not None and self.not_finite_since >= position:
            self.not_finite_since = None
        if position <= self.thinned_until and len(self.cuts) < CUTS_MAX:
            self.cuts.append(position)
        self.resumed_at = position
        self._append(position, value)

    def _start_over(self) -> None:
        self.release_held_value()
        self.earlier_runs.append(Run(self.axis, self.points, self.not_finite_since, self.is_thinned))
        self.points, self.not_finite_since, self.is_thinned = [], None, False
        self.start = self.end = BEFORE_ALL
