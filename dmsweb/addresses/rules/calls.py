"""Calls from the page of one service to another service: who calls, and the headers that browsers need (CORS)."""

import re

from dmsweb.addresses.rules.headers import SAFE, Headers
from dmsweb.addresses.rules.hosts import split_host_header

PAGE = re.compile(r"(https?)://([a-z0-9.:-]+)(?:/.*)?")
ALLOW_ORIGIN = b"access-control-allow-origin"
ALLOW_COOKIES = b"access-control-allow-credentials"
PREFLIGHT_KEPT_S = b"600"


def get_calling_host(headers: Headers, method: str, scheme: str, host: str) -> str:
    """Return the host of the page that causes a request; empty if it cannot be another service of this site.

    Browsers name the origin of scripts' requests, forms and WebSockets. Pictures and frames have only a `Referer`.
    """
    header_values = dict(headers)
    source = header_values.get(b"origin", header_values.get(b"referer", b"") if method in SAFE else b"")
    page = PAGE.fullmatch(source.decode("latin-1"))
    if page is None or page[1] != scheme:
        return ""
    (name, port), (own_name, own_port) = split_host_header(page[2]), split_host_header(host)
    # The same name with another port is another program, or another site on this machine.
    return page[2] if port == own_port and name != own_name else ""


def is_preflight(headers: Headers, method: str) -> bool:
    """Say whether a browser asks if it may send a request. It sends no cookies with that question."""
    return method == "OPTIONS" and {b"origin", b"access-control-request-method"} <= dict(headers).keys()


def build_cors_headers(request: Headers) -> Headers:
    """Return the headers that let the calling page read an answer to a request with cookies."""
    origin = dict(request).get(b"origin")
    return [(ALLOW_ORIGIN, origin), (ALLOW_COOKIES, b"true"), (b"vary", b"Origin")] if origin else []


def build_preflight_headers(request: Headers) -> Headers:
    """Return the headers that allow what a preflight asks for."""
    header_values = dict(request)
    return [
        (b"access-control-allow-methods", header_values[b"access-control-request-method"]),
        (b"access-control-allow-headers", header_values.get(b"access-control-request-headers", b"")),
        (b"access-control-max-age", PREFLIGHT_KEPT_S),
    ]


def allow_cors_credentials(request: Headers, response: Headers) -> Headers:
    """Return the headers of an answer so that a page which the service allows can read it.

    The service does not know that the call has the cookie of a visit, with which browsers do not accept `*`.
    """
    if dict(response).get(ALLOW_ORIGIN, b"") not in (
        b"*",
        dict(request).get(b"origin"),
    ) or not build_cors_headers(request):
        return response
    return [
        header for header in response if header[0] not in (ALLOW_ORIGIN, ALLOW_COOKIES)
    ] + build_cors_headers(request)
