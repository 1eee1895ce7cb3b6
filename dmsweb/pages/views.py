"""The overview, and the state in the top bar."""

from __future__ import annotations

from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.http import require_safe

from capabilities.caller import identity_of
from capabilities.people.joining import requests_for
from deployments.lending.behaviors import STATUS as LENDING
from deployments.models import Deployment, LendingPause
from deployments.pages.listing import deployment_rows, light, totals_of
from deployments.pages.quota import quota_meters
from deployments.rules import states
from deployments.selectors import latest_events, listed_for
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
    mine = listed_for(identity) if invocation.may(identity, LIST) else Deployment.objects.none()
    unfinished = list(light(mine.filter(status__in=states.UNFINISHED)).order_by("-created_at")[:SHOWN])
    if len(unfinished) < SHOWN:
        ended = light(mine.filter(status__in=states.TERMINAL)).order_by("-created_at")
        unfinished += list(ended[: SHOWN - len(unfinished)])
    lines = latest_events(identity, SHOWN) if invocation.may(identity, INFO) else []
    # The same queries read the deployments of the table and those that only an event names.
    others = {line.deployment for line in lines} - set(unfinished)
    rows = deployment_rows([*unfinished, *others])
    recent: list[object] = [*lines]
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
        "rows": rows[: len(unfinished)],
        "groups": {row.deployment.pk: row.groups for row in rows},
        "quota": quota_meters(identity),
        "events": recent[:SHOWN],
        "join_requests": requests_for(identity)[:SHOWN],
        "network": summary(identity),
        "lending_paused": invocation.may(identity, LENDING) and LendingPause.objects.exists(),
        "may_join": invocation.may(identity, JOIN),
        "may_onboard": may_onboard,
        "may_offer": may_onboard and not meters,
        "may_deploy": invocation.may(identity, NEW),
    }
    return render(request, "pages/overview.html", context)


@require_safe
@login_required
def bar_state(request: HttpRequest) -> HttpResponse:
    """Return the node's state in the bar, the bell and the warning of a missing worker, which live pages fetch."""
    return render(request, "parts/bar_live.html", bar(request))
