"""Sorts the records of one file into series, each over the best axis that really counts up."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from deployments.metrics.rules.columns import AXES, Axis, assign_column_roles, clean_curve_name
from deployments.metrics.rules.records import Record
from deployments.metrics.rules.series import Series

CURVES_MAX: Final = 48
POSITION_MAX: Final = 2.0**53
EPOCH_OFFSETS_MAX: Final = 100
# Resumes are rare. A column that fails to rise this often, and for every fourth value, counts nothing.
SETBACKS_MIN: Final = 3
EARLIER_RUNS_MAX: Final = 4


@dataclass(slots=True)
class StepCounter:
    """Adds up steps that start again in each epoch, which would otherwise look like a resume."""

    epoch: float
    step: float
    rows_in_epoch: int = 0
    offset: float = 0
    # The steps before each of the newest epochs, for a resume.
    epoch_offsets: list[tuple[float, float]] = field(default_factory=list)

    def compute_total_step(self, epoch: float, step: float) -> float | None:
        """Return the step since the start of the training, or None if the column is a size, like an episode's."""
        if epoch >= self.epoch + 1:
            if step <= self.step and self.rows_in_epoch == 1 and not self.epoch_offsets:
                return None
            if step < self.step or (step == self.step and self.epoch_offsets):
                self.offset += self.step + (step == 0)
                self.epoch_offsets = [*self.epoch_offsets[-EPOCH_OFFSETS_MAX:], (epoch, self.offset)]
            self.rows_in_epoch = 0
        elif epoch < self.epoch:
            self.epoch_offsets = [entry for entry in self.epoch_offsets if entry[0] <= epoch]
            self.offset = self.epoch_offsets[-1][1] if self.epoch_offsets else 0
        self.epoch, self.step = epoch, step
        self.rows_in_epoch += 1
        return step + self.offset


@dataclass(slots=True)
class SeriesTable:
    """The series of a file by their names.

    `rejected_axes` and `cuts` are known only in hindsight. Once they have changed, the table `is_outdated`, and the
    file has to be read again into the table from `start_again`.
    """

    rejected_axes: dict[str, list[Axis]] = field(default_factory=dict)
    cuts: dict[str, list[float]] = field(default_factory=dict)
    is_outdated: bool = False
    series: dict[str, Series] = field(default_factory=dict)
    # By the first metric of a row, because training and validation may each count their own steps.
    counters: dict[str, StepCounter] = field(default_factory=dict)
    # How many cells of text each column without a series has had. It may be one of dates or remarks.
    text_cells: dict[str, int] = field(default_factory=dict)
    rows: int = 0
    unreadable_values: int = 0
    has_more_curves: bool = False
    # The rows so far were in the file when the job got it. The next row tells whether the job continues them.
    is_of_earlier_run: bool = False

    def start_again(self) -> SeriesTable:
        """Return an empty table that knows what this one has learned."""
        return SeriesTable(self.rejected_axes, self.cuts)

    def expect_cuts(self, name: str, cuts: list[float]) -> None:
        """Become outdated if a series was thinned across one of the positions from which it is replaced."""
        if series := self.series.get(name):
            known = self.cuts.get(name, [])
            if missing := {cut for cut in cuts if series.start < cut <= series.thinned_until}.difference(
                known
            ):
                self.cuts[name], self.is_outdated = sorted([*known, *missing]), True

    def compact(self) -> None:
        """Thin each series."""
        for name, series in self.series.items():
            series.compact(self.cuts.get(name, ()))

    def add_record(self, record: Record) -> None:
        """Add the numbers of a row."""
        self.rows += 1
        roles = assign_column_roles(tuple(record))
        prefix = "".join(f"{record[name]}/" for name in roles.labels if isinstance(record[name], str))
        values = {}
        for column in roles.metrics:
            name, value = clean_curve_name(prefix + column), record[column]
            if isinstance(value, float):
                values[name] = value
            elif name in self.series:
                self.unreadable_values += 1
            elif name in self.text_cells or len(self.text_cells) < CURVES_MAX:
                self.text_cells[name] = self.text_cells.get(name, 0) + 1
        positions = {
            axis: position
            for axis, column in roles.axes
            if (position := _read_position(record[column])) is not None
        }
        if values and self.is_of_earlier_run:
            self._drop_earlier_run(positions, values)
        if values and "step" in positions and len(positions) > 1:
            self._add_up_steps(positions, list(values))
        positions["row"] = float(self.rows)
        for name, value in values.items():
            rejected = self.rejected_axes.get(name, ())
            for axis, position in positions.items():
                if axis not in rejected:
                    self._add_value(name, axis, position, value)
                    break

    def _drop_earlier_run(self, positions: dict[Axis, float], names: Iterable[str]) -> None:
        """Keep the rows of an earlier run only if the job's first row lies after their start, as after a resume."""
        self.is_of_earlier_run = False
        earlier = filter(None, map(self.series.get, names))
        if not any(positions.get(series.axis, series.start) > series.start for series in earlier):
            self.series, self.counters, self.rows = {}, {}, 1

    def add_scalars(self, tag: str, steps: list[int], values: list[float]) -> None:
        """Add the values that an event file has for one tag."""
        name = clean_curve_name(tag)
        if series := self._find_series(name, "row" if name in self.rejected_axes else "step"):
            rows = range(series.values_seen + 1, series.values_seen + 1 + len(values))
            series.add_values(list(map(float, rows if series.axis == "row" else steps)), values)
            self._check_axis(name, series)

    def _add_up_steps(self, positions: dict[Axis, float], names: list[str]) -> None:
        step, epoch, *_ = positions.values()
        if (counter := self.counters.get(names[0])) is None:
            if len(self.counters) >= CURVES_MAX:
                return
            counter = self.counters[names[0]] = StepCounter(epoch, step)
        if (total := counter.compute_total_step(epoch, step)) is not None:
            positions["step"] = total
        else:
            for name in self.series.keys() & names:
                self._reject_axis(name, "step")

    def _add_value(self, name: str, axis: Axis, position: float, value: float) -> None:
        if (series := self._find_series(name, axis)) is None:
            return
        if axis != series.axis:
            self.unreadable_values += 1
            return
        series.add_value(position, value)
        if series.held:
            self._check_axis(name, series)

    def _find_series(self, name: str, axis: Axis) -> Series | None:
        """Return the series of a name, which begins anew if `axis` is better than its own. None if there is no room."""
        series = self.series.get(name)
        if series is None and len(self.series) >= CURVES_MAX:
            self.has_more_curves = True
        elif series is None or (axis != series.axis and AXES.index(axis) < AXES.index(series.axis)):
            # A first record with the settings of a run has no step, but may have the learning rate.
            if series and series.values_seen > 1:
                self.unreadable_values += series.values_seen
            self.unreadable_values += self.text_cells.pop(name, 0)
            series = self.series[name] = Series(axis)
        return series

    def _check_axis(self, name: str, series: Series) -> None:
        is_erratic = series.setbacks >= SETBACKS_MIN and 4 * series.setbacks >= series.values_seen
        if is_erratic or len(series.earlier_runs) > EARLIER_RUNS_MAX:
            self._reject_axis(name, series.axis)

    def _reject_axis(self, name: str, axis: Axis) -> None:
        if axis not in (rejected := self.rejected_axes.setdefault(name, [])):
            rejected.append(axis)
            self.is_outdated = True


def _read_position(cell: float | str) -> float | None:
    if isinstance(cell, str):  # such as "3/10"
        number = cell.partition("/")[0]
        if not number.isdecimal():
            return None
        cell = float(number)
    return cell if abs(cell) <= POSITION_MAX else None
