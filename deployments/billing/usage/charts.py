"""The charts of usage and of lending, as sizes and text. The pages draw them without a script."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, tzinfo
from functools import partial
from typing import Final

from deployments.billing.usage.rules import Amounts, Line, Period, shown, unit_of
from node.pages.rules.columns import ColumnChart, build_column_chart, format_day_label

# Further lines share one colour.
COLOURS: Final = 4
ROWS_SHOWN: Final = 6


@dataclass(frozen=True, slots=True)
class Resource:
    """A resource, with the names of its figures. Nothing measures how much of a GPU is used over a time."""

    title: str
    reserved: str
    used: str = ""


RESOURCES: Final = {
    "cores": Resource("Cores", "cores_held", "cores"),
    "memory": Resource("Memory", "memory_held", "memory"),
    "gpus": Resource("GPUs", "gpus_held"),
}


def reserved_in(lines: Sequence[Line]) -> dict[str, Resource]:
    """Return the resources of which somebody has reserved some. The others would give an empty chart."""
    return {key: one for key, one in RESOURCES.items() if any(_of(line.amounts, one) for line in lines)}


def _of(amounts: Amounts, resource: Resource) -> float:
    return amounts.figures()[resource.reserved]


def _ranked(lines: Sequence[Line], resource: Resource) -> list[Line]:
    having = (line for line in lines if _of(line.amounts, resource))
    return sorted(having, key=lambda line: (-_of(line.amounts, resource), line.name))


@dataclass(frozen=True, slots=True)
class Share:
    """The amounts that one line reserves and uses now. The lengths are in percent of the longest bar."""

    name: str
    text: str
    reserved: float
    used: float


def shares(lines: Sequence[Line], resource: Resource) -> list[Share]:
    """Return the bars of those who reserve most of a resource now."""
    figures = [(line.name, line.amounts.figures()) for line in _ranked(lines, resource)[:ROWS_SHOWN]]
    longest = max(max(one[resource.reserved], one.get(resource.used, 0)) for _, one in figures)
    bars = []
    for name, one in figures:
        reserved, used = one[resource.reserved], one.get(resource.used, 0)
        text = shown(resource.reserved, reserved, now=True)
        if resource.used:
            text = f"{shown(resource.used, used, now=True)} of {text}"
        bars.append(Share(name, text, round(100 * reserved / longest, 2), round(100 * used / longest, 2)))
    return bars


def course(
    lines: Sequence[Line], resource: Resource, period: Period, steps: Sequence[datetime], zone: tzinfo
) -> ColumnChart:
    """Return how much of a resource was reserved in each of the `steps`, and by whom."""
    local = [step.astimezone(zone) for step in steps]
    labels = [f"{step:%H:%M}" if period is Period.DAY else format_day_label(step) for step in local]
    series = _series(_ranked(lines, resource), resource, steps)
    return columns(resource, series, labels, each="hour" if period is Period.DAY else "day")


def columns(
    resource: Resource, series: Sequence[tuple[str, Sequence[float]]], labels: Sequence[str], *, each: str
) -> ColumnChart:
    """Return a column for each label. A series is a name with a value for each label; one value must be above 0."""
    sums = (sum(column) for column in zip(*(values for _, values in series), strict=True))
    unit, factor = unit_of(resource.reserved, max(sums))
    title = f"{unit[0].upper()}{unit[1:]}s reserved each {each}"
    return build_column_chart(
        title, series, labels, partial(shown, resource.reserved, now=False), period=each, factor=factor
    )


def _series(
    ranked: Sequence[Line], resource: Resource, steps: Sequence[datetime]
) -> list[tuple[str, list[float]]]:
    groups = [(line.name, [line]) for line in ranked]
    if len(groups) > COLOURS + 1:
        groups[COLOURS:] = [(f"{len(ranked) - COLOURS} others", list(ranked[COLOURS:]))]
    return [
        (
            name,
            [
                sum(_of(line.course[step], resource) for line in group if step in line.course)
                for step in steps
            ],
        )
        for name, group in groups
    ]
