"""The figures of the page "Lending": meters against the offer, and the bars of the last days."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date

from node.pages.rules.formats import cores, gib

LABEL_EVERY_DAYS = 7


@dataclass(frozen=True, slots=True)
class Portion:
    """One offered resource, with the parts that other sites and this site's own people hold."""

    label: str
    unit: str  # "cores", "GiB" or empty
    offered: int
    lent: int
    own: int

    def shown(self, value: int) -> str:
        """Return an amount without its unit."""
        return cores(value) if self.unit == "cores" else gib(value) if self.unit else str(value)

    @property
    def text(self) -> str:
        """The sentence beside the meter."""
        unit = " GiB" if self.unit == "GiB" else ""
        own = f" · {self.shown(self.own)} yours" if self.own else ""
        return f"{self.shown(self.lent)} of {self.shown(self.offered)}{unit} lent{own}"

    @property
    def widths(self) -> tuple[float, float]:
        """The lent and the own part, in percent. A version and its successor may both count, so they are cut off."""
        lent = min(100.0, 100 * self.lent / self.offered)
        return round(lent, 2), round(min(100 - lent, 100 * self.own / self.offered), 2)


@dataclass(frozen=True, slots=True)
class Bar:
    """One day. Its place and size are in percent of the chart; `label` is empty for most days."""

    left: float
    width: float
    top: float
    height: float
    label: str
    title: str


def hours(value: float) -> str:
    """Return core-hours with as many decimals as matter."""
    if 0 < value < 0.01:
        return "< 0.01"
    return f"{value:,.0f}" if value >= 100 else f"{round(value, 1 if value >= 1 else 2):g}"


def ceiling(most: float) -> float:
    """Return the top of the axis: the next of 1, 2, 4, 6, 10, 20 and so on, whose half is a round number."""
    return next(
        top for power in range(-1, 12) for step in (1, 2, 4, 6) if (top := step * 10.0**power) >= most
    )


def bars(by_day: Mapping[date, float], top: float) -> list[Bar]:
    """Return the bars of days in order, of which the last is today."""
    found, step = [], 100 / len(by_day)
    for number, (day, value) in enumerate(by_day.items()):
        ago, height = len(by_day) - 1 - number, round(max(100 * value / top, 1.5), 2) if value else 0.0
        label = "" if ago % LABEL_EVERY_DAYS else f"{day.day} {day:%b}" if ago else "Today"
        title = f"{day:%A} {day.day} {day:%B}: {hours(value)} core-hours"
        found.append(
            Bar(round((number + 0.16) * step, 2), round(0.68 * step, 2), 100 - height, height, label, title)
        )
    return found
