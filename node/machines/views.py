"""Pages of one node: details, samples, onboarding, offboarding, drain."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.db.models import Model, QuerySet
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.utils import timezone
from django.utils.text import capfirst
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.actors import invocation
from node.allowances.views import build_allowances_panel, handle_allowance_form
from node.firewall.selectors import get_firewall_status
from node.machines.forms import OnboardForm
from node.machines.rules.hardware import HardwareFacts
from node.machines.selectors import (
    GPU_CHARTS,
    WINDOWS,
    build_gpu_series,
    build_node_meters,
    build_node_usage_series,
    list_gpu_rows,
    summarize_external_usage,
)
from node.models import Node
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.profile.views import build_capability_panel, redirect_to_settings
from node.selectors import (
    format_node_option,
    node_events_visible_to,
    nodes_visible_to,
    ports_visible_to,
    reservations_visible_to,
)
from node.workers.selectors import compute_node_state, find_absence_start

ONBOARD = "/dms/node/onboarding/onboard"
OFFBOARD = "/dms/node/onboarding/offboard"
DRAIN = "/dms/node/drain"
SHOWN = 100
TAB_ICONS = {
    "overview": "server-2",
    "work": "stack-2",
    "usage": "chart-line",
    "settings": "adjustments",
    "events": "history",
}


def _list_visible_nodes(request: HttpRequest) -> QuerySet[Node]:
    return (
        nodes_visible_to(get_caller_identity(request))
        .select_related("onboarding", "identity")
        .order_by("name")
    )


def _filter_by_node[Row: Model](node: Node, rows: QuerySet[Row]) -> QuerySet[Row]:
    return rows.filter(node=node)


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def node_detail(request: HttpRequest, pk: str) -> HttpResponse:
    """Show a tab of a node's page. A POST gives or withdraws an allowance."""
    identity = get_caller_identity(request)
    node = get_object_or_404(_list_visible_nodes(request), pk=pk)
    invalid_form = None
    if request.method == "POST" and (invalid_form := handle_allowance_form(request, node)) is None:
        return redirect_to_settings(node)
    tab = "settings" if invalid_form else request.GET.get("tab", "")
    context = {
        "node": node,
        "tab": tab if tab in TAB_ICONS else "overview",
        "tabs": TAB_ICONS,
        "option": format_node_option(node),
        "state": compute_node_state(node),
        "since": find_absence_start(node),
        "facts": HardwareFacts.parse(node.hardware),
        "traits": HardwareFacts.parse(node.hardware).cpu,
        "meters": build_node_meters(node),
        "gpus": list_gpu_rows(node, identity),
        "gpu_charts": [(name, title, unit) for name, (title, unit, _) in GPU_CHARTS.items()],
        "others": summarize_external_usage(node, identity),
        "capability": build_capability_panel(node, identity),
        "standing": get_firewall_status(node),
        "allowances": build_allowances_panel(request, node, invalid_form),
        "reservations": list(
            _filter_by_node(node, reservations_visible_to(identity)).order_by("-created_at")[:SHOWN]
        ),
        "ports": list(_filter_by_node(node, ports_visible_to(identity)).order_by("port")[:SHOWN]),
        "events": list(
            _filter_by_node(node, node_events_visible_to(identity)).order_by("-at", "-id")[:SHOWN]
        ),
        "window": request.GET.get("window", "hour"),
        "windows": tuple(WINDOWS),
    } | _build_permission_flags(identity)
    return render(request, "node/detail.html", context, status=422 if invalid_form else 200)


@require_safe
@login_required
def node_samples(request: HttpRequest, pk: str) -> JsonResponse:
    """Return the usage of a machine as series for a chart: `window` hour, day or week; `series` their names.

    With `gpu`, it is a figure of each GPU: load, memory, temperature or power.
    """
    node = get_object_or_404(_list_visible_nodes(request), pk=pk)
    window = WINDOWS.get(request.GET.get("window", ""), WINDOWS["hour"])
    if (figure := request.GET.get("gpu", "")) in GPU_CHARTS:
        return JsonResponse(build_gpu_series(node, timezone.now(), window, figure))
    response = build_node_usage_series(node, timezone.now(), window)
    if names := request.GET.get("series"):
        response["series"] = [line for line in response["series"] if line["name"] in names.split(",")]
    return JsonResponse(response)


@login_required
@require_http_methods(["GET", "POST"])
def node_onboard(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the onboarding form; a POST onboards the machine or changes what it offers."""
    node = get_object_or_404(_list_visible_nodes(request), pk=pk)
    require_page_capabilities(request, ONBOARD)
    form = OnboardForm(request.POST or None, node=node)
    if request.method == "POST" and form.is_valid():
        try:
            response = invoke_as_user(request, ONBOARD, form.payload(), node=node)
        except Refusal as refusal:
            form.add_refusal_errors(refusal)
        else:
            messages.success(request, f"{node.name} now offers these resources.")
            flash_offer_notes(request, response.get("notes"))
            return redirect("node", pk=node.pk)
    context = {"node": node, "form": form, "change": hasattr(node, "onboarding")}
    return render(request, "node/onboard.html", context, status=422 if form.errors else 200)


def flash_offer_notes(request: HttpRequest, notes: list[str] | None) -> None:
    """Show the notes of an onboarding on the next page."""
    for note in notes or ():
        messages.info(request, capfirst(note))


@login_required
@require_POST
def node_offboard(request: HttpRequest, pk: str) -> HttpResponse:
    """Offboard the machine."""
    node = get_object_or_404(_list_visible_nodes(request), pk=pk)
    with flash_refusals(request):
        invoke_as_user(request, OFFBOARD, {}, node=node)
        messages.success(request, f"{node.name} no longer offers resources.")
    return redirect("node", pk=node.pk)


@login_required
@require_POST
def node_drain(request: HttpRequest, pk: str) -> HttpResponse:
    """Start to drain the machine, or let it accept work again."""
    node = get_object_or_404(_list_visible_nodes(request), pk=pk)
    data = request.POST
    payload = {
        "Drain": not data.get("off"),
        "Reason": data.get("reason", ""),
        "Stop": data.get("services") == "stop",
        "Move": data.get("services") == "move",
        "NoticeSeconds": data.get("notice") or None if data.get("services") == "move" else None,
    }
    with flash_refusals(request):
        response = invoke_as_user(request, DRAIN, payload, node=node)
        messages.success(
            request, f"{node.name} {'is being drained' if response['Draining'] else 'accepts work again'}."
        )
    return redirect("node", pk=node.pk)


def _build_permission_flags(identity: Identity) -> dict[str, bool]:
    return {
        "may_onboard": invocation.can_invoke(identity, ONBOARD),
        "may_offboard": invocation.can_invoke(identity, OFFBOARD),
        "may_drain": invocation.can_invoke(identity, DRAIN),
    }
