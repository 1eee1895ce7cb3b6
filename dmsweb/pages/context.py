"""The context of every template: the navigation, the node's state, and the layout.

Live pages fetch only a part of themselves, which has no layout.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from django.http import HttpRequest
from django.urls import NoReverseMatch, reverse

from capabilities.caller import identity_of
from capabilities.services import is_root
from node.actors.invocation import may
from node.models import Node
from node.selectors import SEES_PEERS
from node.workers.selectors import WITHOUT_WORKER, node_state

# Pages that an entry of the navigation leads to, although their addresses do not begin with its own.
BELOW = {"volumes": ("images",), "nodes": ("jobs",), "people": ("teams",)}


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of the navigation; `key` is the letter after `g` that opens it."""

    title: str
    icon: str
    url: str
    active: bool
    key: str = ""


def navigation(
    path: str,
    *,
    root: bool,
    staff: bool,
    deployments: bool,
    volumes: bool = False,
    people: bool = False,
    peers: bool = False,
) -> list[Entry]:
    """Return the navigation entries that the person may open."""
    wanted = [
        ("Overview", "home", "overview", "o", True),
        ("Deployments", "stack-2", "deployments", "d", deployments),
        ("Usage", "chart-line", "usage", "u", deployments),
        ("Volumes", "database", "volumes", "v", volumes),
        ("Nodes", "server-2", "nodes", "n", True),
        ("Capabilities", "certificate", "capabilities", "c", True),
        ("People", "users", "people", "p", people),
        ("Peers", "topology-star-3", "peers", "s", peers),
        ("Audit", "list-details", "audit", "a", root),
        ("Settings", "settings", "admin:index", "", staff),
    ]
    entries = []
    for title, icon, name, key, shown in wanted:
        if not shown:
            continue
        try:
            url = reverse(name)
        except NoReverseMatch:
            continue
        pages = (url, *map(reverse, BELOW.get(name, ())))
        active = path == "/" if url == "/" else path.startswith(pages)
        entries.append(Entry(title, icon, url, active, key))
    return entries


def site(request: HttpRequest) -> dict[str, Any]:
    """Return the values of the layout. The partial answer to a live page has no bar at the top."""
    if request.headers.get("X-Live"):
        return {"layout": "bare.html", "identity": _identity(request)}
    identity = _identity(request)
    if identity is None:
        return {"layout": "base.html"}
    root = is_root(identity)
    return {
        "layout": "base.html",
        "identity": identity,
        "navigation": navigation(
            request.path,
            root=root,
            staff=bool(getattr(request.user, "is_staff", False)),
            deployments=may(identity, "/dms/node/deployment/list"),
            volumes=may(identity, "/dms/node/volume/list"),
            people=may(identity, "/dms/user/list"),
            peers=may(identity, SEES_PEERS),
        ),
    } | bar()


def bar() -> dict[str, Any]:
    """Return the node and its state for the bar."""
    node = Node.objects.select_related("onboarding").order_by("created_at").first()
    state = node_state(node)
    return {"bar_node": node, "bar_state": state, "no_worker": state in WITHOUT_WORKER}


def _identity(request: HttpRequest) -> Any:
    user = getattr(request, "user", None)
    if user is None or not user.is_authenticated:
        return None
    return identity_of(request)
