"""Django middleware for the requests that `gate.py` has admitted from a computer at the iroh endpoint."""

import re
from collections.abc import Callable
from typing import Final

from django.conf import settings
from django.http import HttpRequest, HttpResponse, HttpResponsePermanentRedirect
from django.urls import ResolverMatch

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.api.permissions import Holds
from dmsweb.middleware import build_refusal_response

# The ASGI scope of such a request has the key of the computer's API token under this name.
TOKEN_KEY: Final = "dms.computer_token_key"  # noqa: S105 - a name, no secret
# The two steps of a computer's login. The first takes only that computer's links, and the second needs the first.
LOGIN_VIEWS: Final = frozenset({"login-link", "mfa_authenticate"})
# These views of libraries lack `login_required`, but show or change nothing of another account.
LIBRARY_VIEWS: Final = frozenset(
    {
        *("logout", "docs", "schema"),
        *("mfa_activate_totp", "mfa_generate_recovery_codes", "mfa_edit_webauthn", "mfa_remove_webauthn"),
    }
)


def get_tunnel_token_key(request: HttpRequest) -> str:
    """Return the key of a computer's API token if the request has come through its endpoint key, or else nothing."""
    return str(getattr(request, "scope", {}).get(TOKEN_KEY, ""))


class HttpsRedirectMiddleware:
    """Redirects to https as SECURE_SSL_REDIRECT would, but not a computer. QUIC has encrypted its request."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        if settings.HTTPS and not (request.is_secure() or get_tunnel_token_key(request)):
            path = request.path.lstrip("/")
            if not any(re.search(pattern, path) for pattern in settings.SECURE_REDIRECT_EXEMPT):
                return HttpResponsePermanentRedirect(f"https://{request.get_host()}{request.get_full_path()}")
        return self.get_response(request)


class ComputerViewsMiddleware:
    """Refuses a computer every view that could act for somebody else than the caller's account."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        return self.get_response(request)

    def process_view(self, request: HttpRequest, *_: object) -> HttpResponse | None:
        """Return the refusal, or None to call the view."""
        match = request.resolver_match
        if not get_tunnel_token_key(request) or (match and _is_open_to_computer(request, match)):
            return None
        refusal = Refusal(
            "not_found",
            "this page is not available through a computer's connection",
            status=404,
            hint=f"to log in, run `{DMS} open` on your computer",
        )
        return build_refusal_response(request, refusal)


def _is_open_to_computer(request: HttpRequest, match: ResolverMatch) -> bool:
    if match.namespace == "admin":
        return request.user.is_staff and match.url_name != "login"
    if match.view_name in LIBRARY_VIEWS:
        return request.user.is_authenticated
    return match.view_name in LOGIN_VIEWS or requires_account(match)


def requires_account(match: ResolverMatch) -> bool:
    """Say whether a page or a route of the REST API itself refuses callers without a login or an API token."""
    if match.namespace == "api":
        return Holds in getattr(getattr(match.func, "cls", None), "permission_classes", ())
    # `login_required` sets this attribute, for Django's own LoginRequiredMiddleware.
    return hasattr(match.func, "login_url")
