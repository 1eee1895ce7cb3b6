"""The overview, the state in the top bar, and the page with a terminal inside an allocation."""

from __future__ import annotations

import secrets

from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.csrf import ensure_csrf_cookie
from django.views.decorators.http import require_safe

from capabilities.caller import identity_of
from capabilities.people.joining import requests_for
from deployments.allocation.requests import allocation_or_404
from deployments.exec.services import EXEC
from deployments.models import Deployment
from deployments.pages.listing import deployment_rows, light, totals_of
from deployments.pages.quota import quota_meters
from deployments.rules import states
from deployments.selectors import lacks_on, latest_events, visible_to
from deployments.views import INFO, LIST, NEW
from dmsweb.pages.context import bar, host_of
from node.actors import invocation
from node.machine.selectors import node_meters
from node.peers.selectors.summary import summary
from node.selectors import node_events_visible_to
from node.workers.selectors import node_state

SHOWN = 8
ONBOARD = "/dms/node/onboarding/onboard"
JOIN = "/dms/node/peers/join"


@require_safe
@login_required
def overview(request: HttpRequest) -> HttpResponse:
    """Show Home: the person's deployments, the site's machine and the latest events."""
    identity = identity_of(request)
    node = host_of(request)
    mine = visible_to(identity) if invocation.may(identity, LIST) else Deployment.objects.none()
    unfinished = list(light(mine.filter(status__in=states.UNFINISHED)).order_by("-created_at")[:SHOWN])
    recent: list[object] = []
    if len(unfinished) < SHOWN:
        ended = light(mine.filter(status__in=states.TERMINAL)).order_by("-created_at")
        unfinished += list(ended[: SHOWN - len(unfinished)])
    rows = deployment_rows(unfinished)
    if invocation.may(identity, INFO):
        recent += latest_events(identity, SHOWN)
    if node is not None:
        recent += list(node_events_visible_to(identity).filter(node=node).order_by("-at", "-id")[:SHOWN])
    recent.sort(key=lambda event: event.at, reverse=True)  # type: ignore[attr-defined]
    meters = node_meters(node) if node else []
    may_onboard = invocation.may(identity, ONBOARD)
    context = {
        "node": node,
        "node_state": node_state(node),
        "meters": meters,
        "totals": totals_of(mine.filter(status__in=states.UNFINISHED)),
        "rows": rows,
        "quota": quota_meters(identity),
        "events": recent[:SHOWN],
        "join_requests": requests_for(identity)[:SHOWN],
        "network": summary(identity),
        "may_join": invocation.may(identity, JOIN),
        "may_onboard": may_onboard,
        "may_offer": may_onboard and not meters,
        "may_deploy": invocation.may(identity, NEW),
    }
    return render(request, "pages/overview.html", context)


@require_safe
@login_required
def bar_state(request: HttpRequest) -> HttpResponse:
    """Return the node's state in the bar and the notice of a missing worker, which live pages fetch."""
    return render(request, "parts/bar_live.html", bar(request))


@require_safe
@login_required
@ensure_csrf_cookie
def terminal(request: HttpRequest, pk: str, allocation: str) -> HttpResponse:
    """Show a terminal in the allocation to people who may run commands there."""
    identity = identity_of(request)
    found = allocation_or_404(identity, pk, allocation)
    deployment = found.deployment
    if not invocation.may(identity, EXEC):
        raise PermissionDenied(f"you need the capability {EXEC} to run commands in allocations")
    if why := lacks_on(identity, deployment, EXEC):
        raise PermissionDenied(f"you need the capability {EXEC} to run commands in this allocation: {why}")
    nonce = secrets.token_urlsafe(18)
    context = {"deployment": deployment, "allocation": found, "style_nonce": nonce, "exec_path": EXEC}
    response = render(request, "pages/terminal.html", context)
    response.style_nonce = nonce  # type: ignore[attr-defined]
    response.headers["Cache-Control"] = "no-store"
    return response
