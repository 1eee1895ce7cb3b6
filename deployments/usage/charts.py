"""The charts of usage and of lending, as sizes and text. The pages draw them without a script."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, tzinfo
from functools import partial
from typing import Final

from deployments.usage.rules import Line, Period, UsageAmounts, choose_usage_unit, format_usage_figure
from node.pages.rules.charts import ColumnChart, build_column_chart, format_day_label

# Further lines share one colour.
COLOURS: Final = 4
ROWS_SHOWN: Final = 6


@dataclass(frozen=True, slots=True)
class ChartResource:
    """A resource, with the names of its figures. Nothing measures how much of a GPU is used over a time."""

    title: str
    reserved: str
    used: str = ""


RESOURCES: Final = {
    "cores": ChartResource("Cores", "cores_held", "cores"),
    "memory": ChartResource("Memory", "memory_held", "memory"),
    "gpus": ChartResource("GPUs", "gpus_held"),
}


def list_reserved_resources(lines: Sequence[Line]) -> dict[str, ChartResource]:
    """Return the resources of which somebody has reserved some. The others would give an empty chart."""
    return {
        key: resource
        for key, resource in RESOURCES.items()
        if any(_get_reserved(line.amounts, resource) for line in lines)
    }


def _get_reserved(amounts: UsageAmounts, resource: ChartResource) -> float:
    return amounts.figures()[resource.reserved]


def _rank_by_reserved(lines: Sequence[Line], resource: ChartResource) -> list[Line]:
    having = (line for line in lines if _get_reserved(line.amounts, resource))
    return sorted(having, key=lambda line: (-_get_reserved(line.amounts, resource), line.name))


@dataclass(frozen=True, slots=True)
class UsageBar:
    """The amounts that one line reserves and uses now. The lengths are in percent of the longest bar."""

    name: str
    text: str
    reserved: float
    used: float


def build_usage_bars(lines: Sequence[Line], resource: ChartResource) -> list[UsageBar]:
    """Return the bars of those who reserve most of a resource now."""
    figures = [
        (line.name, line.amounts.figures()) for line in _rank_by_reserved(lines, resource)[:ROWS_SHOWN]
    ]
    longest = max(
        max(line_figures[resource.reserved], line_figures.get(resource.used, 0))
        for _, line_figures in figures
    )
    bars = []
    for name, line_figures in figures:
        reserved, used = line_figures[resource.reserved], line_figures.get(resource.used, 0)
        text = format_usage_figure(resource.reserved, reserved, now=True)
        if resource.used:
            text = f"{format_usage_figure(resource.used, used, now=True)} of {text}"
        bars.append(UsageBar(name, text, round(100 * reserved / longest, 2), round(100 * used / longest, 2)))
    return bars


def build_usage_chart(
    lines: Sequence[Line], resource: ChartResource, period: Period, steps: Sequence[datetime], zone: tzinfo
) -> ColumnChart:
    """Return how much of a resource was reserved in each of the `steps`, and by whom."""
    local = [step.astimezone(zone) for step in steps]
    labels = [f"{step:%H:%M}" if period is Period.DAY else format_day_label(step) for step in local]
    series = _build_series(_rank_by_reserved(lines, resource), resource, steps)
    return build_reservation_chart(
        resource, series, labels, step_name="hour" if period is Period.DAY else "day"
    )


def build_reservation_chart(
    resource: ChartResource,
    series: Sequence[tuple[str, Sequence[float]]],
    labels: Sequence[str],
    *,
    step_name: str,
) -> ColumnChart:
    """Return a column for each label. A series is a name with a value for each label; one value must be above 0."""
    sums = (sum(column) for column in zip(*(values for _, values in series), strict=True))
    unit, factor = choose_usage_unit(resource.reserved, max(sums))
    title = f"{unit[0].upper()}{unit[1:]}s reserved each {step_name}"
    return build_column_chart(
        title,
        series,
        labels,
        partial(format_usage_figure, resource.reserved, now=False),
        period=step_name,
        factor=factor,
    )


def _build_series(
    ranked: Sequence[Line], resource: ChartResource, steps: Sequence[datetime]
) -> list[tuple[str, list[float]]]:
    groups = [(line.name, [line]) for line in ranked]
    if len(groups) > COLOURS + 1:
        groups[COLOURS:] = [(f"{len(ranked) - COLOURS} others", list(ranked[COLOURS:]))]
    return [
        (
            name,
            [
                sum(_get_reserved(line.course[step], resource) for line in group if step in line.course)
                for step in steps
            ],
        )
        for name, group in groups
    ]
