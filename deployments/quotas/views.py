"""Views of quotas: the person's own quota as meters, and a form with all quotas for administrators."""

from dataclasses import dataclass

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from deployments.costs.services.prices import find_price_limit
from deployments.costs.views.prices import LIMIT
from deployments.quotas.rules import KINDS, LimitKind
from deployments.quotas.services import load_account_limits, sum_quota_usage
from node.actors import invocation
from node.pages.requests import flash_refusals, invoke_as_user
from node.pages.rules.charts import Meter

LIST = "/dms/node/quota/list"
SET = "/dms/node/quota/set"
REQUEST_FIELDS = dict(
    zip(
        (kind.field for kind in KINDS),
        ("Deployments", "Cores", "Memory", "Disk", "GPUs", "RunningTimeSeconds"),
        strict=True,
    )
)


@dataclass(frozen=True, slots=True)
class QuotaMeter(Meter):
    """A meter that shows how much of one limit is used."""

    sentence: str = ""

    @property
    def text(self) -> str:
        """The sentence beside the meter."""
        return self.sentence


def build_quota_meters(identity: Identity) -> list[Meter]:
    """Return one meter for each limit of a person, or an empty list without limits."""
    limits = load_account_limits(identity)[0]
    if not limits:
        return []
    used = sum_quota_usage([identity])[identity.pk]
    meters: list[Meter] = []
    for kind in KINDS[:-1]:
        limit, have = getattr(limits, kind.field), getattr(used, kind.field)
        if limit is not None:
            text = kind.format_usage(have, limit)
            meters.append(
                QuotaMeter(
                    kind.noun[:1].upper() + kind.noun[1:],
                    limit,
                    have,
                    0,
                    0,
                    "",
                    f"{have:,} of {limit:,}",
                    sentence=text,
                )
            )
    return meters


def describe_running_time_limit(identity: Identity) -> str:
    """Return how long a deployment of a person may run, or an empty text without a limit."""
    limit = load_account_limits(identity)[0].running_time_s
    return "" if limit is None else KINDS[-1].format_amount(limit)


@login_required
@require_http_methods(["GET", "POST"])
def quota_page(request: HttpRequest) -> HttpResponse:
    """Show the person's own quota, and to administrators all quotas. A POST changes the limits."""
    identity = get_caller_identity(request)
    if request.method == "POST":
        payload = {
            request_field: text
            for field, request_field in REQUEST_FIELDS.items()
            if (text := request.POST.get(field, "").strip())
        }
        with flash_refusals(request):
            invoke_as_user(request, SET, payload | {"Identity": request.POST.get("identity", "")})
            messages.success(request, "The new limits apply from now on.")
        return redirect("quota")
    context = {
        "meters": build_quota_meters(identity),
        "running_time": describe_running_time_limit(identity),
        "kinds": KINDS,
        "rows": _build_quota_rows(request) if invocation.can_invoke(identity, LIST) else [],
        "may_set": invocation.can_invoke(identity, SET),
        "may_limit": invocation.can_invoke(identity, LIMIT),
        "price_limit": find_price_limit(identity) or "",
    }
    return render(request, "quotas/page.html", context)


def _build_quota_rows(request: HttpRequest) -> list[tuple[str, str, list[tuple[LimitKind, str]]]]:
    response = invoke_as_user(request, LIST, {})
    rows = [("", "everybody", [(kind, _format_limit(kind, response["Everybody"])) for kind in KINDS])]
    for item in response["Quotas"]:
        cells = []
        for kind in KINDS:
            used = item["Used"].get(kind.field)
            limits = item["Limits"]
            text = (
                _format_limit(kind, limits)
                if used is None
                else kind.format_usage(used, limits.get(kind.field))
            )
            cells.append((kind, text))
        rows.append((item["Identity"], item["Name"], cells))
    return rows


def _format_limit(kind: LimitKind, limits: dict[str, int | None]) -> str:
    value = limits.get(kind.field)
    return "no limit" if value is None else "no limit" if value < 0 else kind.format_amount(value)
