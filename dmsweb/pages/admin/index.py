"""The first page of the admin panel: the main lists with their counts, the machines, and what runs."""

from dataclasses import dataclass
from typing import Any

from django.http import HttpRequest
from django.utils import timezone

from capabilities.caller import get_caller_identity
from capabilities.models import Identity, Token
from deployments.models import Allocation
from deployments.pages.listing import build_deployment_rows, select_list_columns
from deployments.rules import states
from deployments.selectors import visible_to
from dmsweb.pages.admin.tokens import select_valid_tokens
from dmsweb.pages.navigation import ADMIN_LISTS, NavigationPage
from node.hosts.selectors import get_leader_node
from node.machines.rules.hardware import HardwareFacts
from node.models import PortReservation
from node.pages.rules.formats import format_count
from node.selectors import nodes_visible_to
from node.workers.selectors import compute_node_state, find_absence_start

SHOWN = 10


@dataclass(frozen=True, slots=True)
class ListTile:
    """A main list with its number of rows."""

    page: NavigationPage
    count: int
    note: str


def build_admin_index_context(request: HttpRequest) -> dict[str, Any]:
    """Return the counts, the machines and the unfinished deployments for the first page."""
    identity = get_caller_identity(request)
    unfinished = visible_to(identity).filter(status__in=states.UNFINISHED).order_by("-created_at")
    nodes = _build_node_rows(identity)
    return {
        "tiles": _count_main_lists([row["state"] for row in nodes]),
        "nodes": nodes,
        "rows": build_deployment_rows(list(select_list_columns(unfinished)[:SHOWN])),
        "total": unfinished.count(),
    }


def _count_main_lists(node_states: list[object]) -> list[ListTile]:
    allocations = Allocation.objects.filter(current=True)
    running_count = allocations.filter(status=Allocation.Status.RUNNING, node__lost_at=None).count()
    ports = PortReservation.objects.all()
    port_nodes = format_count(ports.values("node").distinct().count(), "node")
    nodes_page, allocations_page, ports_page, tokens_page = ADMIN_LISTS
    return [
        ListTile(nodes_page, len(node_states), f"{node_states.count('ready')} ready"),
        ListTile(allocations_page, allocations.count(), f"{running_count:,} running"),
        ListTile(ports_page, ports.count(), f"on {port_nodes}"),
        ListTile(tokens_page, Token.objects.count(), f"{select_valid_tokens().count():,} in force"),
    ]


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
