"""Views of the resource use of allocations, and the lookup of the allocation that a URL names."""

from typing import Any

from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, render
from django.utils import timezone
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.allocations.selectors import load_current_usage
from deployments.models import Allocation, Deployment
from deployments.selectors import get_allocation_by_name, visible_to
from node.machines.selectors import WINDOWS
from node.pages.requests import invoke_as_user, require_page_capabilities

STATS = "/dms/node/allocation/stats"
SHOWN = 50


def load_usage_rows(deployment: Deployment) -> list[dict[str, Any]]:
    """Return the current resource use of the first fifty running allocations."""
    running = deployment.allocations.filter(status=Allocation.Status.RUNNING)
    rows = running.select_related("deployment", "node").order_by("level", "pk")[:SHOWN]
    usage = load_current_usage(rows, timezone.now())
    return [usage[row.pk] | {"copy": row.name} for row in rows]


@require_safe
@login_required
def deployment_stats(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the current resource use of the allocations. The page reloads this part with every new sample."""
    require_page_capabilities(request, STATS)
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    context = {"it": deployment, "figures": load_usage_rows(deployment)}
    return render(request, "deployments/stats_now.html", context)


@require_safe
@login_required
def deployment_series(request: HttpRequest, pk: str) -> JsonResponse:
    """Return the history of the allocation that the request names, for charts. `window` is hour, day or week."""
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    window = WINDOWS.get(request.GET.get("window", ""), WINDOWS["hour"])
    payload = {
        "EnsembleID": deployment.pk,
        "AllocationName": request.GET.get("allocation", ""),
        "From": (timezone.now() - window).isoformat(),
        "Limit": 1,
    }
    try:
        return JsonResponse(invoke_as_user(request, STATS, payload))
    except Refusal as refusal:
        return JsonResponse(refusal.to_problem(), status=refusal.status)


def get_allocation_or_404(identity: Identity, deployment_id: str, name: str) -> Allocation:
    """Return an allocation of a deployment that the identity may see."""
    deployment = get_object_or_404(visible_to(identity), pk=deployment_id)
    try:
        return get_allocation_by_name(deployment, name)
    except Refusal as refusal:
        raise Http404(refusal.detail) from refusal
