"""Answers with status 429 while too many passwords are being checked."""

from collections.abc import Callable
from functools import cache, wraps

from django.http import HttpRequest, HttpResponse
from django.template.loader import render_to_string
from django.urls import URLPattern, URLResolver, get_resolver

from capabilities.rules.refusal import Refusal
from dmsweb.accounts.login.views import too_many
from dmsweb.accounts.password.hasher import build_too_many_logins_refusal
from dmsweb.middleware import POLICY


def checks_password[View: Callable[..., object]](view: View) -> View:
    """Mark a view whose POST checks or sets a password, so that `checks` finds its path."""

    @wraps(view)
    def marked(*args: object, **kwargs: object) -> object:
        return view(*args, **kwargs)

    marked.checks_password = True  # type: ignore[attr-defined]
    return marked  # type: ignore[return-value]


@cache
def _list_password_routes() -> list[URLPattern]:
    """Return the marked routes. All of them are at the root, without a prefix."""

    def flatten(entries: list[URLPattern | URLResolver]) -> list[URLPattern]:
        routes: list[URLPattern] = []
        for entry in entries:
            if isinstance(entry, URLPattern):
                routes.append(entry)
            elif str(entry.pattern) == "":
                routes += flatten(entry.url_patterns)
        return routes

    return [
        route
        for route in flatten(get_resolver().url_patterns)
        if getattr(route.callback, "checks_password", False)
    ]


def is_password_path(path: str) -> bool:
    """Say whether a POST to this path checks or sets a password."""
    return any(route.pattern.match(path.removeprefix("/")) for route in _list_password_routes())


@cache
def render_busy_response() -> tuple[list[tuple[bytes, bytes]], bytes]:
    """Return headers and body of the answer 429, rendered once for a visitor who is not logged in."""
    refusal = build_too_many_logins_refusal()
    context = {"text": refusal.detail, "wait_s": refusal.members["retry_after_s"]}
    body = render_to_string("429.html", context).encode()
    headers = {
        "Content-Type": "text/html; charset=utf-8",
        "Content-Length": str(len(body)),
        "Content-Security-Policy": POLICY,
        "Cache-Control": "no-store",
        "Retry-After": str(refusal.members["retry_after_s"]),
        "X-Content-Type-Options": "nosniff",
        "X-Frame-Options": "DENY",
        "Referrer-Policy": "same-origin",
    }
    return [(name.lower().encode(), value.encode()) for name, value in headers.items()], body


class BusyMiddleware:
    """Middleware that answers 429 when a view could not hash a password because too many others wait."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        return self.get_response(request)

    def process_exception(self, request: HttpRequest, error: Exception) -> HttpResponse | None:
        """Turn the refusal into an answer 429; leave every other error alone."""
        if isinstance(error, Refusal) and error.code == "too_many_logins":
            return too_many(request, error)
        return None
