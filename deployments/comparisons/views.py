"""The page that compares runs, with its charts, and the card with the best tasks on the page of an array."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, render
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_address, get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.arrays.selectors import arrays_visible_to
from deployments.comparisons.code_difference import compare_code
from deployments.comparisons.rules import ComparedRun, Comparison, Goal, MetricColumn, format_parameters
from deployments.comparisons.selectors import ARRAY_INFO, RUNS_MAX, SelectedRuns
from deployments.comparisons.services import LIST, ComparisonRequest, build_csv_response, compare_runs
from deployments.comparisons.summaries import SummaryLoader
from deployments.exec.services import EXEC
from deployments.metrics.rules.numbers import format_value
from deployments.rules.states import TERMINAL
from node.pages.requests import require_page_capabilities

BEST_TASKS_SHOWN: Final = 5

# People cannot tell more colours apart. comparison.css has them.
RUNS_DRAWN: Final = 8


@require_safe
@login_required
@never_cache
def comparison_page(request: HttpRequest) -> HttpResponse:
    """Show the table and the overlaid curves of the runs that the query names, or save the table."""
    require_page_capabilities(request, LIST)
    is_csv = request.GET.get("as") == "csv"
    try:
        asked = ComparisonRequest.parse(request.GET)
        selected = asked.select_runs(get_caller_identity(request))
        # live.js fetches the page again at once, and only that request waits for other machines.
        may_wait = is_csv or "X-Live" in request.headers
        comparison = _compare(request, selected, asked, may_wait=may_wait, curves=RUNS_DRAWN)
        if is_csv:
            return build_csv_response(comparison)
    except Refusal as refusal:
        context = {"refusal": refusal}
        return render(request, "comparisons/page.html", context, status=refusal.status)
    rows, is_reversed = build_run_rows(comparison), "reverse" in request.GET
    ranks_highest_first = comparison.sort is not None and comparison.sort.goal is Goal.HIGHEST
    return render(
        request,
        "comparisons/page.html",
        {
            "comparison": comparison,
            "arrays": selected.arrays,
            "rows": rows,
            # The heading turns only the table around. The ranking still decides the best run and the curves.
            "table_rows": _reverse_rows(rows) if is_reversed and comparison.sort else rows,
            "is_reversed": is_reversed,
            "is_descending": ranks_highest_first != is_reversed,
            "charts": build_charts(comparison, rows),
            "runs_drawn": RUNS_DRAWN,
            "is_settled": not comparison.notes and all(job.status in TERMINAL for job in selected.jobs),
            "has_commits": any(run.commit for run in comparison.runs),
        },
    )


@require_safe
@login_required
@never_cache
def code_difference_page(request: HttpRequest) -> HttpResponse:
    """Show how the code of the two runs that the query names differs."""
    require_page_capabilities(request, EXEC)
    template = "comparisons/code.html"
    try:
        difference = compare_code(get_caller_identity(request), request.GET.getlist("run"))
    except Refusal as refusal:
        return render(request, template, {"refusal": refusal}, status=refusal.status)
    context = {
        "difference": difference,
        "sides": [("from", difference.before), ("to", difference.after)],
        "shown": [file for file in difference.files if file.patch],
        "named": [file for file in difference.files if not file.patch],
    }
    return render(request, template, context)


@require_safe
@login_required
@never_cache
def best_tasks_card(request: HttpRequest, array: str) -> HttpResponse:
    """Return the card, which is empty for an array without metrics, and for one with too many tasks to rank."""
    require_page_capabilities(request, ARRAY_INFO)
    identity = get_caller_identity(request)
    array_row = get_object_or_404(arrays_visible_to(identity), pk=array)
    context: dict[str, object] = {"it": array_row}
    if array_row.total <= RUNS_MAX:
        asked = ComparisonRequest(keys=(array_row.pk,))
        try:
            comparison = _compare(request, asked.select_runs(identity), asked, may_wait=True, curves=0)
        except Refusal:
            raise Http404("the array was deleted") from None
        context |= {"comparison": comparison, "rows": build_run_rows(comparison)[:BEST_TASKS_SHOWN]}
    return render(request, "comparisons/best_tasks.html", context)


def _reverse_rows(rows: list[RunRow]) -> list[RunRow]:
    """Return the worst run first. Those without the sorted metric stay at the end."""
    return [row for row in reversed(rows) if row.cells[0].last] + [
        row for row in rows if not row.cells[0].last
    ]


def _compare(
    request: HttpRequest, selected: SelectedRuns, asked: ComparisonRequest, *, may_wait: bool, curves: int
) -> Comparison:
    identity = get_caller_identity(request)
    loader = SummaryLoader(identity, source="web", remote_addr=get_caller_address(request), may_wait=may_wait)
    return compare_runs(identity, selected, asked, loader, curves=curves)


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
