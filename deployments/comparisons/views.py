"""The page that compares runs, and the card with the best tasks on the page of an array."""

from typing import Final

from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, render
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_address, get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.arrays.selectors import arrays_visible_to
from deployments.comparisons.charts import RUNS_DRAWN, RunRow, build_charts, build_run_rows
from deployments.comparisons.code_difference import compare_code
from deployments.comparisons.rules.goals import Goal
from deployments.comparisons.rules.table import Comparison
from deployments.comparisons.selectors import ARRAY_INFO, RUNS_MAX, SelectedRuns
from deployments.comparisons.services import LIST, ComparisonRequest, build_csv_response, compare_runs
from deployments.comparisons.summaries import SummaryLoader
from deployments.exec.services import EXEC
from deployments.rules.states import TERMINAL
from node.pages.requests import require_page_capabilities

BEST_TASKS_SHOWN: Final = 5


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
