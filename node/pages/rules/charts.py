"""The meter of a resource, and charts with a column for each hour or day. Pages draw both without a script."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import date
from typing import Final

from node.pages.rules.formats import format_core_number, format_gib, format_rounded_number

LABELS_SHOWN: Final = 4


@dataclass(frozen=True, slots=True)
class MeterSegment:
    """One coloured part of a meter, in percent of its width."""

    kind: str
    start: float
    width: float


@dataclass(frozen=True, slots=True)
class Meter:
    """The meter of one resource. `exact`: the numbers as stored, shown on hover."""

    label: str
    total: int
    allocated: int
    committed: int
    others: int
    unit: str
    exact: str
    volumes: int = 0
    images: int = 0
    kept_containers: int = 0
    guest_results: int = 0

    @property
    def free(self) -> int:
        """The amount left for new deployments; never below zero. Cores that other programs use can be shared."""
        others = 0 if self.unit == "cores" else self.others
        stored = self.volumes + self.images + self.kept_containers + self.guest_results
        return max(0, self.total - self.allocated - self.committed - stored - others)

    def _format_amount(self, value: int) -> str:
        return format_core_number(value) if self.unit == "cores" else format_gib(value)

    @property
    def text(self) -> str:
        """The sentence beside the meter, and what a screen reader says."""
        total = self._format_amount(self.total)
        unit = "core" if (total, self.unit) == ("1", "cores") else self.unit
        parts = [f"{self._format_amount(self.allocated)} of {total} {unit} in use"]
        if self.committed:
            parts.append(f"{self._format_amount(self.committed)} reserved")
        if self.volumes:
            parts.append(f"{self._format_amount(self.volumes)} in volumes")
        if self.images:
            parts.append(f"{self._format_amount(self.images)} in images")
        if self.kept_containers:
            parts.append(f"{self._format_amount(self.kept_containers)} in stopped deployments")
        if self.guest_results:
            parts.append(f"{self._format_amount(self.guest_results)} in guests' results")
        if self.others:
            parts.append(f"{self._format_amount(self.others)} used by other programs")
        return " · ".join(parts)

    @property
    def segments(self) -> list[MeterSegment]:
        """The parts from left to right, cut off at the end of the bar."""
        parts: list[MeterSegment] = []
        start = 0.0
        for kind, value in (
            ("allocated", self.allocated),
            ("committed", self.committed),
            ("volumes", self.volumes),
            ("images", self.images),
            ("kept", self.kept_containers),
            ("lent", self.guest_results),
            ("others", self.others),
        ):
            width = min(100.0 - start, 100.0 * value / self.total) if self.total else 0.0
            if width > 0:
                parts.append(MeterSegment(kind, round(start, 2), round(width, 2)))
                start += width
        return parts


@dataclass(frozen=True, slots=True)
class ColumnSegment:
    """The part of one series in a column, in percent of the chart from its upper left corner."""

    x: float
    y: float
    width: float
    height: float
    colour: int
    text: str


@dataclass(frozen=True, slots=True)
class ColumnChart:
    """A chart with a column for each hour or day. Marks of the axes are a position in percent and a text."""

    title: str
    summary: str
    blocks: list[ColumnSegment]
    legend: list[tuple[str, str]]
    amounts: list[tuple[float, str]]
    times: list[tuple[float, str]]


def format_day_label(day: date) -> str:
    """Return the mark of a day on the axis."""
    return f"{day.day} {day:%b}"


def build_column_chart(
    title: str,
    series: Sequence[tuple[str, Sequence[float]]],
    labels: Sequence[str],
    format_value: Callable[[float], str],
    *,
    period: str,
    factor: float = 1,
) -> ColumnChart:
    """Return a column for each label. A series is a name with a value for each label; one value must be above 0.

    `format_value` writes a value with its unit. The axis shows the values times `factor`.
    """
    sums = [sum(column) for column in zip(*(values for _, values in series), strict=True)]
    top = _round_up(max(sums) * factor) / factor
    slot = 100 / len(labels)
    blocks = []
    for index, label in enumerate(labels):
        y = 100.0
        for colour, (name, values) in enumerate(series):
            if height := 100 * values[index] / top:
                y -= height
                text = f"{label}, {name}: {format_value(values[index])}"
                place = ((index + 0.15) * slot, y, 0.7 * slot, height)
                x, at, width, high = (round(value, 2) for value in place)
                blocks.append(ColumnSegment(x, at, width, high, colour, text))
    peak = sums.index(max(sums))
    every = math.ceil(len(labels) / LABELS_SHOWN)
    return ColumnChart(
        title=title,
        summary=f"{format_value(sum(sums))} in all. The busiest {period} was {labels[peak]}, "
        f"with {format_value(sums[peak])}.",
        blocks=blocks,
        legend=[(name, format_value(sum(values))) for name, values in series],
        amounts=[(100 - part, format_rounded_number(top * factor * part / 100)) for part in (0, 50, 100)],
        times=[(round((index + 0.5) * slot, 2), labels[index]) for index in range(len(labels))[::-every]],
    )


def _round_up(value: float) -> float:
    """Return a round number that is no less than `value`, and whose half is round, too."""
    power = 10.0 ** math.floor(math.log10(value))
    return next(power * digit for digit in (1, 2, 3, 4, 6, 8, 10) if power * digit >= value * 0.9999)
