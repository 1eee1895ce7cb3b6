"""Pages of machine capability: run a benchmark; set price, location and preferences."""

from typing import Any

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import reverse
from django.views.decorators.http import require_http_methods, require_POST

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.actors import invocation
from node.models import BenchmarkRun, Node
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.profile import services
from node.profile.forms import CapabilityForm, format_opening_hours
from node.profile.rules.benchmark import FIGURE_LABELS, format_benchmark_figure
from node.profile.services import describe_location_source, find_node_rates, place_of
from node.selectors import nodes_visible_to

BENCHMARK = "/dms/node/benchmark"
CAPABILITY = "/dms/node/capability/set"
PREFERENCES = "/dms/node/preferences/set"


def build_capability_panel(node: Node, identity: Identity) -> dict[str, Any]:
    """Return what the panel on the node's page shows. Preferences name people, so only those who may set them see
    them."""
    last_benchmark, newest = (
        services.find_latest_finished_benchmark(node),
        services.find_latest_benchmark(node),
    )
    may_set = invocation.can_invoke(identity, PREFERENCES)
    return {
        "place": place_of(node),
        "located": describe_location_source(node),
        "price": rates.words if (rates := find_node_rates(node)) else "",
        "figures": _list_figures(last_benchmark),
        "measured": last_benchmark,
        "measuring": newest if newest and newest.status in services.OPEN else None,
        "not_measured": newest if newest and newest.status == "failed" else None,
        "outdated": last_benchmark is not None and not services.is_benchmark_current(last_benchmark, node),
        "preferences": node.preferences if may_set else {},
        "hours": format_opening_hours(node.preferences.get("opening_hours", {})),
        "may_measure": invocation.can_invoke(identity, BENCHMARK),
        "may_set": may_set and invocation.can_invoke(identity, CAPABILITY),
    }


def _list_figures(last_benchmark: BenchmarkRun | None) -> list[tuple[str, dict[str, Any]]]:
    results = last_benchmark.results if last_benchmark else {}
    return [
        (FIGURE_LABELS.get(name, name), figure | {"shown": format_benchmark_figure(figure)})
        for name, figure in results.items()
    ]


def redirect_to_settings(node: Node) -> HttpResponse:
    """Redirect to the tab Settings of the machine's page."""
    return redirect(f"{reverse('node', args=[node.pk])}?tab=settings")


def _get_visible_node(request: HttpRequest, pk: str) -> Node:
    return get_object_or_404(nodes_visible_to(get_caller_identity(request)), pk=pk)


@login_required
@require_POST
def node_benchmark(request: HttpRequest, pk: str) -> HttpResponse:
    """Start a benchmark of the machine."""
    node = _get_visible_node(request, pk)
    with flash_refusals(request):
        invoke_as_user(request, BENCHMARK, {}, node=node)
        messages.success(request, f"{node.name} is being measured. The figures will appear here.")
    return redirect_to_settings(node)


@login_required
@require_http_methods(["GET", "POST"])
def node_capability(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the form of price, location and preferences; a POST sets them."""
    node = _get_visible_node(request, pk)
    require_page_capabilities(request, CAPABILITY, PREFERENCES)
    form = CapabilityForm(request.POST if request.method == "POST" else None, node=node)
    if request.method == "POST" and form.is_valid():
        refused = False
        for path, payload in (
            (CAPABILITY, form.build_capability_payload()),
            (PREFERENCES, form.build_preferences_payload()),
        ):
            try:
                invoke_as_user(request, path, payload, node=node)
            except Refusal as refusal:
                form.add_refusal_errors(refusal)
                refused = True
        if not refused:
            messages.success(request, f"{node.name} uses these settings for its next bids.")
            return redirect_to_settings(node)
    context = {"node": node, "form": form}
    return render(request, "profile/form.html", context, status=422 if form.errors else 200)
