"""Recognize the site's own web pages by their origin: scheme, host and port.

Another port of the same host is another server, and on this machine often a workload. For the rules of cookies
it is the same site, so only the origin distinguishes its pages from those of the dashboard.
"""

import os
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from channels.security.websocket import WebsocketDenier
from django.conf import settings
from django.http.request import split_domain_port, validate_host

PORTS = {"http": 80, "https": 443}
LOOPBACK = ("127.0.0.1", "localhost", "::1")
Asgi = Callable[[Any, Any, Any], Awaitable[None]]


class Origin(NamedTuple):
    """The origin of a page."""

    scheme: str
    host: str
    port: int


def parse_origin(url: str) -> Origin | None:
    """Return the origin of an address, or None if it is not a web address."""
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        return None
    if parts.scheme not in PORTS or not parts.hostname:
        return None
    return Origin(parts.scheme, parts.hostname, PORTS[parts.scheme] if port is None else port)


def list_own_origins(host: str, *, secure: bool) -> set[Origin]:
    """Return the site's origins for a request to `host`: that host, and the addresses that the site announces.

    The host of a request counts only if it is an allowed host (DMS_ALLOWED_HOSTS).
    """
    advertised = (settings.DMS_PUBLIC_URL, *os.environ.get("DMS_ADVERTISE", "").split(","))
    origins = {origin for address in advertised if (origin := parse_origin(address.strip())) is not None}
    name, _ = split_domain_port(host)
    if not name or not validate_host(name, settings.ALLOWED_HOSTS):
        return origins
    requested = parse_origin(f"{'https' if secure else 'http'}://{host}")
    if requested is None:
        return origins
    # The command line on this machine bypasses the proxy, but still names https as its origin.
    schemes = tuple(PORTS) if requested.host in LOOPBACK else (requested.scheme,)
    return origins | {requested._replace(scheme=scheme) for scheme in schemes}


class SameOriginMiddleware:
    """ASGI middleware that refuses WebSockets from pages of other origins, which browsers would allow."""

    def __init__(self, application: Asgi) -> None:
        self._application = application

    async def __call__(self, scope: Mapping[str, Any], receive: Any, send: Any) -> None:
        """Pass on handshakes from the site's own pages, and refuse all others."""
        headers = {name: value.decode("latin-1") for name, value in scope["headers"]}
        origin = parse_origin(headers.get(b"origin", ""))
        own = list_own_origins(headers.get(b"host", ""), secure=scope.get("scheme") in ("wss", "https"))
        await (self._application if origin in own else WebsocketDenier())(scope, receive, send)
