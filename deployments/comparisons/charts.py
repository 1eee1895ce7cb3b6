"""A comparison as its page shows it: the cells of each row, and a chart for each metric."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from deployments.comparisons.rules.parameters import format_parameters
from deployments.comparisons.rules.table import ComparedRun, Comparison, MetricColumn
from deployments.metrics.rules.numbers import format_value

# People cannot tell more colours apart. comparison.css has them.
RUNS_DRAWN: Final = 8


@dataclass(frozen=True, slots=True)
class MetricCell:
    """The values of one run in one column, as text. Both are empty if the run lacks the metric."""

    name: str
    last: str = ""
    best: str = ""


@dataclass(frozen=True, slots=True)
class RunRow:
    """A run in the table. It has a `colour` if its curves are drawn."""

    run: ComparedRun
    colour: int | None
    parameters: list[tuple[str, str]]
    cells: list[MetricCell]

    @property
    def differences(self) -> str:
        """The parameters that tell it from the other runs."""
        return format_parameters(self.run.parameters)


@dataclass(frozen=True, slots=True)
class OverlaidChart:
    """The curves of one metric. `lines_json` has the label, the colour and the points of each."""

    name: str
    axis: str
    count: int
    lines_json: str


def build_run_rows(comparison: Comparison) -> list[RunRow]:
    """Return the rows. Colours follow the order of submission, so that they stay when the ranks change."""
    drawn = sorted((run for run in comparison.runs if run.curves), key=lambda run: (run.created_at, run.id))
    colours: Mapping[str, int] = {run.id: colour for colour, run in enumerate(drawn)}
    return [
        RunRow(
            run,
            colours.get(run.id),
            [(name, run.parameters.get(name, "")) for name in comparison.parameters],
            [_build_cell(run, column) for column in comparison.metrics],
        )
        for run in comparison.runs
    ]


def _build_cell(run: ComparedRun, column: MetricColumn) -> MetricCell:
    if (values := run.metrics.get(column.name)) is None:
        return MetricCell(column.name)
    last = "NaN" if values.last is None else format_value(values.last)
    return MetricCell(column.name, last, "" if values.best is None else format_value(values.best))


def build_charts(comparison: Comparison, rows: list[RunRow]) -> list[OverlaidChart]:
    """Return a chart for each metric, or several if some runs count steps and others epochs."""
    lines: dict[tuple[str, str], list[dict[str, object]]] = {}
    for column in comparison.metrics:
        for row in rows[:RUNS_DRAWN]:
            if (curve := row.run.curves.get(column.name)) and curve.values:
                label, points = row.differences or row.run.name, [curve.positions, curve.values]
                line: dict[str, object] = {"label": label, "colour": row.colour, "points": points}
                lines.setdefault((column.name, curve.axis), []).append(line)
    return [
        OverlaidChart(name, axis, len(chart_lines), json.dumps(chart_lines, separators=(",", ":")))
        for (name, axis), chart_lines in lines.items()
    ]
