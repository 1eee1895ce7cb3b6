"""Pages of the site's nodes: the list, and the command that adds a worker node."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_http_methods, require_safe

from capabilities.caller import identity_of
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import is_root
from node.machine.rules.hardware import HardwareFacts
from node.pages.requests import invoke
from node.peers.services.peers import own_addresses
from node.selectors import nodes_visible_to
from node.site.rules import invitation_warnings, only_here
from node.workers.selectors import away_since, node_state

INVITE = "/dms/node/workers/invite"


@require_safe
@login_required
def node_list(request: HttpRequest) -> HttpResponse:
    """Show the nodes of this site."""
    return _page(request)


def node_rows(identity: Identity) -> list[dict[str, Any]]:
    """Return the site's nodes, each with its state, its hardware, and whether it is the host node."""
    now = timezone.now()
    nodes = list(nodes_visible_to(identity).select_related("onboarding", "identity").order_by("name"))
    host = min(nodes, key=lambda node: (node.created_at, node.pk), default=None)
    return [
        {
            "node": node,
            "state": node_state(node, now),
            "since": away_since(node, now),
            "facts": HardwareFacts.parse(node.hardware),
            "host": node is host,
        }
        for node in nodes
    ]


def _page(request: HttpRequest, status: int = 200, **more: Any) -> HttpResponse:
    identity = identity_of(request)
    context = {"rows": node_rows(identity), "may_invite": is_root(identity)}
    return render(request, "node/list.html", context | more, status=status)


@never_cache
@login_required
@require_http_methods(["GET", "POST"])
def node_invite(request: HttpRequest) -> HttpResponse:
    """Create the command for another machine, and show it this one time."""
    if request.method != "POST":
        return _page(request)
    name = request.POST.get("node", "").strip()
    try:
        made, addresses = invoke(request, INVITE, {"Node": name}), own_addresses()
        # The page has its own words for this warning, with a link.
        made["Warnings"] = [text for text in made["Warnings"] if text not in invitation_warnings(addresses)]
        return _page(request, made=made, made_for=name, only_here=only_here(addresses))
    except Refusal as refusal:
        return _page(request, refusal.status, invite_refusal=refusal, made_for=name)
