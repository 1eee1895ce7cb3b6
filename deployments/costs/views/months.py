"""The pages of costs, budgets and statements, and their tables as files to save."""

import json
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from decimal import Decimal
from functools import partial
from tempfile import SpooledTemporaryFile
from typing import IO, Any, Final
from urllib.parse import urlencode

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_identity
from capabilities.models import Team
from capabilities.rules.refusal import Refusal
from deployments.costs import selectors
from deployments.costs.behaviors import statements
from deployments.costs.behaviors.costs import BUDGET_SET, BUDGETS, LIST, NAMES, build_cost_line
from deployments.costs.behaviors.statements import CONFIRM, INFO, PAID, build_statement_info
from deployments.costs.messages import StatementInfo
from deployments.costs.rules.amounts import HOUR_S, CostSum, format_billed_time, format_money
from deployments.costs.rules.lines import (
    REST,
    LinesBy,
    describe_balance,
    format_line_details,
    format_line_title,
    format_meter_reading,
    format_money_amounts,
    iter_month_csv_rows,
    iter_statement_csv_rows,
    parse_money_amounts,
)
from deployments.costs.rules.signed_documents import REFERENCE_MAX, Deed
from deployments.costs.rules.spans import (
    Span,
    compute_month_span,
    format_month,
    from_epoch_second,
    parse_month,
    split_into_days,
    to_epoch_second,
)
from deployments.costs.rules.statement import SIGNED, Body, StatementState
from deployments.costs.selectors import BillingSiteNames
from deployments.costs.services.budgets import (
    WARN_PERCENT,
    budgets_visible_to,
    compute_budget_usage,
    list_visible_budget_usage,
)
from deployments.models import Charge, Statement
from deployments.selectors import visible_to
from deployments.sharing.checks import CheckedStream, find_capability_refusal
from node.actors import invocation
from node.guests.agreement_selectors import query_account_holders
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.rules.charts import ColumnChart, build_column_chart, format_day_label
from node.pages.rules.spreadsheets import write_csv
from node.pages.storage_lists import PAGE_ROWS
from node.profile.rules.money import Money

GROUPS: Final = {
    LinesBy.PERSON: "People",
    LinesBy.TEAM: "Teams",
    LinesBy.DEPLOYMENT: "Deployments",
    LinesBy.MACHINE: "Machines",
}
SIDES: Final = {True: "given", False: "taken"}
OFFSET_MAX: Final = 1_000_000

CHUNK: Final = 1 << 16


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def costs(request: HttpRequest) -> HttpResponseBase:
    """Show a month with all other sites, or with one. A POST closes a period, or chooses whether names are told."""
    require_page_capabilities(request, LIST)
    if request.method == "POST":
        return _handle_post(request)
    viewer, now, names = get_caller_identity(request), timezone.now(), BillingSiteNames()
    try:
        month = parse_month(request.GET.get("month", ""), now)
    except Refusal:
        month = compute_month_span(to_epoch_second(now))
    by = next((grouping for grouping in LinesBy if grouping == request.GET.get("by")), LinesBy.PERSON)
    site = (
        site_param
        if (site_param := request.GET.get("site", "")[:160]).startswith("did:") and site_param.isprintable()
        else ""
    )
    rows = selectors.charges_visible_to(viewer, site)
    if request.GET.get("as") == "csv":
        lines = (
            build_cost_line(share, names).wire()
            for share in selectors.iter_visible_cost_shares(
                viewer, site, selectors.clip_span_to_now(month, now), by
            )
        )
        return build_csv_response(
            iter_month_csv_rows(format_month(month), by, lines), f"costs-{format_month(month)}-{by}", LIST
        )
    number = Paginator(range(OFFSET_MAX), PAGE_ROWS).get_page(request.GET.get("page")).number
    query = {"Month": format_month(month), "Site": site, "By": by, "Limit": PAGE_ROWS}
    response = invoke_as_user(request, LIST, query | {"Offset": (number - 1) * PAGE_ROWS})
    days = selectors.sum_charges_by_day(rows, month, now)
    if viewer.is_guest_account:  # it has taken what this site has given
        days = {not as_provider: sums for as_provider, sums in days.items()}
    charts = _build_charts(days, month)
    charted = next((key for key in charts if key == request.GET.get("chart")), next(iter(charts), ""))
    linked = [line["ID"] for line in response["Lines"] if by is LinesBy.DEPLOYMENT]
    peer = names.find_peer(site) if response["Whole"] else None
    context = {
        "month": from_epoch_second(month.start).date(),
        "before": format_month(compute_month_span(month.start - 1)),
        "following": format_month(compute_month_span(month.end)) if month.end <= to_epoch_second(now) else "",
        "whole": response["Whole"],
        "is_guest": viewer.is_guest_account,
        "site": site,
        "other": names.name(site)
        if site and (response["Whole"] or any(row["DID"] == site for row in response["Sites"]))
        else "",
        "peer": peer,
        "closable": peer is not None
        and selectors.load_unbilled_charges(site)[1]
        .filter(start__lt=min(month.end, to_epoch_second(now)))
        .exists(),
        "totals": [
            _build_total_cell(response["Sites"], side) for side in ("Given", "Taken")[not response["Whole"] :]
        ],
        "balance": _describe_debts(
            [money for site_costs in response["Sites"] for money in site_costs["Balance"]]
        ),
        "sites": [
            (
                site_costs,
                _format_cell(site_costs["Given"]),
                _format_cell(site_costs["Taken"]),
                describe_balance(site_costs["Balance"]),
            )
            for site_costs in response["Sites"]
        ],
        "statements": _list_statements(request, month, site),
        "budgets": []
        if site or month.end <= to_epoch_second(now)
        else compute_budget_usage(budgets_visible_to(viewer, own=True), now),
        "charts": {key: title for key, (title, _) in charts.items()},
        "charted": charted,
        "chart": charts[charted][1] if charts else None,
        "by": by,
        "groups": GROUPS,
        "rest": REST[by],
        "lines": [(line, _format_cell(line)) for line in response["Lines"]],
        "existing": set(visible_to(viewer).filter(pk__in=linked).values_list("pk", flat=True)),
        "page": Paginator(range(response["Total"]), PAGE_ROWS).get_page(number),
        "warn": WARN_PERCENT,
    }
    return render(request, "costs/month.html", context)


def _handle_post(request: HttpRequest) -> HttpResponse:
    site = request.POST.get("site", "")
    closes = "names" not in request.POST
    require_page_capabilities(request, statements.CLOSE if closes else NAMES)
    with flash_refusals(request):
        if closes:
            return redirect("statement", invoke_as_user(request, statements.CLOSE, {"Site": site})["ID"])
        share_names = request.POST["names"] == "1"
        invoke_as_user(request, NAMES, {"Site": site, "Tell": share_names})
        messages.success(
            request,
            f"The site is {'told' if share_names else 'not told'} whose work starts there from now on.",
        )
    return redirect(f"{reverse('costs')}?{urlencode({'site': site})}")


def _format_cell(figures: Mapping[str, Any]) -> dict[str, str]:
    return {
        "time": format_billed_time(figures["Seconds"]) if figures["Seconds"] else "",
        "money": format_money_amounts(figures["Amounts"]),
        "exact": " and ".join(
            [f"{figures['Seconds']:,} s", *map(str, parse_money_amounts(figures["Amounts"]))]
        ),
    }


def _sum_amounts(amount_lists: Iterable[Sequence[Mapping[str, str]]]) -> list[dict[str, str]]:
    cost = CostSum()
    for amounts in amount_lists:
        cost.add(0, parse_money_amounts(amounts))
    return [money.document() for money in cost.exact]


def _describe_debts(balances: Sequence[Mapping[str, str]]) -> str:
    """Write what other sites owe, and what is owed to them. The debt of one site does not pay another."""
    sides = (
        [[balance] for balance in balances if balance["amount"].startswith("-") == ours]
        for ours in (False, True)
    )
    return describe_balance(money for side in sides for money in _sum_amounts(side))


def _build_total_cell(sites: Sequence[Mapping[str, Any]], side: str) -> dict[str, str]:
    figures = {
        "Seconds": sum(site[side]["Seconds"] for site in sites),
        "Amounts": _sum_amounts(site[side]["Amounts"] for site in sites),
    }
    return {"side": side} | _format_cell(figures)


def _list_statements(
    request: HttpRequest, month: Span, site: str
) -> list[tuple[StatementInfo, dict[str, str]]]:
    """Return the statements of the month, after the earlier ones that wait for somebody."""
    if not invocation.can_invoke(get_caller_identity(request), statements.LIST):
        return []
    rows = Statement.objects.filter(start__lt=month.end).defer("document").order_by("start", "pk")
    rows = rows.exclude(start__lt=month.start, standing__in=(StatementState.PAID, StatementState.NOTHING_DUE))
    infos = [statements.build_statement_info(row) for row in (rows.filter(site=site) if site else rows)]
    return [(info, _format_cell(info.due.wire())) for info in infos]


def _build_charts(days: Mapping[bool, Sequence[CostSum]], month: Span) -> dict[str, tuple[str, ColumnChart]]:
    """Return a chart for each direction and currency, and for the hours, each with the words on its button."""
    labels, charts = [format_day_label(from_epoch_second(day.start)) for day in split_into_days(month)], {}
    for as_provider in sorted(days, reverse=True):
        side, sums = SIDES[as_provider], days[as_provider]
        for currency in sorted({name for day in sums for name in day.amounts}):
            values = [float(day.amounts.get(currency, 0)) for day in sums]
            chart = build_column_chart(
                f"{currency} {side} each day",
                [(side, values)],
                labels,
                partial(_format_chart_money, currency),
                period="day",
            )
            charts[f"{side}-{currency}"] = f"{currency} {side}", chart
        if any(hours := [day.seconds / HOUR_S for day in sums]):
            charts[side] = (
                f"Hours {side}",
                build_column_chart(
                    f"Hours {side} each day", [(side, hours)], labels, _format_chart_hours, period="day"
                ),
            )
    return charts


def _format_chart_money(currency: str, value: float) -> str:
    return format_money(Money(Decimal(f"{value:.8f}"), currency))


def _format_chart_hours(value: float) -> str:
    return format_billed_time(round(value * HOUR_S))


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def budgets(request: HttpRequest) -> HttpResponse:
    """Show the budgets with what is spent. A POST sets or removes one."""
    require_page_capabilities(request, BUDGETS)
    viewer, error = get_caller_identity(request), ""
    if request.method == "POST":
        require_page_capabilities(request, BUDGET_SET)
        try:
            invoke_as_user(
                request,
                BUDGET_SET,
                {"For": request.POST.get("holder", ""), "Amount": request.POST.get("amount", "")},
            )
            return redirect("budgets")
        except Refusal as refusal:
            error = refusal.detail_with_hint
    may_set = invocation.can_invoke(viewer, BUDGET_SET)
    people = query_account_holders()
    context = {
        "budgets": list_visible_budget_usage(viewer, timezone.now()),
        "holders": [*map(str, people), *map(str, Team.objects.select_related("organisation"))]
        if may_set
        else [],
        "warn": WARN_PERCENT,
        "fault": error,
        "entered": request.POST,
    }
    return render(request, "costs/budgets.html", context, status=400 if error else 200)


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def statement(request: HttpRequest, statement: str) -> HttpResponseBase:
    """Show a statement, or give it as a file. A POST marks it as paid, or confirms that."""
    require_page_capabilities(request, INFO)
    if request.method == "POST":
        require_page_capabilities(request, CONFIRM if "confirm" in request.POST else PAID)
    if (row := Statement.objects.filter(pk=statement).first()) is None:
        raise Http404("This site has no such statement.")
    if request.method == "POST":
        with flash_refusals(request):
            if "confirm" in request.POST:
                invoke_as_user(request, CONFIRM, {"ID": row.pk})
            else:
                invoke_as_user(
                    request, PAID, {"ID": row.pk, "Reference": request.POST.get("reference", "").strip()}
                )
        return redirect("statement", row.pk)
    signed = row.standing in SIGNED
    if signed and request.GET.get("as") == "csv":
        return build_csv_response(iter_statement_csv_rows(row.paper.statement), f"statement-{row.pk}", INFO)
    if signed and request.GET.get("as") == "json":
        response = HttpResponse(json.dumps(row.paper.wire(), indent=1), content_type="application/json")
        response.headers["Content-Disposition"] = f'attachment; filename="statement-{row.pk}.json"'
        return response
    context = {"row": row, "it": build_statement_info(row), "signed": signed, "reference_max": REFERENCE_MAX}
    if signed:
        paid = row.paper.find_act(Deed.PAY)
        context |= {
            "due": format_money_amounts(row.totals),
            "time": format_billed_time(row.seconds),
            "body": row.paper.statement,
            "lines": _format_lines(row, row.paper.statement),
            "paid": paid,
            "paid_there": paid is not None and paid.initiated_by == row.site,
        }
    return render(request, "costs/statement.html", context)


def _format_lines(row: Statement, body: Body) -> list[dict[str, object]]:
    """Return the lines in words, those that differ first. The requestor adds the names of its own people."""
    own = Charge.objects.filter(site=row.site, given=False, end__gte=row.start, start__lt=row.end)
    people = {} if row.given else dict(own.values_list("person", "person_name").distinct())
    named = (
        line.model_copy(update={"person_name": people.get(line.person) or line.person_name})
        for line in body.lines
    )
    return [
        {
            "title": format_line_title(line),
            "details": format_line_details(line),
            "differs": line.differs,
            "provider": format_meter_reading(line, line.provider, exact=True),
            "requestor": format_meter_reading(line, line.requestor, exact=True),
            "due": format_meter_reading(line, line.settled),
            "exact": format_meter_reading(line, line.settled, exact=True),
        }
        for line in sorted(named, key=lambda line: (not line.differs, line.name))
    ]


def build_csv_response(rows: Iterable[Mapping[str, str]], name: str, capability: str) -> HttpResponseBase:
    """Return rows as CSV, for as long as the caller has a capability."""
    file = SpooledTemporaryFile(CHUNK, "w+", encoding="utf-8", newline="")  # noqa: SIM115 - `chunks` closes it
    write_csv(file, rows)
    check = partial(find_capability_refusal, path=capability)
    response = CheckedStream(stream_text_file(file), check=check, content_type="text/csv; charset=utf-8")
    response.headers["Content-Disposition"] = f'attachment; filename="{name}.csv"'
    return response


async def stream_text_file(file: IO[str]) -> AsyncIterator[str]:
    """Yield the text of a file, and close it."""
    with file:
        file.seek(0)
        while chunk := file.read(CHUNK):
            yield chunk
