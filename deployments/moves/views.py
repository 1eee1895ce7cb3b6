"""The page "Move". It shows what would move before anything does."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.costs.views.prices import invoke_with_answers
from deployments.engine.update.changes import map_running_nodes
from deployments.pages.tabs.header import DeploymentHeader
from deployments.rules.consent import CONSENT_NEEDED
from deployments.updates.pages.views import get_permitted_deployment
from node.pages.requests import invoke_as_user
from node.profile.rules.money import ABOVE_LIMIT
from node.selectors import nodes_visible_to, peers_visible_to

MOVE = "/dms/node/deployment/move"
SITES_SHOWN = 200


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def deployment_move(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the form. A POST says what would move, or with `move` begins that."""
    deployment, form = get_permitted_deployment(request, pk, MOVE), request.POST
    sites = peers_visible_to(get_caller_identity(request)).filter(blocked_at=None).order_by("name")
    context: dict[str, object] = {
        "it": deployment,
        "head": DeploymentHeader(request, deployment, "settings", alone=True),
        "places": sorted(map_running_nodes(deployment).items()),
        "machines": nodes_visible_to(get_caller_identity(request)).filter(left_at=None).order_by("name"),
        "sites": sites[:SITES_SHOWN],
        "to": form.get("to", ""),
        "chosen": form.getlist("node"),
        "from_copy": bool(form.get("from_copy")),
    }
    status = 200
    if request.method == "POST":
        payload = {
            "ID": pk,
            "To": form.get("to", ""),
            "Nodes": form.getlist("node"),
            "FromCopy": context["from_copy"],
        }
        try:
            context["route"] = invoke_as_user(request, MOVE, payload | {"DryRun": True})
            if "move" in form and invoke_with_answers(request, MOVE, payload)["Nodes"]:
                messages.info(request, f"{deployment.name} begins to move.")
                return redirect("deployment", pk=pk)
        except Refusal as refusal:
            status = refusal.status
            if refusal.code == CONSENT_NEEDED and deployment.owner_id == get_caller_identity(request).pk:
                context["consent"] = refusal.members["consent"]
            else:
                context["question" if refusal.code == ABOVE_LIMIT else "refusal"] = refusal
    return render(request, "moves/move.html", context, status=status)
