"""The page of one statement."""

from __future__ import annotations

import json

from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import redirect, render
from django.views.decorators.http import require_http_methods

from deployments.billing.cost.behaviors.statements import CONFIRM, INFO, PAID, info_of
from deployments.billing.cost.rules.amounts import hours_in_words
from deployments.billing.cost.rules.lines import (
    details_of,
    money_words,
    reading_words,
    statement_rows,
    title_of,
)
from deployments.billing.cost.rules.papers import REFERENCE_MAX, Deed
from deployments.billing.cost.rules.statement import SIGNED, Body
from deployments.billing.cost.views.tables import spreadsheet
from deployments.models import Charge, Statement
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities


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
        return spreadsheet(statement_rows(row.paper.statement), f"statement-{row.pk}", INFO)
    if signed and request.GET.get("as") == "json":
        answer = HttpResponse(json.dumps(row.paper.wire(), indent=1), content_type="application/json")
        answer.headers["Content-Disposition"] = f'attachment; filename="statement-{row.pk}.json"'
        return answer
    context = {"row": row, "it": info_of(row), "signed": signed, "reference_max": REFERENCE_MAX}
    if signed:
        paid = row.paper.act(Deed.PAY)
        context |= {
            "due": money_words(row.totals),
            "time": hours_in_words(row.seconds),
            "body": row.paper.statement,
            "lines": _lines(row, row.paper.statement),
            "paid": paid,
            "paid_there": paid is not None and paid.initiated_by == row.site,
        }
    return render(request, "deployments/cost/statement.html", context)


def _lines(row: Statement, body: Body) -> list[dict[str, object]]:
    """Return the lines in words, those that differ first. The requestor adds the names of its own people."""
    own = Charge.objects.filter(site=row.site, given=False, end__gte=row.start, start__lt=row.end)
    people = {} if row.given else dict(own.values_list("person", "person_name").distinct())
    named = (
        one.model_copy(update={"person_name": people.get(one.person) or one.person_name})
        for one in body.lines
    )
    return [
        {
            "title": title_of(one),
            "details": details_of(one),
            "differs": one.differs,
            "provider": reading_words(one, one.provider, exact=True),
            "requestor": reading_words(one, one.requestor, exact=True),
            "due": reading_words(one, one.settled),
            "exact": reading_words(one, one.settled, exact=True),
        }
        for one in sorted(named, key=lambda one: (not one.differs, one.name))
    ]
