"""Invocations of behaviors for the person who uses a page; refusals are shown as messages."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from django.contrib import messages
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest
from django.template.loader import render_to_string

from capabilities.caller import get_caller_address, get_caller_identity
from capabilities.rules.refusal import Refusal
from node.actors import invocation
from node.actors.impact import Impact
from node.actors.rules.message import Message
from node.models import Node
from node.pages.panel import is_admin_request


def invoke_as_user(
    request: HttpRequest, path: str, payload: Mapping[str, object], *, node: Node | None = None
) -> dict[str, Any]:
    """Invoke a behavior as the person, and return its response. Raise Refusal when a check fails."""
    return invoke_as_user_typed(request, path, payload, node=node).wire()


def invoke_as_user_typed(
    request: HttpRequest, path: str, payload: Mapping[str, object], *, node: Node | None = None
) -> Message:
    """Invoke a behavior as `invoke` does, and return its response as an object."""
    impact = Impact()
    response = invocation.invoke(
        identity=get_caller_identity(request),
        path=path,
        payload=payload,
        source="admin" if is_admin_request(request) else "web",
        remote_addr=get_caller_address(request),
        node=node,
        impact=impact,
    )
    if impact.warnings:
        messages.warning(request, render_to_string("parts/affected_work.html", {"warnings": impact.warnings}))
    return response


def flash_success(request: HttpRequest, done: str, response: Mapping[str, Any]) -> None:
    """Say on the next page that something is done; as a warning if the answer lists ways that stay open."""
    if remaining_access := response.get("Ways"):
        context = {"done": done.removesuffix("."), "ways": remaining_access}
        messages.warning(request, render_to_string("permissions/ways.html", context))
    else:
        messages.success(request, done)


@contextmanager
def flash_refusals(request: HttpRequest) -> Iterator[None]:
    """Show a refusal inside the block on the next page, and continue after the block."""
    try:
        yield
    except Refusal as refusal:
        messages.error(request, refusal.detail_with_hint)


def require_page_capabilities(request: HttpRequest, *paths: str) -> None:
    """Raise PermissionDenied when the person may not invoke one of `paths`. The page names the missing capability."""
    for path in paths:
        if not invocation.can_invoke(get_caller_identity(request), path):
            raise PermissionDenied(
                f"This needs the capability {path}. Ask an administrator of this site for it."
            )
