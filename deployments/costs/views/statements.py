"""The page of one statement."""

import json

from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import redirect, render
from django.views.decorators.http import require_http_methods

from deployments.costs.behaviors.statements import CONFIRM, INFO, PAID, build_statement_info
from deployments.costs.rules.amounts import format_billed_time
from deployments.costs.rules.lines import (
    format_line_details,
    format_line_title,
    format_meter_reading,
    format_money_amounts,
    iter_statement_csv_rows,
)
from deployments.costs.rules.signed_documents import REFERENCE_MAX, Deed
from deployments.costs.rules.statement import SIGNED, Body
from deployments.costs.views.tables import build_csv_response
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
