"""Which headers pass between a browser and a service, and which requests other pages may cause (CORS)."""

import re
from collections.abc import Iterable

from deployments.addresses.rules import TOKEN_HEADER, TOKEN_PREFIX
from dmsweb.addresses.rules.hosts import split_host_header

Headers = list[tuple[bytes, bytes]]
# They belong to one connection (RFC 9110, 7.6.1). The server that answers the browser writes its own.
HOP_BY_HOP = frozenset(
    (b"connection", b"keep-alive", b"proxy-connection", b"proxy-authenticate", b"proxy-authorization", b"te")
    + (b"trailer", b"transfer-encoding", b"upgrade", b"expect")
)
FORWARDED = frozenset(
    (b"forwarded", b"x-forwarded-for", b"x-forwarded-host", b"x-forwarded-proto", b"x-real-ip")
)
# `Clear-Site-Data` deletes the cookies of the whole domain, also the site's. `Alt-Svc` would lead past the site.
NOT_FROM_SERVICES = frozenset((b"clear-site-data", b"alt-svc", b"date"))
FOR_THE_HOST = frozenset(
    (b"set-cookie", b"strict-transport-security", b"expires", b"surrogate-control", b"x-accel-expires")
)
# The site's cookies. On one machine, browsers send them to all ports, and so to the services of other sites.
OWN_COOKIE = re.compile(rb"(?:__Host-)?dms_(?:session|csrf|visit|call|copy)(?:_\d+)?")
DOMAIN = re.compile(rb";\s*domain\s*=[^;]*", re.IGNORECASE)
TOKEN = TOKEN_HEADER.lower().encode()
SUBPROTOCOLS = b"sec-websocket-protocol"
# This also finds one that was cut off in copying.
SERVICE_TOKEN = re.compile(rb"%b[0-9a-f]{32}" % TOKEN_PREFIX.encode())
API_TOKEN = re.compile(rb"[0-9a-f]{64}")
TOKEN_MAX = 200
NO_BODY = frozenset((204, 304))
SAFE = frozenset(("GET", "HEAD"))

PAGE = re.compile(r"(https?)://([a-z0-9.:-]+)(?:/.*)?")
ALLOW_ORIGIN = b"access-control-allow-origin"
ALLOW_COOKIES = b"access-control-allow-credentials"
PREFLIGHT_KEPT_S = b"600"


def parse_request_cookies(headers: Headers) -> Iterable[tuple[bytes, bytes]]:
    """Return the name of each cookie of a request, with the text `name=value`."""
    for header, value in headers:
        if header == b"cookie":
            for item in value.split(b";"):
                if text := item.strip():
                    yield text.partition(b"=")[0].strip(), text


def get_cookie_value(headers: Headers, name: str) -> str:
    """Return the value of a cookie, empty if there is none."""
    wanted = name.encode()
    return next(
        (
            text.partition(b"=")[2].decode("latin-1")
            for cookie_name, text in parse_request_cookies(headers)
            if cookie_name == wanted
        ),
        "",
    )


def _get_bearer_token(headers: Headers) -> bytes:
    scheme, _, token = dict(headers).get(b"authorization", b"").partition(b" ")
    return token.strip() if scheme.lower() == b"bearer" else b""


def find_service_token_header(headers: Headers) -> str | None:
    """Return the service token of a request; None if it has none. Any other Bearer token is the service's own."""
    bearer = _get_bearer_token(headers)
    token = dict(headers).get(TOKEN, bearer if SERVICE_TOKEN.match(bearer) else None)
    return None if token is None else token.decode("latin-1")[:TOKEN_MAX]


def get_possible_api_token(headers: Headers) -> str:
    """Return the Bearer token of a request if only the database can tell it from an API token of the site."""
    bearer = _get_bearer_token(headers)
    return bearer.decode() if API_TOKEN.fullmatch(bearer) else ""


def split_header_lowercase(headers: Headers, header: bytes) -> list[bytes]:
    """Return the items of a header that is a list, in small letters."""
    return [item.lower() for item in split_header(headers, header)]


def split_header(headers: Headers, header: bytes) -> list[bytes]:
    """Return the items of a header that is a list, as they were written."""
    return [item.strip() for name, value in headers if name == header for item in value.split(b",")]


def _list_connection_headers(headers: Headers) -> set[bytes]:
    # Without its length, a service would read the body of a request as a further request.
    return set(split_header_lowercase(headers, b"connection")) - {b"content-length", b"host"}


def rewrite_request_headers(headers: Headers, *, client: str, scheme: str, api_token: str = "") -> Headers:
    """Return the headers of a browser's request for the service. The host stays, and so do the service's cookies.

    Some clients repeat their key in a header of their own. So each one with a service token or this `api_token` goes.
    """
    dropped = HOP_BY_HOP | FORWARDED | _list_connection_headers(headers) | {b"cookie", SUBPROTOCOLS, TOKEN}

    def has_token(value: bytes) -> bool:
        return bool(SERVICE_TOKEN.search(value) or (api_token and api_token.encode() in value))

    kept = [(name, value) for name, value in headers if name not in dropped and not has_token(value)]
    cookies = (text for name, text in parse_request_cookies(headers) if not OWN_COOKIE.fullmatch(name))
    if own := b"; ".join(text for text in cookies if not has_token(text)):
        kept.append((b"cookie", own))
    if offered := b", ".join(
        name for name in split_header(headers, SUBPROTOCOLS) if name and not has_token(name)
    ):
        kept.append((SUBPROTOCOLS, offered))
    host = next((value for name, value in headers if name == b"host"), b"")
    return [
        *kept,
        (b"x-forwarded-for", client.encode("latin-1")),
        (b"x-forwarded-host", host),
        (b"x-forwarded-proto", scheme.encode()),
    ]


def rewrite_response_headers(status: int, headers: Headers) -> Headers:
    """Return the headers of a service's answer for the browser.

    A service sets cookies only for its own host: with a domain, they would reach the other services and the site.
    """
    dropped = HOP_BY_HOP | NOT_FROM_SERVICES | _list_connection_headers(headers)
    if status in NO_BODY:
        dropped |= {b"content-length"}  # it may tell the length that another answer would have
    forwarded = []
    for name, value in headers:
        if name in dropped:
            continue
        if name == b"set-cookie":
            if OWN_COOKIE.fullmatch(value.partition(b"=")[0].strip()):
                continue
            value = DOMAIN.sub(b"", value)
        forwarded.append((name, value.strip()))  # h11 sends no value with spaces around it
    return forwarded


def restrict_site_origin_headers(headers: Headers) -> Headers:
    """Return the headers of a service's answer to a program that has called the site's own address.

    No cache may keep it as a page of the site, no script may run in it, and it sets nothing for the site's host.
    """
    kept = [
        header
        for header in headers
        if header[0] not in FOR_THE_HOST and not header[0].endswith(b"cache-control")
    ]
    return [*kept, (b"cache-control", b"no-store"), (b"content-security-policy", b"sandbox")]


def is_cross_origin_request(headers: Headers, method: str, origin: str) -> bool:
    """Say whether a page of another origin causes the request. Only links to a page of the service may do so.

    Services below one domain count as the same site for browsers, which then send the cookie of a visit along.
    """
    header_values = dict(headers)
    fetched = header_values.get(b"sec-fetch-site", b"").decode("latin-1")
    if fetched in ("same-origin", "none"):
        return False
    if fetched:
        page = (
            header_values.get(b"sec-fetch-mode") == b"navigate"
            and header_values.get(b"sec-fetch-dest") == b"document"
        )
        return not (page and method in SAFE)
    # Browsers without these headers name the origin of everything but links, pictures and scripts.
    return header_values.get(b"origin", origin.encode()).decode("latin-1") != origin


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
