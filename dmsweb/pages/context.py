"""The context of every template: the site's name, the navigation, the node's state, and the layout.

Live pages fetch only a part of themselves, which has no layout.
"""

from typing import Any

from django.http import HttpRequest
from django.utils.functional import SimpleLazyObject

from capabilities.caller import get_caller_identity
from capabilities.config.numbers import NUMBERS
from dmsweb.pages.navigation import build_navigation
from node.hosts.rules import get_own_leader_term
from node.hosts.selectors import get_leader_node
from node.models import Node
from node.notices.selectors import list_unread_notices
from node.pages.rules.formats import format_time_span
from node.selectors import get_own_site_name
from node.workers.selectors import WITHOUT_WORKER, compute_node_state, measure_periodic_delay_s


def site(request: HttpRequest) -> dict[str, Any]:
    """Return the values of the layout. The partial answer to a live page has no frame."""
    identity = _find_identity(request)
    if request.headers.get("X-Live"):
        # A part that follows the node must name it again, or it would stop following after its first change.
        return {
            "layout": "bare.html",
            "identity": identity,
            "bar_node": SimpleLazyObject(lambda: find_request_host_node(request)),
        }
    if identity is None:
        # A request that reached no page, such as one with a wrong host, costs no query and learns no name.
        return {"layout": "base.html", "site_name": get_own_site_name() if request.resolver_match else ""}
    bar_context = build_status_bar_context(request)
    staff = bool(getattr(request.user, "is_staff", False))
    return bar_context | {
        "layout": "base.html",
        "identity": identity,
        "site_name": bar_context["bar_node"].name if bar_context["bar_node"] else "dmsweb",
        "navigation": build_navigation(identity, request.path, staff=staff),
    }


def build_status_bar_context(request: HttpRequest) -> dict[str, Any]:
    """Return the node and its state for the sidebar, and the number on the bell."""
    identity = get_caller_identity(request)
    # A guest can neither open the machine's page nor start its worker.
    machine = None if identity.is_guest_account else find_serving_node(request)
    state = compute_node_state(machine)
    unread = list_unread_notices(identity).count()
    return {
        "bar_node": find_request_host_node(request),
        "bar_machine": machine,
        "bar_state": state,
        "no_worker": state in WITHOUT_WORKER,
        "site_late": format_time_span(late)
        if (late := measure_periodic_delay_s()) >= NUMBERS.late_shown_s
        else "",
        "unread_notices": unread,
    }


def find_serving_node(request: HttpRequest) -> Node | None:
    """Return the node of the machine that answers: the leader, or else the host node."""
    return get_leader_node() if get_own_leader_term() else find_request_host_node(request)


def find_request_host_node(request: HttpRequest) -> Node | None:
    """Return the site's host node. A page and its frame share one query for it."""
    if not hasattr(request, "host_node"):
        nodes = Node.objects.select_related("onboarding", "identity").order_by("created_at", "pk")
        request.host_node = nodes.first()  # type: ignore[attr-defined]
    node: Node | None = request.host_node  # type: ignore[attr-defined]
    return node


def _find_identity(request: HttpRequest) -> Any:
    user = getattr(request, "user", None)
    if user is None or not user.is_authenticated:
        return None
    return get_caller_identity(request)
