"""The site and the routes with which the access matrix is checked."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from inspect import getclosurevars
from typing import Any

from django.db import transaction
from django.test import Client
from django.urls import get_resolver
from django.views.generic.edit import ProcessFormView

from deployments.models import Deployment

START = "(start)"


@dataclass
class AccessScene:
    """A site with a team's deployment, and a client for each who comes."""

    deployment: Deployment
    node: str
    clients: dict[str, Client] = field(default_factory=dict)
    bearers: dict[str, Client] = field(default_factory=dict)
    revoked: str = ""
    invitation: str = ""
    array: str = "0" * 32
    # The keys of further rows, by the first part of their routes.
    keys: dict[str, str] = field(default_factory=dict)

    def client(self, who: str, path: str) -> Client:
        """Return who comes as browser or, below /api/ and for the revoked token, with a token."""
        if path.startswith("/api/") or path == "/metrics":
            return self.bearers[who]
        return self.clients[who]


@contextmanager
def roll_back_changes() -> Iterator[None]:
    """Take back whatever a probe has changed."""
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


@cache
def list_routes() -> dict[str, tuple[str, str]]:
    """Return every method of every route outside the admin: by its entry, the method and the pattern's text."""
    found: dict[str, tuple[str, str]] = {}

    def walk(patterns: Any, before: str) -> None:
        for pattern in patterns:
            text = before + str(pattern.pattern)
            if text.startswith("admin/"):
                continue
            if hasattr(pattern, "url_patterns"):
                walk(pattern.url_patterns, text)
                continue
            key = text.replace("^", "").replace("/?$", "/").replace("$", "") or START
            for method in list_methods(pattern.callback):
                found[key if method == "GET" else f"{method}:{key}"] = method, text

    walk(get_resolver().url_patterns, "")
    return found


def list_methods(view: Any) -> set[str]:
    """Return which methods a view takes, but for HEAD and OPTIONS, which tell no more than GET."""
    kind = getattr(view, "cls", None) or getattr(view, "view_class", None)
    if hasattr(view, "actions"):
        taken = {name.upper() for name in view.actions}
    elif kind:
        taken = {name.upper() for name in kind.http_method_names if hasattr(kind, name)}
        if getattr(kind, "put", None) is ProcessFormView.put:
            taken.remove("PUT")  # Django's other name for the POST of a form.
    else:
        taken = {"GET", "POST"}
        while view is not None:
            # Where `require_http_methods` and its like keep what they let through.
            taken = set(getclosurevars(view).nonlocals.get("request_method_list", taken))
            view = getattr(view, "__wrapped__", None)
    return taken - {"HEAD", "OPTIONS"}


def build_path(scene: AccessScene, route: str) -> str:
    """Return an address that the route matches: of the team's deployment or the node where it is about one."""
    known = {
        "deployments": scene.deployment.pk,
        "nodes": scene.node,
        "arrays": scene.array,
        "allocations": f"{scene.deployment.pk}_here.hello",
        "peers": "did:key:zNobody",
    } | scene.keys
    kind = route.removeprefix("api/v1/").split("/")[0]
    route = "" if route == START else route
    route = route.replace("<owner:owner>/<str:name>", f"alice/{scene.deployment.name}")
    route = route.replace("<str:secret>", scene.invitation)
    route = route.replace("<array:array>", scene.array)
    route = route.replace("<str:catalogue>/<str:name>", "apps/logo.svg")
    path = re.sub(
        r"\(\?P<(\w+)>(?:[^()]|\((?:[^()]|\([^)]*\))*\))*\)|<(?:\w+:)?(\w+)>",
        lambda m: _value(m, known.get(kind)),
        route,
    )
    return "/" + path


def _value(match: re.Match[str], key: str | None) -> str:
    name = match.group(1) or match.group(2)
    if match.group(0).startswith("<int:"):
        return key if name == "pk" and key and key.isdecimal() else "1"
    fixed = {
        "token_key": "abc",
        "allocation": "here.hello",
        "allocation_id": "x",
        "provider_id": "oidc",
        "uidb36": "1",
    }
    return fixed.get(name) or key or ("nothing" if name in {"path", "secret", "token", "key"} else "1")
