"""Decides which headers pass between a browser and a site's dashboard, whose pages are the lender's code.

A response keeps only the headers that describe its content. All that a browser enforces comes from the agent.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from node.guests.rules import TUNNEL_HOST

type Headers = list[tuple[bytes, bytes]]

SITE_ORIGIN: Final = f"http://{TUNNEL_HOST}".encode()
SESSION_COOKIE: Final = b"dms_agent"
COOKIES_MAX: Final = 50
COOKIE_MAX_BYTES: Final = 4_096

_UNFORWARDED_REQUEST_HEADERS: Final = frozenset(
    b"host cookie connection upgrade keep-alive te trailer expect proxy-connection proxy-authorization".split()
)
_CONTENT_HEADERS: Final = frozenset(
    b"accept-ranges allow cache-control content-disposition content-encoding content-language content-length "
    b"content-range content-type etag expires last-modified location retry-after vary x-request-id".split()
)
# Only scripts read the headers of htmx, and only a handshake those of WebSockets.
_CONTENT_HEADER_PREFIXES: Final = (b"hx-", b"sec-websocket-")
_UPGRADE: Final = [(b"connection", b"Upgrade"), (b"upgrade", b"websocket")]
# A service worker could answer requests with pages that have no policy. Inline styles reach nothing that style sheets
# do not, so the terminal works without its nonce.
_POLICY: Final = (
    b"default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; connect-src 'self' ws://%b; "
    b"worker-src 'none'; frame-src 'none'; object-src 'none'; base-uri 'none'; form-action 'self'; "
    b"frame-ancestors 'none'"
)
_ISOLATION: Final = [
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
    (
        b"permissions-policy",
        b"camera=(), microphone=(), geolocation=(), display-capture=(), usb=(), serial=()",
    ),
    (b"referrer-policy", b"same-origin"),
    (b"x-content-type-options", b"nosniff"),
]
_SANDBOX: Final = re.compile(rb"(^|;) *sandbox\b")
_EXPIRED: Final = re.compile(rb"; *max-age=(0|-\d+) *(;|$)", re.IGNORECASE)
# Browsers drop tabs from an address, and read a backslash as a slash.
_OWN_PATH: Final = re.compile(rb"/(?![/\\])[!-~]*")


class ForeignRedirectError(ValueError):
    """A response would lead the browser to another origin. The message is its target."""


def get_header(headers: Iterable[tuple[bytes, bytes]], name: bytes) -> bytes:
    """Return all values of a header, whose name is in lower case."""
    return b"; ".join(value for key, value in headers if key == name)


def is_websocket_handshake(headers: Headers) -> bool:
    return get_header(headers, b"upgrade").lower() == b"websocket"


def build_policy_headers(host: bytes, *, is_sandboxed: bool = False) -> Headers:
    """Return the headers that keep a page of `host` from all other origins, and those from it."""
    policy = _POLICY % host + (b"; sandbox" if is_sandboxed else b"")
    return [(b"content-security-policy", policy), *_ISOLATION]


@dataclass(slots=True)
class ProxiedSite:
    """A site's dashboard at `host`. The browser has only the `secret`, and the site's `cookies` stay here."""

    name: str
    host: bytes
    secret: bytes
    cookies: dict[bytes, bytes] = field(default_factory=dict)

    @property
    def origin(self) -> bytes:
        return b"http://" + self.host

    def is_own_request(self, headers: Headers) -> bool:
        """Say whether a request comes from the person or the dashboard's pages, and not from another origin."""
        origins = (self.origin,) if is_websocket_handshake(headers) else (self.origin, b"")
        return (
            get_header(headers, b"origin") in origins
            and get_header(headers, b"sec-fetch-site") in (b"", b"none", b"same-origin")
            and not get_header(headers, b"service-worker")
        )

    def translate_request_headers(self, headers: Headers) -> Headers:
        """Return the headers of a browser's request as the site expects them."""
        cookies = b"; ".join(b"%b=%b" % cookie for cookie in self.cookies.items())
        return [
            (b"host", TUNNEL_HOST.encode()),
            *(_UPGRADE if is_websocket_handshake(headers) else [(b"connection", b"close")]),
            *([(b"cookie", cookies)] if cookies else []),
            *(
                (name, value.replace(self.origin, SITE_ORIGIN))
                for name, value in headers
                if name not in _UNFORWARDED_REQUEST_HEADERS
            ),
        ]

    def translate_response_headers(self, headers: Headers, *, is_upgrade: bool) -> Headers:
        """Return the headers of a response for the browser, and keep its cookies. Raise ForeignRedirectError."""
        translated = list(_UPGRADE) if is_upgrade else [(b"connection", b"close")]
        is_chunked = bool(get_header(headers, b"transfer-encoding"))
        for name, value in headers:
            if name == b"set-cookie":
                self._store_cookie(value)
            elif name == b"location":
                translated.append((name, self._translate_location(value)))
            elif name == b"content-type" and b"multipart/" in value.lower():
                translated.append((name, b"application/octet-stream"))  # each part has headers of its own
            elif name == b"content-length" and is_chunked:
                continue
            elif name in _CONTENT_HEADERS or name.startswith(_CONTENT_HEADER_PREFIXES):
                translated.append((name, value.replace(SITE_ORIGIN, self.origin)))
        # The site puts the files of workloads into a sandbox. Its other directives could send reports to any port.
        is_sandboxed = bool(_SANDBOX.search(get_header(headers, b"content-security-policy")))
        return translated + build_policy_headers(self.host, is_sandboxed=is_sandboxed)

    def _translate_location(self, location: bytes) -> bytes:
        path = location.removeprefix(SITE_ORIGIN)
        if _OWN_PATH.fullmatch(path):
            return self.origin + path
        if location.startswith(b"?"):
            return location
        raise ForeignRedirectError(location.decode("ascii", "replace"))

    def _store_cookie(self, header: bytes) -> None:
        """Keep a cookie for as long as the agent runs. The site itself knows when a login expires."""
        name, _, value = header.partition(b";")[0].strip().partition(b"=")
        self.cookies.pop(name, None)
        if (
            len(header) <= COOKIE_MAX_BYTES
            and len(self.cookies) < COOKIES_MAX
            and not _EXPIRED.search(header)
        ):
            self.cookies[name] = value
