"""The page "Lending"."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import date

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils import timezone
from django.views.decorators.http import require_http_methods

from capabilities.caller import identity_of
from deployments.billing.cost.rules.amounts import Sum, in_words
from deployments.billing.cost.rules.spans import month_of, second
from deployments.billing.cost.selectors import accounts
from deployments.billing.usage import charts
from deployments.remote.lending import rules
from deployments.remote.lending.behaviors import PAUSE, STATUS
from deployments.remote.lending.messages import LentMachine
from deployments.remote.lending.selectors import core_hours_given, lending_of
from node.firewall.selectors import standings
from node.pages.requests import demand, invoke, refusals_told
from node.pages.rules.columns import Course, day_label
from node.pages.rules.formats import in_unit
from node.selectors import host_node

SHUTDOWN = "/dms/node/deployment/shutdown"
DAYS = 30


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def lending(request: HttpRequest) -> HttpResponse:
    """Show what runs here for other sites. A POST pauses, resumes, or stops one of their deployments."""
    demand(request, STATUS)
    if request.method == "POST":
        with refusals_told(request):
            _act(request)
        return redirect("lending")
    now = lending_of(identity_of(request))
    by_day, by_site = core_hours_given(timezone.now(), DAYS)
    context = {
        "now": now,
        "host": host_node(),
        "firewalls": standings() if now.sites or now.work else (),
        "machines": [(one, _portions(one)) for one in now.machines],
        "prices": sorted({one.price for one in now.machines}),
        "days": DAYS,
        "given": in_unit(sum(by_day.values())),
        "given_to": [
            (name, in_unit(by_site[name])) for name in sorted(by_site, key=lambda one: -by_site[one])
        ],
        "earned": _earned(request),
        "chart": _chart(by_day) if by_site else None,
    }
    return render(request, "deployments/lending.html", context)


def _act(request: HttpRequest) -> None:
    if key := request.POST.get("stop"):
        invoke(request, SHUTDOWN, {"ID": key})
        messages.info(request, "It is being stopped, and its site is told.")
    elif wish := request.POST.get("pause"):
        invoke(request, PAUSE, {"Pause": wish == "1"})
        if wish != "1":  # the page itself says that lending is paused
            messages.success(request, "Your machines take work from other sites again.")


def _earned(request: HttpRequest) -> list[str]:
    """Return what other sites owe for this month, in each currency."""
    now, found = timezone.now(), Sum()
    for account in accounts(identity_of(request), month_of(second(now)), now):
        found.add(0, account.given.exact)
    return [in_words(one) for one in found.exact]


def _chart(by_day: Mapping[date, float]) -> Course:
    labels = [day_label(day) for day in by_day]
    series = [("other sites", list(by_day.values()))]
    return charts.columns(charts.RESOURCES["cores"], series, labels, each="day")


def _portions(machine: LentMachine) -> list[rules.Portion]:
    amounts = (machine.offered, machine.lent, machine.own)
    found = (
        rules.Portion("Cores", "cores", *(one.cpu_centicores for one in amounts)),
        rules.Portion("Memory", "GiB", *(one.ram_bytes for one in amounts)),
        rules.Portion("Disk", "GiB", *(one.disk_bytes for one in amounts)),
        rules.Portion("GPUs", "", *(one.gpus for one in amounts)),
    )
    return [one for one in found if one.offered]
