"""Middleware for every request: request ids, security headers, and pages for refusals."""

import re
import uuid
from collections.abc import Callable
from contextlib import ExitStack

from django.conf import settings
from django.contrib.messages.middleware import MessageMiddleware
from django.http import HttpRequest, HttpResponse, HttpResponseNotAllowed, HttpResponsePermanentRedirect
from django.middleware.common import CommonMiddleware
from django.shortcuts import render
from django.utils.cache import patch_cache_control

from capabilities.rules.full_disk import find_disk_full_refusal
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.guest_routes import confine_guest_request
from dmsweb.api.problems import build_problem_response
from node.logger.rules.context import REQUEST_ID, bind_log_ids

HEADER = "X-Request-ID"


class RequestIdMiddleware:
    """Gives each request an id, which also marks the log lines of workers that continue its work."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        """Answer the request with its id in a header. An unsuitable id from the client is replaced."""
        client_id = request.headers.get(HEADER, "")
        request_id = client_id if REQUEST_ID.fullmatch(client_id) else uuid.uuid4().hex
        with bind_log_ids(request=request_id):
            response = self.get_response(request)
        response.headers[HEADER] = request_id
        return response


class HostMiddleware(CommonMiddleware):
    """Django's CommonMiddleware, which here lets envelopes arrive under a name that is not in ALLOWED_HOSTS."""

    def process_request(self, request: HttpRequest) -> HttpResponsePermanentRedirect | None:
        """Check the Host header, unless the request brings an envelope."""
        if request.method == "POST" and re.match(settings.DMS_ENVELOPE_PATHS, request.path.removeprefix("/")):
            return None
        return super().process_request(request)


class PageMessagesMiddleware(MessageMiddleware):
    """Keeps messages for the next page that a person sees.

    A live page fetches itself again whenever something changes, also while the browser already loads the next page.
    Such a fetch would use up the message of that page, or store one of its own in its place.
    """

    def process_response(self, request: HttpRequest, response: HttpResponse) -> HttpResponse:
        """Store what messages remain, unless a live page has asked."""
        return response if "X-Live" in request.headers else super().process_response(request, response)


class LiveFragmentMiddleware:
    """Keeps the frameless answer to a live page out of caches. It has the page's address, so Back would show it."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        response = self.get_response(request)
        if "X-Live" in request.headers:
            patch_cache_control(response, no_store=True)
        return response


POLICY = (
    "default-src 'self'; img-src 'self' data:; object-src 'none'; base-uri 'none'; frame-ancestors 'none'; "
    "form-action 'self'; connect-src 'self' ws: wss:"
)


class SecurityPolicyMiddleware:
    """Adds the content security policy to every response that has none.

    The terminal needs style elements that a script creates. Its view sets `style_nonce` on the response, and browsers
    accept only elements with this nonce.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        response = self.get_response(request)
        nonce = getattr(response, "style_nonce", "")
        policy = f"{POLICY}; style-src 'self' 'nonce-{nonce}'" if nonce else POLICY
        response.headers.setdefault("Content-Security-Policy", policy)
        return response


class GuestMiddleware:
    """Confines the pages of guest accounts. REST views learn their caller later, and leave it to their permission."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        with ExitStack() as scope:
            request.guest_scope = scope  # type: ignore[attr-defined]
            return self.get_response(request)

    def process_view(
        self, request: HttpRequest, view: Callable[..., HttpResponse], args: object, kwargs: object
    ) -> HttpResponse | None:
        """Refuse a guest before the view runs."""
        if hasattr(view, "cls") or not request.user.is_authenticated:
            return None
        try:
            confine_guest_request(request)
        except Refusal as refusal:
            return build_refusal_response(request, refusal)
        return None


class RefusedMiddleware:
    """Turns a Refusal of a view into a page that shows its text. REST views do so themselves."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        """Explain a GET of an address that takes only forms. Django leaves that page empty."""
        response = self.get_response(request)
        if request.method == "GET" and isinstance(response, HttpResponseNotAllowed):
            response.content = render(request, "405.html").content
        return response

    def process_exception(self, request: HttpRequest, error: Exception) -> HttpResponse | None:
        """Answer a refusal, and leave other errors to Django."""
        refusal = error if isinstance(error, Refusal) else find_disk_full_refusal(error)
        return None if refusal is None else build_refusal_response(request, refusal)


def build_refusal_response(request: HttpRequest, refusal: Refusal) -> HttpResponse:
    """Return a page for a refusal, or a problem document if the client accepts no HTML."""
    if not request.accepts("text/html"):
        return build_problem_response(refusal)
    return render(request, "refused.html", {"refusal": refusal}, status=refusal.status)
