"""The first page of the admin panel with the main job, and the panel's pages about capability tokens."""

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.utils import timezone

from capabilities.admin import TokenAdmin
from capabilities.caller import get_caller_identity
from capabilities.models import Identity, Token
from deployments.pages.listing import build_deployment_rows, select_list_columns
from deployments.rules import states
from deployments.selectors import visible_to
from dmsweb.pages.caps import GRANT, capabilities, capabilities_do
from node.actors.invocation import can_invoke
from node.admin import invoke_and_report
from node.hosts.selectors import get_leader_node
from node.machine.rules.hardware import HardwareFacts
from node.pages.panel import render_in_admin
from node.selectors import nodes_visible_to
from node.workers.selectors import compute_node_state, find_absence_start

REVOKE = "/dms/cap/revoke"
SHOWN = 10


def build_admin_index_context(request: HttpRequest) -> dict[str, Any]:
    """Return the machines and the unfinished deployments for the first page."""
    identity = get_caller_identity(request)
    unfinished = visible_to(identity).filter(status__in=states.UNFINISHED).order_by("-created_at")
    return {
        "nodes": _build_node_rows(identity),
        "rows": build_deployment_rows(list(select_list_columns(unfinished)[:SHOWN])),
        "total": unfinished.count(),
    }


class GrantingTokenAdmin(TokenAdmin):
    """Capability tokens, which behaviors grant and revoke."""

    actions = ["revoke"]

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Return whether the person may grant capabilities."""
        return can_invoke(get_caller_identity(request), GRANT)

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> HttpResponse:
        """Show the page of capabilities; its forms grant, check and revoke."""
        return render_in_admin(capabilities_do if request.method == "POST" else capabilities, request)

    @admin.action(description="Revoke")
    def revoke(self, request: HttpRequest, rows: QuerySet[Any]) -> None:
        """Revoke the chosen tokens, and with them those that rest on them."""
        for row in rows:
            invoke_and_report(request, REVOKE, {"ID": row.pk}, f"The token of {row.owner}", "is revoked")


admin.site.unregister(Token)
admin.site.register(Token, GrantingTokenAdmin)


def _build_node_rows(identity: Identity) -> list[dict[str, object]]:
    """Return the site's nodes, each with its state, its hardware, and whether it is the host node."""
    now = timezone.now()
    nodes = list(nodes_visible_to(identity).select_related("onboarding", "identity").order_by("name"))
    host = get_leader_node() if nodes else None
    return [
        {
            "node": node,
            "state": compute_node_state(node, now),
            "since": find_absence_start(node, now),
            "facts": HardwareFacts.parse(node.hardware),
            "host": node == host,
        }
        for node in nodes
    ]
