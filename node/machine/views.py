"""Pages of one node: details, samples, onboarding, offboarding, drain."""

from __future__ import annotations

from typing import TypeVar

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.db.models import Model, QuerySet
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.utils import timezone
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.actors import invocation
from node.allowance.views import allowance_posted, allowances_panel
from node.capability.views import capability_panel
from node.firewall.selectors import standing_of
from node.machine.forms import OnboardForm
from node.machine.rules.hardware import HardwareFacts
from node.machine.selectors import (
    GPU_CHARTS,
    WINDOWS,
    gpu_series,
    list_gpu_rows,
    node_meters,
    others,
    series,
)
from node.models import Node
from node.pages.requests import demand, invoke, refusals_told
from node.selectors import (
    node_events_visible_to,
    node_option,
    nodes_visible_to,
    ports_visible_to,
    reservations_visible_to,
)
from node.workers.selectors import away_since, node_state

Row = TypeVar("Row", bound=Model)
ONBOARD = "/dms/node/onboarding/onboard"
OFFBOARD = "/dms/node/onboarding/offboard"
DRAIN = "/dms/node/drain"
SHOWN = 100


def _nodes(request: HttpRequest) -> QuerySet[Node]:
    return (
        nodes_visible_to(get_caller_identity(request))
        .select_related("onboarding", "identity")
        .order_by("name")
    )


def _of(node: Node, rows: QuerySet[Row]) -> QuerySet[Row]:
    return rows.filter(node=node)


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def node_detail(request: HttpRequest, pk: str) -> HttpResponse:
    """Show one node: its hardware, offer, allowances, reservations and timeline. A POST gives or withdraws an
    allowance."""
    identity = get_caller_identity(request)
    node = get_object_or_404(_nodes(request), pk=pk)
    wrong = None
    if request.method == "POST" and (wrong := allowance_posted(request, node)) is None:
        return redirect("node", pk=node.pk)
    context = {
        "node": node,
        "option": node_option(node),
        "state": node_state(node),
        "since": away_since(node),
        "facts": HardwareFacts.parse(node.hardware),
        "traits": HardwareFacts.parse(node.hardware).cpu,
        "meters": node_meters(node),
        "gpus": list_gpu_rows(node, identity),
        "gpu_charts": [(name, title, unit) for name, (title, unit, _) in GPU_CHARTS.items()],
        "others": others(node, identity),
        "capability": capability_panel(node, identity),
        "standing": standing_of(node),
        "allowances": allowances_panel(request, node, wrong),
        "reservations": list(_of(node, reservations_visible_to(identity)).order_by("-created_at")[:SHOWN]),
        "ports": list(_of(node, ports_visible_to(identity)).order_by("port")[:SHOWN]),
        "events": list(_of(node, node_events_visible_to(identity)).order_by("-at", "-id")[:SHOWN]),
        "window": request.GET.get("window", "hour"),
        "windows": tuple(WINDOWS),
    } | _offers(identity)
    return render(request, "node/detail.html", context, status=422 if wrong else 200)


@require_safe
@login_required
def node_samples(request: HttpRequest, pk: str) -> JsonResponse:
    """Return the usage of a machine as series for a chart: `window` hour, day or week; `series` their names.

    With `gpu`, it is a figure of each GPU: load, memory, temperature or power.
    """
    node = get_object_or_404(_nodes(request), pk=pk)
    window = WINDOWS.get(request.GET.get("window", ""), WINDOWS["hour"])
    if (figure := request.GET.get("gpu", "")) in GPU_CHARTS:
        return JsonResponse(gpu_series(node, timezone.now(), window, figure))
    answer = series(node, timezone.now(), window)
    if names := request.GET.get("series"):
        answer["series"] = [line for line in answer["series"] if line["name"] in names.split(",")]
    return JsonResponse(answer)


@login_required
@require_http_methods(["GET", "POST"])
def node_onboard(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the onboarding form; a POST onboards the machine or changes what it offers."""
    node = get_object_or_404(_nodes(request), pk=pk)
    demand(request, ONBOARD)
    form = OnboardForm(request.POST or None, node=node)
    if request.method == "POST" and form.is_valid():
        try:
            invoke(request, ONBOARD, form.payload(), node=node)
        except Refusal as refusal:
            form.refuse(refusal)
        else:
            messages.success(request, f"{node.name} now offers these resources.")
            return redirect("node", pk=node.pk)
    context = {"node": node, "form": form, "change": hasattr(node, "onboarding")}
    return render(request, "node/onboard.html", context, status=422 if form.errors else 200)


@login_required
@require_POST
def node_offboard(request: HttpRequest, pk: str) -> HttpResponse:
    """Offboard the machine."""
    node = get_object_or_404(_nodes(request), pk=pk)
    with refusals_told(request):
        invoke(request, OFFBOARD, {}, node=node)
        messages.success(request, f"{node.name} no longer offers resources.")
    return redirect("node", pk=node.pk)


@login_required
@require_POST
def node_drain(request: HttpRequest, pk: str) -> HttpResponse:
    """Start to drain the machine, or let it accept work again."""
    node = get_object_or_404(_nodes(request), pk=pk)
    asked = request.POST
    payload = {
        "Drain": not asked.get("off"),
        "Reason": asked.get("reason", ""),
        "Stop": asked.get("services") == "stop",
        "Move": asked.get("services") == "move",
        "NoticeSeconds": asked.get("notice") or None if asked.get("services") == "move" else None,
    }
    with refusals_told(request):
        answer = invoke(request, DRAIN, payload, node=node)
        messages.success(
            request, f"{node.name} {'is being drained' if answer['Draining'] else 'accepts work again'}."
        )
    return redirect("node", pk=node.pk)


def _offers(identity: Identity) -> dict[str, bool]:
    return {
        "may_onboard": invocation.may(identity, ONBOARD),
        "may_offboard": invocation.may(identity, OFFBOARD),
        "may_drain": invocation.may(identity, DRAIN),
    }
