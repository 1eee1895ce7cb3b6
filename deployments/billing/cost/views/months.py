"""The pages "Costs" and "Budgets"."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from functools import partial
from typing import Any, Final
from urllib.parse import urlencode

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.http import HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_identity
from capabilities.models import Identity, Team
from capabilities.rules.refusal import Refusal
from deployments.billing.cost import selectors
from deployments.billing.cost.behaviors import statements
from deployments.billing.cost.behaviors.costs import BUDGET_SET, BUDGETS, LIST, NAMES, line_of
from deployments.billing.cost.messages import StatementInfo
from deployments.billing.cost.rules.amounts import HOUR_S, Sum, hours_in_words, in_words
from deployments.billing.cost.rules.lines import (
    REST,
    LinesBy,
    balance_words,
    money_in,
    money_words,
    month_rows,
)
from deployments.billing.cost.rules.spans import (
    Span,
    days_of,
    moment,
    month_name,
    month_named,
    month_of,
    second,
)
from deployments.billing.cost.rules.statement import StatementState
from deployments.billing.cost.services.budgets import WARN_PERCENT, budgets_visible_to, uses, uses_listed
from deployments.billing.cost.services.exchange import SINCE
from deployments.billing.cost.services.sites import Names
from deployments.billing.cost.views.tables import spreadsheet
from deployments.models import Statement
from deployments.selectors import visible_to
from node.actors import invocation
from node.capability.rules.money import Money
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.rules.columns import ColumnChart, build_column_chart, format_day_label
from node.pages.storage_lists import PAGE_ROWS

GROUPS: Final = {
    LinesBy.PERSON: "People",
    LinesBy.TEAM: "Teams",
    LinesBy.DEPLOYMENT: "Deployments",
    LinesBy.MACHINE: "Machines",
}
SIDES: Final = {True: "given", False: "taken"}
OFFSET_MAX: Final = 1_000_000


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def costs(request: HttpRequest) -> HttpResponseBase:
    """Show a month with all other sites, or with one. A POST closes a period, or chooses whether names are told."""
    require_page_capabilities(request, LIST)
    if request.method == "POST":
        return _act(request)
    viewer, now, names = get_caller_identity(request), timezone.now(), Names()
    try:
        month = month_named(request.GET.get("month", ""), now)
    except Refusal:
        month = month_of(second(now))
    by = next((one for one in LinesBy if one == request.GET.get("by")), LinesBy.PERSON)
    site = (
        given
        if (given := request.GET.get("site", "")[:160]).startswith("did:") and given.isprintable()
        else ""
    )
    rows = selectors.charges_visible_to(viewer, site)
    if request.GET.get("as") == "csv":
        lines = (
            line_of(one, names).wire() for one in selectors.shares(rows, selectors.so_far(month, now), by)
        )
        return spreadsheet(month_rows(month_name(month), by, lines), f"costs-{month_name(month)}-{by}", LIST)
    number = Paginator(range(OFFSET_MAX), PAGE_ROWS).get_page(request.GET.get("page")).number
    asked = {"Month": month_name(month), "Site": site, "By": by, "Limit": PAGE_ROWS}
    answer = invoke_as_user(request, LIST, asked | {"Offset": (number - 1) * PAGE_ROWS})
    charts = _charts(selectors.course(rows, month, now), month)
    charted = next((key for key in charts if key == request.GET.get("chart")), next(iter(charts), ""))
    linked = [line["ID"] for line in answer["Lines"] if by is LinesBy.DEPLOYMENT]
    peer = names.find_peer(site) if answer["Whole"] else None
    signs = peer is not None and peer.has_min_release(SINCE)
    context = {
        "month": moment(month.start).date(),
        "before": month_name(month_of(month.start - 1)),
        "following": month_name(month_of(month.end)) if month.end <= second(now) else "",
        "whole": answer["Whole"],
        "site": site,
        "other": names.name(site) if site and (answer["Whole"] or answer["Sites"]) else "",
        "peer": peer,
        "signs": signs,
        "closable": signs
        and selectors.unstated(site)[1].filter(start__lt=min(month.end, second(now))).exists(),
        "totals": [_total(answer["Sites"], side) for side in ("Given", "Taken")[not answer["Whole"] :]],
        "balance": _owed([money for one in answer["Sites"] for money in one["Balance"]]),
        "sites": [
            (one, _cell(one["Given"]), _cell(one["Taken"]), balance_words(one["Balance"]))
            for one in answer["Sites"]
        ],
        "statements": _statements(request, month, site),
        "budgets": []
        if site or month.end <= second(now)
        else uses(budgets_visible_to(viewer, own=True), now),
        "charts": {key: title for key, (title, _) in charts.items()},
        "charted": charted,
        "chart": charts[charted][1] if charts else None,
        "by": by,
        "groups": GROUPS,
        "rest": REST[by],
        "lines": [(one, _cell(one)) for one in answer["Lines"]],
        "existing": set(visible_to(viewer).filter(pk__in=linked).values_list("pk", flat=True)),
        "page": Paginator(range(answer["Total"]), PAGE_ROWS).get_page(number),
        "warn": WARN_PERCENT,
    }
    return render(request, "deployments/cost/month.html", context)


def _act(request: HttpRequest) -> HttpResponse:
    site = request.POST.get("site", "")
    closes = "names" not in request.POST
    require_page_capabilities(request, statements.CLOSE if closes else NAMES)
    with flash_refusals(request):
        if closes:
            return redirect("statement", invoke_as_user(request, statements.CLOSE, {"Site": site})["ID"])
        tell = request.POST["names"] == "1"
        invoke_as_user(request, NAMES, {"Site": site, "Tell": tell})
        messages.success(
            request, f"The site is {'told' if tell else 'not told'} whose work starts there from now on."
        )
    return redirect(f"{reverse('costs')}?{urlencode({'site': site})}")


def _cell(figures: Mapping[str, Any]) -> dict[str, str]:
    return {
        "time": hours_in_words(figures["Seconds"]) if figures["Seconds"] else "",
        "money": money_words(figures["Amounts"]),
        "exact": " and ".join([f"{figures['Seconds']:,} s", *map(str, money_in(figures["Amounts"]))]),
    }


def _summed(each: Iterable[Sequence[Mapping[str, str]]]) -> list[dict[str, str]]:
    found = Sum()
    for amounts in each:
        found.add(0, money_in(amounts))
    return [one.document() for one in found.exact]


def _owed(balances: Sequence[Mapping[str, str]]) -> str:
    """Write what other sites owe, and what is owed to them. The debt of one site does not pay another."""
    each = ([[one] for one in balances if one["amount"].startswith("-") == ours] for ours in (False, True))
    return balance_words(money for side in each for money in _summed(side))


def _total(sites: Sequence[Mapping[str, Any]], side: str) -> dict[str, str]:
    figures = {
        "Seconds": sum(one[side]["Seconds"] for one in sites),
        "Amounts": _summed(one[side]["Amounts"] for one in sites),
    }
    return {"side": side} | _cell(figures)


def _statements(request: HttpRequest, month: Span, site: str) -> list[tuple[StatementInfo, dict[str, str]]]:
    """Return the statements of the month, after the earlier ones that wait for somebody."""
    if not invocation.can_invoke(get_caller_identity(request), statements.LIST):
        return []
    rows = Statement.objects.filter(start__lt=month.end).defer("document").order_by("start", "pk")
    rows = rows.exclude(start__lt=month.start, standing__in=(StatementState.PAID, StatementState.NOTHING_DUE))
    found = [statements.info_of(row) for row in (rows.filter(site=site) if site else rows)]
    return [(one, _cell(one.due.wire())) for one in found]


def _charts(days: Mapping[bool, Sequence[Sum]], month: Span) -> dict[str, tuple[str, ColumnChart]]:
    """Return a chart for each direction and currency, and for the hours, each with the words on its button."""
    labels, found = [format_day_label(moment(day.start)) for day in days_of(month)], {}
    for given in sorted(days, reverse=True):
        side, sums = SIDES[given], days[given]
        for currency in sorted({name for day in sums for name in day.amounts}):
            values = [float(day.amounts.get(currency, 0)) for day in sums]
            chart = build_column_chart(
                f"{currency} {side} each day",
                [(side, values)],
                labels,
                partial(_money, currency),
                period="day",
            )
            found[f"{side}-{currency}"] = f"{currency} {side}", chart
        if any(hours := [day.seconds / HOUR_S for day in sums]):
            found[side] = (
                f"Hours {side}",
                build_column_chart(f"Hours {side} each day", [(side, hours)], labels, _hours, period="day"),
            )
    return found


def _money(currency: str, value: float) -> str:
    return in_words(Money(Decimal(f"{value:.8f}"), currency))


def _hours(value: float) -> str:
    return hours_in_words(round(value * HOUR_S))


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def budgets(request: HttpRequest) -> HttpResponse:
    """Show the budgets with what is spent. A POST sets or removes one."""
    require_page_capabilities(request, BUDGETS)
    viewer, fault = get_caller_identity(request), ""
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
            fault = refusal.detail_with_hint
    may_set = invocation.can_invoke(viewer, BUDGET_SET)
    people = Identity.objects.filter(kind=Identity.Kind.USER).order_by("name")
    context = {
        "budgets": uses_listed(viewer, timezone.now()),
        "holders": [*map(str, people), *map(str, Team.objects.select_related("organisation"))]
        if may_set
        else [],
        "warn": WARN_PERCENT,
        "fault": fault,
        "entered": request.POST,
    }
    return render(request, "deployments/cost/budgets.html", context, status=400 if fault else 200)
