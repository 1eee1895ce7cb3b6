"""Capabilities for reading rows through REST.

Each view names its capability. API tokens with limited capabilities cannot use a view that names none.
"""

from typing import Any

from rest_framework.permissions import BasePermission
from rest_framework.request import Request

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize, get_api_scope
from dmsweb.accounts.guest_routes import confine_guest_request
from node.actors.dispatch import build_unauthorized_refusal
from node.actors.rules.parsing import find_unstorable_value
from node.guests.agreement_selectors import find_agreement_refusal


class Holds(BasePermission):
    """The caller is logged in and holds the view's `capability` (one path, or one for each action or method)."""

    def has_permission(self, request: Request, view: Any) -> bool:
        """Say whether the caller is logged in; raise Refusal if they lack the capability, or the address has a NUL."""
        if not (request.user and request.user.is_authenticated):
            return False
        confine_guest_request(request)
        if problem := find_unstorable_value({"address": request.path, **dict(request.query_params.lists())}):
            raise Refusal("invalid_request", f"{problem.path}: {problem.message}", reasons=(problem,))
        path = find_required_capability(view, request.method or "")
        identity = get_caller_identity(request)
        if path is None:
            scope = get_api_scope(identity)
            if scope is not None and not scope.is_unrestricted:
                raise Refusal(
                    "not_authorized",
                    "the API token in use covers only some capabilities, and this request needs all",
                    status=403,
                    hint="use a token without a limit on its capabilities",
                )
        elif path:
            decision = authorize(identity, path)
            if not decision.allowed:
                raise find_agreement_refusal(identity, path) or build_unauthorized_refusal(
                    str(identity), path, decision.why
                )
        return True


def find_required_capability(view: Any, method: str) -> str | None:
    """Return the capability that a request needs: empty if the view or a behavior checks it, None if it names none."""
    if method == "OPTIONS" or getattr(view, "action", None) in getattr(view, "verbs", ()):
        return ""
    declared = getattr(view, "capability", None)
    if isinstance(declared, dict):
        capability: str | None = declared.get(
            getattr(view, "action", None) or method.lower(), declared.get("")
        )
        return capability
    return declared
