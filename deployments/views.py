"""Pages of deployments. They show what the person may see, and change things only by invoking behaviors."""

from __future__ import annotations

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import identity_of
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import is_root
from deployments.allocation.views import STATS, figures
from deployments.consent.rules import CONSENT_NEEDED
from deployments.consent.views import accept_posted, banner_of
from deployments.models import Deployment
from deployments.open.selectors import publications_of
from deployments.pages.allowances import give_posted, lacking_in, names_allowance
from deployments.pages.detail import deployment_page
from deployments.pages.listing import COLUMNS, listing, origins
from deployments.rules import states
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get, lacks_on, levels_of, visible_to
from deployments.services.succession import succession_of
from deployments.sharing.selectors import colleagues, parties
from deployments.sharing.teams import own_teams
from deployments.version.selectors import readable
from node.actors import invocation
from node.capability.rules.money import ABOVE_LIMIT
from node.machine.selectors import WINDOWS
from node.pages.requests import demand, invoke, refusals_told
from node.selectors import SEES_PEERS

INFO = "/dms/node/deployment/info"
LIST = "/dms/node/deployment/list"
NEW = "/dms/node/deployment/new"
SHUTDOWN = "/dms/node/deployment/shutdown"
START = "/dms/node/deployment/start"
ALLOCATION_ACTS = {"restart": "restarted", "stop": "stopped"}
DELETE = "/dms/node/deployment/delete"
LEAVE = "/dms/node/deployment/share/leave"
SHARE = "/dms/node/deployment/share"


@require_safe
@login_required
def deployment_list(request: HttpRequest) -> HttpResponse:
    """Show the deployments that the person may see, filtered and sorted by the query."""
    demand(request, LIST)
    identity = identity_of(request)
    context = {
        "listing": listing(identity, request.GET.dict()),
        "origins": origins(identity),
        "columns": COLUMNS,
        "may_deploy": invocation.may(identity, NEW),
    }
    return render(request, "deployments/list.html", context)


@require_safe
@login_required
def deployment_detail(request: HttpRequest, pk: str) -> HttpResponse:
    """Show one deployment. A name or the beginning of an id leads to the address with its id."""
    demand(request, INFO)
    identity = identity_of(request)
    rows = visible_to(identity).select_related("owner", "orchestrator", "team__organisation")
    deployment = rows.filter(pk=pk).first()
    if deployment is None:
        return deployment_named(request, pk)
    context: dict[str, object] = {
        "page": deployment_page(deployment, request.GET.get("event", ""), request.GET.dict()),
        "figures": figures(deployment) if invocation.may(identity, STATS) else None,
        "windows": tuple(WINDOWS),
        "may_shutdown": invocation.may(identity, SHUTDOWN) and not lacks_on(identity, deployment, SHUTDOWN),
        "may_start": invocation.may(identity, START) and not lacks_on(identity, deployment, START),
        "may_delete": invocation.may(identity, DELETE) and not lacks_on(identity, deployment, DELETE),
        "sees_peers": invocation.may(identity, SEES_PEERS),
        "sharing": _sharing(identity, deployment),
        "public": publications_of(deployment.pk),
        "succession": succession_of(deployment, identity),
        "may_leave": deployment.pk in levels_of(identity),
        **banner_of(request, deployment),
    }
    if context["may_start"] and deployment.status == states.FAILED and names_allowance(deployment.reasons):
        ensemble = readable(deployment.version_id)
        context["lacking"] = lacking_in(request, ensemble, deployment.owner) if ensemble else []
    return render(request, "deployments/detail.html", context)


@require_safe
@login_required
def deployment_named(request: HttpRequest, name: str, owner: str = "") -> HttpResponse:
    """Lead to the deployment that a name means, or to the list if it is not clear which one that is."""
    demand(request, INFO)
    key = f"{owner}/{name}" if owner else name
    try:
        return redirect("deployment", pk=deployment_get(identity_of(request), key).pk)
    except Refusal as refusal:
        if refusal.code == "not_found":
            raise Http404(refusal.detail) from refusal
        messages.error(request, refusal.told)
        return redirect("deployments")


def _sharing(identity: Identity, deployment: Deployment) -> dict[str, object] | None:
    """Return what the dialog "Share" shows; None for people who may not share the deployment."""
    owns = deployment.owner_id == identity.pk or is_root(identity)
    if not owns or not invocation.may(identity, SHARE):
        return None
    return {
        "with": parties(deployment),
        "levels": list(Level),
        "known": [*own_teams(identity, SHARE), *colleagues(identity)],
    }


@require_POST
@login_required
def deployment_share(request: HttpRequest, pk: str) -> HttpResponse:
    """Share a deployment with a person or a team, or end that."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    with refusals_told(request):
        name, level = request.POST.get("with", "").strip(), request.POST.get("level") or None
        answer = invoke(request, SHARE, {"ID": deployment.pk, "With": name, "Level": level})
        names = ", ".join(one["Name"] for one in answer["Shared"]) or "nobody"
        messages.info(request, f"{deployment.name} is shared with {names}.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_leave(request: HttpRequest, pk: str) -> HttpResponse:
    """Give up a deployment that somebody shares with the person."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    with refusals_told(request):
        answer = invoke(request, LEAVE, {"ID": deployment.pk})
        messages.info(request, f"{answer['Name']} is no longer shared with you.")
    return redirect("deployments")


@require_POST
@login_required
def deployment_shutdown(request: HttpRequest, pk: str) -> HttpResponse:
    """Shut a deployment down."""
    identity = identity_of(request)
    deployment = get_object_or_404(visible_to(identity), pk=pk)
    with refusals_told(request):
        invoke(request, SHUTDOWN, {"ID": deployment.pk})
        messages.info(request, f"{deployment.name} is being shut down.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_start(request: HttpRequest, pk: str) -> HttpResponse:
    """Start an ended deployment again, or ask first because of its price."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    try:
        give_posted(request, deployment.owner)
        accept_posted(request)
        answer = invoke(request, START, {"ID": deployment.pk, "Agreed": bool(request.POST.get("agreed"))})
    except Refusal as refusal:
        if refusal.code == ABOVE_LIMIT:
            return render(request, "deployments/start.html", {"it": deployment, "question": refusal.detail})
        if refusal.code == CONSENT_NEEDED and deployment.owner_id == identity_of(request).pk:
            return render(request, "deployments/start.html", {"it": deployment, **refusal.members})
        messages.error(request, refusal.told)
    else:
        messages.info(request, f"{', '.join(answer['Started'])} of {deployment.name} starts again.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_allocation(request: HttpRequest, pk: str) -> HttpResponse:
    """Restart or stop one allocation."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    act, name = request.POST.get("act", ""), request.POST.get("allocation", "")
    with refusals_told(request):
        if act not in ALLOCATION_ACTS:
            raise Refusal("invalid_request", f"there is no action {act[:20]!r}", hint="restart or stop")
        invoke(request, f"/dms/node/allocation/{act}", {"ID": deployment.pk, "AllocationName": name})
        messages.info(request, f"{name} is being {ALLOCATION_ACTS[act]}.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_delete(request: HttpRequest, pk: str) -> HttpResponse:
    """Delete an ended deployment."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    try:
        invoke(request, DELETE, {"ID": deployment.pk})
    except Refusal as refusal:
        messages.error(request, refusal.told)
        return redirect("deployment", pk=pk)
    messages.info(request, f"{deployment.name} is deleted.")
    return redirect("deployments")
