"""The page that shows who uses and holds which resources, also as a table for spreadsheets."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, tzinfo
from enum import StrEnum
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from deployments.selectors import deployment_get
from deployments.usage import charts
from deployments.usage.rules import (
    By,
    Line,
    Period,
    UsageAmounts,
    describe_sleep_savings,
    format_usage_figure,
    list_chart_steps,
)
from deployments.usage.selectors import list_usage, sum_sleep_savings
from node.actors import invocation
from node.models import Node
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.rules.spreadsheets import format_csv
from node.pages.storage_lists import PAGE_ROWS

LIST = "/dms/node/usage/list"
SHUTDOWN = "/dms/node/deployment/shutdown"
PERIODS = {
    Period.NOW: "Now",
    Period.DAY: "Last day",
    Period.WEEK: "Last week",
    Period.MONTH: "Last month",
}
GROUPS = {
    By.PERSON: "People",
    By.TEAM: "Teams",
    By.DEPLOYMENT: "Deployments",
    By.NODE: "Machines",
    By.SITE: "Sites",
}
FIGURES = {
    "cores": "Cores used",
    "cores_held": "Cores reserved",
    "memory": "Memory used",
    "memory_held": "Memory reserved",
    "disk": "Disk",
    "gpus_held": "GPUs",
}


def _read_choice[Choice: StrEnum](request: HttpRequest, name: str, default: Choice) -> Choice:
    """Return the value of a parameter, or the default if it is none of the choices."""
    value = request.GET.get(name, "")
    return next((choice for choice in type(default) if choice.value == value), default)


def _find_node(key: str) -> Node | None:
    try:
        return Node.objects.filter(pk=UUID(key)).first()
    except ValueError:
        return None


@require_safe
@login_required
def usage(request: HttpRequest) -> HttpResponse:
    """Show the usage in the groups and the order that the person chose."""
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    period, by = _read_choice(request, "period", Period.NOW), _read_choice(request, "by", By.PERSON)
    node = _find_node(request.GET.get("node", ""))
    now = period is Period.NOW
    moment, zone = timezone.now(), _get_user_zone(request)
    lines = list_usage(identity, by, period, moment, node=node, zone=None if now else zone)
    rows: list[dict[str, Any]] = [
        {"line": line, "name": line.name.lower(), **line.amounts.figures()} for line in lines
    ]
    sort = request.GET.get("sort", "")
    if (column := sort.removeprefix("-")) in {"name", *FIGURES}:
        rows.sort(key=lambda row: row[column], reverse=sort.startswith("-"))
    else:
        sort = "-cores"
    if request.GET.get("as") == "csv":
        return _build_csv_response(rows, by, period)
    page = Paginator(rows, PAGE_ROWS).get_page(request.GET.get("page"))
    resources = charts.list_reserved_resources(lines)
    context: dict[str, object] = {
        "page": page,
        "rows": [(row["line"], _format_cells(row, now=now)) for row in page],
        "sum": _format_cells(sum((line.amounts for line in lines), UsageAmounts()).figures(), now=now),
        "columns": [("name", GROUPS[by]), *FIGURES.items()],
        "listing": {"sort": sort},
        "period": period,
        "periods": PERIODS,
        "by": by,
        "groups": GROUPS,
        "node": node,
        "freed": describe_sleep_savings(
            sum_sleep_savings(identity, period, moment, node=node).figures(), now=now
        ),
        "may_stop": by is By.DEPLOYMENT and now and invocation.can_invoke(identity, SHUTDOWN),
        "totals": [_build_total(lines, resource, now=now) for resource in resources.values()],
    }
    if resources and not now:
        charted = next((key for key in resources if key == request.GET.get("chart")), next(iter(resources)))
        chart = charts.build_usage_chart(
            lines, resources[charted], period, list_chart_steps(period, moment, zone), zone
        )
        context |= {"chart": chart, "charted": charted, "resources": resources, "zone": zone}
    return render(request, "usage/page.html", context)


def _get_user_zone(request: HttpRequest) -> tzinfo:
    """Return the time zone that the person has chosen, else UTC."""
    try:
        return ZoneInfo(getattr(request.user, "time_zone", ""))
    except ValueError, OSError, ZoneInfoNotFoundError:
        return UTC


@dataclass(frozen=True, slots=True)
class ResourceTotal:
    """How much of a resource all lines have reserved and used, and who reserves most of it now."""

    title: str
    reserved: str
    used: str
    shares: list[charts.UsageBar]


def _build_total(lines: Sequence[Line], resource: charts.ChartResource, *, now: bool) -> ResourceTotal:
    figures = sum((line.amounts for line in lines), UsageAmounts()).figures()
    reserved, used = (
        name and format_usage_figure(name, figures[name], now=now)
        for name in (resource.reserved, resource.used)
    )
    return ResourceTotal(
        resource.title, reserved, used, charts.build_usage_bars(lines, resource) if now else []
    )


def _format_cells(figures: dict[str, Any], *, now: bool) -> list[tuple[str, str]]:
    """Return the title and the text of each column."""
    return [(title, format_usage_figure(name, figures[name], now=now)) for name, title in FIGURES.items()]


def _build_csv_response(rows: list[dict[str, Any]], by: By, period: Period) -> HttpResponse:
    """Return the rows as a table for spreadsheets, with the unit in the names of the columns."""
    times = "" if period is Period.NOW else "_hours"
    table = (
        {by.value: row["line"].name, "id": row["line"].id, "owner": row["line"].owner}
        | {
            f"{name}{'_gib' if name.startswith(('memory', 'disk')) else ''}{times}": round(row[name], 4)
            for name in FIGURES
        }
        for row in rows
    )
    response = HttpResponse(format_csv(table), content_type="text/csv; charset=utf-8")
    response.headers["Content-Disposition"] = f'attachment; filename="usage-{by}-{period}.csv"'
    return response


@require_POST
@login_required
def usage_stop(request: HttpRequest) -> HttpResponse:
    """Stop a deployment of the list."""
    with flash_refusals(request):
        deployment = deployment_get(get_caller_identity(request), request.POST.get("deployment", ""))
        invoke_as_user(request, SHUTDOWN, {"ID": deployment.pk})
        messages.info(request, f"{deployment.name} is stopping.")
    return redirect(f"{reverse('usage')}?by={By.DEPLOYMENT}")
