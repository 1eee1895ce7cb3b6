"""Checks a right from the rows as they are now. Open connections call these checks again and again."""

from collections.abc import Callable
from typing import Any

from django.http import StreamingHttpResponse

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize
from deployments.selectors import allocations_visible_to, describe_access_denial

# Returns why an identity may not go on, or None.
AccessCheck = Callable[[Identity], Refusal | None]


def find_capability_refusal(identity: Identity, path: str) -> Refusal | None:
    """Return why the identity lacks the capability `path`, or None."""
    decision = authorize(identity, path)
    return None if decision.allowed else _build_unauthorized_refusal(identity, path, decision.why)


def find_allocation_refusal(identity: Identity, allocation_id: str, path: str) -> Refusal | None:
    """Return why the identity may not invoke `path` on an allocation, or None."""
    if refusal := find_capability_refusal(identity, path):
        return refusal
    rows = allocations_visible_to(identity).select_related("deployment")
    fields = ("deployment__owner", "deployment__team", "deployment__team_level")
    row = rows.only(*fields).filter(pk=allocation_id).first()
    if row is None:
        return Refusal("not_found", "the service no longer exists, or is no longer shared", status=404)
    reason = describe_access_denial(identity, row.deployment, path)
    return _build_unauthorized_refusal(identity, path, reason) if reason else None


def _build_unauthorized_refusal(identity: Identity, path: str, reason: str) -> Refusal:
    return Refusal(
        "not_authorized", f"{identity} may not invoke {path}: {reason}", status=403, capability=path
    )


class CheckedStream(StreamingHttpResponse):
    """A streamed response that the web server breaks off when the caller's login ends, or `check` refuses."""

    def __init__(self, content: Any, *, check: AccessCheck, content_type: str) -> None:
        super().__init__(content, content_type=content_type)
        self.check = check
