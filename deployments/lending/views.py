"""The page "Lending"."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils import timezone
from django.utils.text import capfirst
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from deployments.costs.rules.amounts import CostSum, format_money
from deployments.costs.rules.spans import compute_month_span, to_epoch_second
from deployments.costs.selectors import list_site_accounts
from deployments.lending import rules
from deployments.lending.behaviors import CLEAR_CACHES, PAUSE, STATUS
from deployments.lending.messages import LentMachine
from deployments.lending.pauses import list_pauses
from deployments.lending.selectors import (
    list_borrowing_guests,
    load_lending_status,
    sum_lent_core_hours,
)
from deployments.models import LendingPause
from deployments.rules.guest_disk import describe_cleared_caches
from deployments.usage import charts
from node.actors import invocation
from node.firewall.selectors import list_firewall_statuses
from node.models import Node, Reservation
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.rules.charts import ColumnChart, format_day_label
from node.pages.rules.formats import format_rounded_number
from node.profile.rules.preferences import KEEP_AWAKE
from node.selectors import host_node

SHUTDOWN = "/dms/node/deployment/shutdown"
REVOKE_COMPUTER = "/dms/computer/revoke"
# For each button beside a guest account: its behavior, and the message after it.
ACCOUNT_ACTIONS = {
    "end": ("/dms/node/peers/end", "The agreement has ended, and the guest's work is being stopped."),
    "block": ("/dms/node/peers/block", "The guest is blocked. Their running work goes on."),
    "unblock": ("/dms/node/peers/unblock", "The guest is no longer blocked."),
}
DAYS = 30


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def lending(request: HttpRequest) -> HttpResponse:
    """Show what runs here for guests. A POST pauses or resumes lending, or acts on one guest or its work."""
    require_page_capabilities(request, STATUS)
    if request.method == "POST":
        with flash_refusals(request):
            _handle_post(request)
        return redirect("overview" if request.POST.get("from") == "home" else "lending")
    status = load_lending_status(get_caller_identity(request))
    by_day, by_site = sum_lent_core_hours(timezone.now(), DAYS)
    context = {
        "now": status,
        "host": host_node(),
        "firewalls": list_firewall_statuses() if status.sites or status.work else (),
        "machines": [(machine, _build_meters(machine)) for machine in status.machines],
        "lends": any(not (machine.draining or machine.pause) for machine in status.machines),
        "prices": sorted({machine.price for machine in status.machines}),
        "days": DAYS,
        "given": format_rounded_number(sum(by_day.values())),
        "given_to": [
            (name, format_rounded_number(by_site[name]))
            for name in sorted(by_site, key=lambda site: -by_site[site])
        ],
        "earned": _format_earnings(request),
        "chart": _build_chart(by_day) if by_site else None,
    }
    return render(request, "lending/page.html", context)


def _handle_post(request: HttpRequest) -> None:
    if key := request.POST.get("stop"):
        invoke_as_user(request, SHUTDOWN, {"ID": key})
        messages.info(request, "It is being stopped, and the guest is told.")
    elif site := request.POST.get("clear_caches"):
        response = invoke_as_user(request, CLEAR_CACHES, {"Site": site})
        outcome = describe_cleared_caches(response["ClearedBytes"], response["InUseBytes"])
        messages.info(request, f"{capfirst(outcome)}.")
    elif action := next((name for name in ACCOUNT_ACTIONS if name in request.POST), None):
        path, outcome = ACCOUNT_ACTIONS[action]
        invoke_as_user(request, path, {"DID": request.POST[action]})
        messages.success(request, outcome)
    elif computer_id := request.POST.get("revoke_computer"):
        invoke_as_user(request, REVOKE_COMPUTER, {"ID": computer_id})
        messages.success(request, "The computer can no longer reach this site.")
    elif choice := request.POST.get("pause"):
        pauses = choice != "0"
        scope = {"Node": request.POST.get("node", ""), "ForSeconds": request.POST.get("for") or None}
        invoke_as_user(request, PAUSE, {"Pause": pauses, "Now": choice == "now", **scope})
        if not pauses:  # the page itself says that lending is paused
            messages.success(request, "Your machines take work from guests again.")


@dataclass(frozen=True, slots=True)
class LendingBanner:
    """The banner on Home about lending this machine."""

    pause: LendingPause | None
    guests: int


def build_lending_banner(identity: Identity, node: Node) -> LendingBanner | None:
    """Return the banner for Home; None if there is nothing to take back, or if the person may not do so."""
    if not invocation.can_invoke(identity, PAUSE):
        return None
    pause = next((pause for pause in list_pauses(timezone.now()) if pause.covers(node.pk)), None)
    lines = Reservation.objects.filter(node=node, owner__kind__in=Identity.GUEST_KINDS)
    guests = lines.values("deployment_id").distinct().count()
    is_offered = hasattr(node, "onboarding") and node.draining_at is None
    # Taking the machine back also releases the sleep lock, which the owner's own work holds too.
    if pause or guests or node.preferences.get(KEEP_AWAKE) or (is_offered and list_borrowing_guests()):
        return LendingBanner(pause, guests)
    return None


def _format_earnings(request: HttpRequest) -> list[str]:
    """Return what guests owe for this month, in each currency."""
    now, total = timezone.now(), CostSum()
    for account in list_site_accounts(
        get_caller_identity(request), compute_month_span(to_epoch_second(now)), now
    ):
        total.add(0, account.given.exact)
    return [format_money(amount) for amount in total.exact]


def _build_chart(by_day: Mapping[date, float]) -> ColumnChart:
    labels = [format_day_label(day) for day in by_day]
    series = [("guests", list(by_day.values()))]
    return charts.build_reservation_chart(charts.RESOURCES["cores"], series, labels, step_name="day")


def _build_meters(machine: LentMachine) -> list[rules.LendingMeter]:
    amounts = (machine.offered, machine.lent, machine.own)
    meters = (
        rules.LendingMeter("Cores", "cores", *(amount.cpu_centicores for amount in amounts)),
        rules.LendingMeter("Memory", "GiB", *(amount.ram_bytes for amount in amounts)),
        rules.LendingMeter("Disk", "GiB", *(amount.disk_bytes for amount in amounts)),
        rules.LendingMeter("GPUs", "", *(amount.gpus for amount in amounts)),
    )
    return [meter for meter in meters if meter.offered]
