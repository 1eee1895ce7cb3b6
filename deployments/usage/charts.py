"""The charts of usage and of lending, as sizes and text. The pages draw them without a script."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, datetime, tzinfo
from typing import Final

from deployments.usage.rules import Amounts, Line, Period, in_unit, shown, unit_of

# Further lines share one colour.
COLOURS: Final = 4
ROWS_SHOWN: Final = 6
LABELS_SHOWN: Final = 4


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


@dataclass(frozen=True, slots=True)
class Block:
    """The part of one series in a column, in percent of the chart from its upper left corner."""

    x: float
    y: float
    width: float
    height: float
    colour: int
    text: str


@dataclass(frozen=True, slots=True)
class Course:
    """A chart with a column for each hour or day. Marks of the axes are a position in percent and a text."""

    title: str
    summary: str
    blocks: list[Block]
    legend: list[tuple[str, str]]
    amounts: list[tuple[float, str]]
    times: list[tuple[float, str]]


def course(
    lines: Sequence[Line], resource: Resource, period: Period, steps: Sequence[datetime], zone: tzinfo
) -> Course:
    """Return how much of a resource was reserved in each of the `steps`, and by whom."""
    local = [step.astimezone(zone) for step in steps]
    labels = [f"{step:%H:%M}" if period is Period.DAY else day_label(step) for step in local]
    series = _series(_ranked(lines, resource), resource, steps)
    return columns(resource, series, labels, each="hour" if period is Period.DAY else "day")


def day_label(day: date) -> str:
    """Return the mark of a day on the axis."""
    return f"{day.day} {day:%b}"


def columns(
    resource: Resource, series: Sequence[tuple[str, Sequence[float]]], labels: Sequence[str], *, each: str
) -> Course:
    """Return a column for each label. A series is a name with a value for each label; one value must be above 0."""
    name = resource.reserved
    sums = [sum(column) for column in zip(*(values for _, values in series), strict=True)]
    unit, factor = unit_of(name, max(sums))
    top = _round_up(max(sums) * factor) / factor
    slot = 100 / len(labels)
    blocks = []
    for index, label in enumerate(labels):
        y = 100.0
        for colour, (who, values) in enumerate(series):
            if height := 100 * values[index] / top:
                y -= height
                text = f"{label}, {who}: {shown(name, values[index], now=False)}"
                place = ((index + 0.15) * slot, y, 0.7 * slot, height)
                x, at, width, high = (round(value, 2) for value in place)
                blocks.append(Block(x, at, width, high, colour, text))
    peak = sums.index(max(sums))
    every = math.ceil(len(labels) / LABELS_SHOWN)
    return Course(
        title=f"{unit[0].upper()}{unit[1:]}s reserved each {each}",
        summary=f"{shown(name, sum(sums), now=False)} in all. The busiest {each} was {labels[peak]}, "
        f"with {shown(name, sums[peak], now=False)}.",
        blocks=blocks,
        legend=[(who, shown(name, sum(values), now=False)) for who, values in series],
        amounts=[(100 - part, in_unit(top * factor * part / 100)) for part in (0, 50, 100)],
        times=[(round((index + 0.5) * slot, 2), labels[index]) for index in range(len(labels))[::-every]],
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


def _round_up(value: float) -> float:
    """Return a round number that is no less than `value`, and whose half is round, too."""
    power = 10.0 ** math.floor(math.log10(value))
    return next(power * digit for digit in (1, 2, 3, 4, 6, 8, 10) if power * digit >= value * 0.9999)
