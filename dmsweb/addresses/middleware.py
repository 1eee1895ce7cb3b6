"""The first look at every request: does it go to the site, or to a service? Its Host header says so.

A request for a service never reaches the site's pages, and one for the site never reaches a service. A request with a
service token is for that service, also at the site's own address: many programs cannot look up names below localhost.
"""

import re
import secrets
from contextlib import closing, suppress
from http import HTTPStatus
from urllib.parse import parse_qs, urlencode

from channels.db import database_sync_to_async
from django.conf import settings
from django.http.request import validate_host
from django.template.loader import render_to_string

from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import SLEEPING, WAKING
from deployments.addresses.services import CONNECTIONS
from deployments.addresses.traffic import TrafficKey
from deployments.addresses.visits import redeem_visit_ticket
from deployments.machines.selectors import MACHINE_OFFLINE
from deployments.worker_interfaces import OpenFailedError
from dmsweb.addresses.domains import DOMAINS, PUBLIC_NAMES
from dmsweb.addresses.gate import GATE, VisitKey, VisitRequiredError, format_visit_cookie_name
from dmsweb.addresses.http import Message, Receive, Scope, Send, get_request_target, proxy_http_request
from dmsweb.addresses.meter import MeteredRequest
from dmsweb.addresses.rules import headers as calls
from dmsweb.addresses.rules.headers import (
    SAFE,
    Headers,
    find_service_token_header,
    get_cookie_value,
    get_possible_api_token,
    is_cross_origin_request,
    restrict_site_origin_headers,
    rewrite_request_headers,
)
from dmsweb.addresses.rules.hosts import (
    LOCAL,
    build_safe_location,
    find_service_name_in_host,
    split_host_header,
)
from dmsweb.addresses.rules.use import WAITING, RequestCause
from dmsweb.addresses.websocket import proxy_websocket
from dmsweb.api.limits import Application
from workers.addresses.replicas import UPDATING, ReplicaConnector, get_service_port

# Paths below this one are the site's, also on the origin of a service.
OWN = "/.dms/"
ENTER = "/.dms/enter"
SECRET = re.compile(r"[A-Za-z0-9_-]{20,100}")
# A person soon gets a page that shows how the service wakes. Only a program waits for the answer.
WAKE_S = {RequestCause.PERSON: 1.5, RequestCause.PROGRAM: None, RequestCause.TAB: 0.0, RequestCause.POLL: 0.0}
UNAVAILABLE = frozenset((UPDATING, SLEEPING, WAKING, "not_woken", MACHINE_OFFLINE))
# A service that starts soon: its page asks again by itself.
WAITS = frozenset(
    ("allocation_not_running", "port_closed", "only_loopback", UPDATING, WAKING, MACHINE_OFFLINE)
)
RETRY_AFTER = (b"retry-after", b"2")
TITLES = {
    UPDATING: "It is being updated",
    WAKING: "It is waking up",
    MACHINE_OFFLINE: "Its machine is unreachable",
    "not_woken": "It cannot wake",
    "port_closed": "Nothing listens there yet",
    "only_loopback": "It listens only to itself",
    "allocation_not_running": "It does not run",
    "not_found": "Not found",
    "not_authorized": "Not allowed",
    "from_elsewhere": "Refused",
    "too_many_connections": "Too many connections",
    "ticket_spent": "This link has expired",
}


class ServiceProxyMiddleware:
    """ASGI middleware that answers requests for services, and passes on all others."""

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Choose by the Host header."""
        name = None
        if scope["type"] in ("http", "websocket"):
            host = next((value for key, value in scope["headers"] if key == b"host"), b"").decode("latin-1")
            name = await _find_service_name(host)
            if (
                name is None
                and find_service_token_header(scope["headers"]) is not None
                and validate_host(split_host_header(host)[0], settings.ALLOWED_HOSTS)
            ):
                name = ""
        if name is None:
            await self._application(scope, receive, send)
            return
        await ServiceRequest(name, host, scope, receive, send).handle()


def _get_apps_domain() -> str:
    return str(settings.DMS_APPS_DOMAIN or PUBLIC_NAMES.last.domain)


async def _find_service_name(host: str) -> str | None:
    """Return the name of the web address that has this host; None for any other host."""
    name = find_service_name_in_host(host, _get_apps_domain(), settings.ALLOWED_HOSTS)
    if name is None and split_host_header(host)[0] not in settings.ALLOWED_HOSTS:
        return (await DOMAINS.get_fresh()).get(split_host_header(host)[0])
    return name


class ServiceRequest:
    """One request, or one WebSocket, to a service. `name` is empty if only its token says to which."""

    def __init__(self, name: str, host: str, scope: Scope, receive: Receive, send: Send) -> None:
        self.name, self.host, self.scope, self.receive, self.send = name, host, scope, receive, send
        self.headers: Headers = list(scope["headers"])
        self.socket = scope["type"] == "websocket"
        self.secure = scope.get("scheme") in ("https", "wss")
        self.scheme = "https" if self.secure else "http"
        self.method: str = "GET" if self.socket else scope["method"]
        # Whether a page of another service of the same deployment causes it.
        self.is_sibling_call = False
        self.token = find_service_token_header(self.headers) or ""
        self.stranger = True

    async def handle(self) -> None:
        """Pass the request on to the service, or say why not."""
        try:
            hostname = split_host_header(self.host)[0]
            if (
                settings.HTTPS
                and not self.secure
                and not hostname.endswith(f".{LOCAL}")
                and not is_loopback_host(hostname.strip("[]"))
            ):
                await self._redirect(f"https://{self.host}{self._get_path()}", HTTPStatus.PERMANENT_REDIRECT)
            elif self.scope["path"].startswith(OWN):
                await self._handle_enter()
            else:
                await self._forward()
        except VisitRequiredError:
            await self._handle_unauthenticated()
        except Refusal as refusal:
            status = (
                503
                if refusal.code in UNAVAILABLE
                else 502
                if isinstance(refusal, OpenFailedError)
                else refusal.status
            )
            # The reason may tell of the owner's budget.
            private = refusal.code == "not_woken" and self.stranger
            await self._refuse(
                status, refusal.code, "it sleeps, and cannot wake now" if private else refusal.detail
            )

    async def _forward(self) -> None:
        self.is_sibling_call = await self._is_from_same_deployment()
        if (
            self.is_sibling_call
            and calls.is_preflight(self.headers, self.method)
            and not await self._is_public()
        ):
            # Anybody can send a preflight, so it must not reach a private service.
            await self._respond(HTTPStatus.OK, calls.build_preflight_headers(self.headers), b"")
            return
        kinds = ("visit", "call") if self.is_sibling_call else ("visit",)
        cookies = (
            get_cookie_value(self.headers, format_visit_cookie_name(self.secure, kind)) for kind in kinds
        )
        # With a token, no cookie counts. So the request cannot act in a visitor's name, whatever page has sent it.
        key = VisitKey(
            self.name,
            "" if self.token else next(filter(None, cookies), ""),
            self.token,
            get_possible_api_token(self.headers),
        )
        target = await GATE.admit(key)
        self.stranger = not target.visitor
        trusted = target.public or self.is_sibling_call or self.token
        if not trusted and is_cross_origin_request(self.headers, self.method, f"{self.scheme}://{self.host}"):
            text = "A page of another address tried to use this service. Open the service itself instead."
            raise Refusal("from_elsewhere", text, status=403)
        client = self.scope.get("client") or ("", 0)
        headers = rewrite_request_headers(
            self.headers,
            client=client[0],
            scheme=self.scheme,
            api_token=key.bearer if target.has_api_token else "",
        )
        forward = proxy_websocket if self.socket else proxy_http_request
        caller = TrafficKey(target.deployment, target.service, target.token_key)
        metered = MeteredRequest(caller, self.scope, self.receive, self.send)
        connector = ReplicaConnector(
            get_service_port(target.deployment, target.service, target.port),
            preferred=""
            if self.token
            else get_cookie_value(self.headers, format_visit_cookie_name(self.secure, "copy")),
            visit=key.cookie if target.visitor else "",  # all who have a link have the same cookie
            waker=target.visitor_name if metered.sender.wakes else "",
            wake_s=WAKE_S[metered.sender],
        )
        # A service may get copies later. Where the site has a cookie anyway, a visitor then keeps the first one.
        early = not target.public and b"text/html" in dict(self.headers).get(b"accept", b"")

        async def send(message: Message) -> None:
            moved = (
                "headers" in message
                and not self.token
                and connector.replica
                and connector.replica.name != connector.preferred
            )
            if (
                moved
                and connector.replica
                and (early or connector.replica.name != target.service or len(connector.route.copies) > 1)
            ):
                message["headers"] = [
                    *message["headers"],
                    self._build_cookie_header("copy", connector.replica.name),
                ]
            if "headers" in message and self.is_sibling_call and not target.public:
                message["headers"] = calls.allow_cors_credentials(self.headers, message["headers"])
            if "headers" in message and not self.name:
                message["headers"] = restrict_site_origin_headers(message["headers"])
            await metered.send(message)

        with (
            await CONNECTIONS.ahold_slot(target.get_limit_holder(client[0])),
            closing(connector),
            metered.track(),
        ):
            await forward(connector, self.scope, headers, metered.receive, send, GATE.watch_visit(key))

    async def _is_from_same_deployment(self) -> bool:
        host = calls.get_calling_host(self.headers, self.method, self.scheme, self.host)
        caller = await _find_service_name(host) if host else None
        return caller is not None and await GATE.is_same_deployment(self.name, caller)

    async def _is_public(self) -> bool:
        with suppress(VisitRequiredError):
            return (await GATE.admit(VisitKey(self.name, ""))).public
        return False

    def _build_cookie_header(self, kind: str, value: str) -> tuple[bytes, bytes]:
        sent = "None; Secure" if kind == "call" else "Lax; Secure" if self.secure else "Lax"
        text = f"{format_visit_cookie_name(self.secure, kind)}={value}; Path=/; HttpOnly; SameSite={sent}"
        return b"set-cookie", text.encode()

    async def _handle_enter(self) -> None:
        """Let a browser in that comes from the site with a ticket, or with a link that its owner has passed on."""
        destination = dict(self.headers).get(b"sec-fetch-dest", b"document")
        if self.socket or not self.name or self.scope["path"] != ENTER or destination != b"document":
            raise Refusal("not_found", "There is no such page.", status=404)
        query = parse_qs(self.scope["query_string"].decode("latin-1"))
        if secret := query.get("link", [""])[0]:
            await self._check_link(secret)
        else:
            secret = await database_sync_to_async(redeem_visit_ticket)(
                self.name, query.get("ticket", [""])[0]
            )
        to = build_safe_location(f"{self.scheme}://{self.host}", query.get("path", ["/"])[0])
        # For browsers, two names below localhost or in two domains are two sites, between which they send no `Lax`
        # cookie. They do send `call`, which counts only for pages of the same deployment. Browsers write
        # `Sec-Fetch-Site` exactly where they accept such a cookie.
        kinds = ("visit", "call") if b"sec-fetch-site" in dict(self.headers) else ("visit",)
        await self._redirect(
            to, HTTPStatus.SEE_OTHER, *(self._build_cookie_header(kind, secret) for kind in kinds)
        )

    async def _check_link(self, secret: str) -> None:
        """Refuse a link that does not count any more."""
        try:
            if not SECRET.fullmatch(secret):
                raise VisitRequiredError
            await GATE.admit(VisitKey(self.name, secret))
        except VisitRequiredError:
            text = "The link has expired, or its owner has withdrawn it. Ask them for a new one."
            raise Refusal("ticket_spent", text, status=403) from None

    async def _handle_unauthenticated(self) -> None:
        """Send people to the site, which lets them in; tell programs."""
        header_values = dict(self.headers)
        if find_service_token_header(self.headers) is not None:
            await self._refuse(401, "not_entered", "This token has ended, or is not for this service.")
            return
        person = (
            b"text/html" in header_values.get(b"accept", b"")
            and not self.socket
            and self.scope["method"] in SAFE
        )
        if not person or header_values.get(b"sec-fetch-dest", b"document") != b"document":
            text = (
                "You are not logged in, or your login has ended. Open this address in a browser. "
                "A program needs a token, which `dms deployments service-token new NAME` creates."
            )
            if self.is_sibling_call:
                text = (
                    f"Open {self.scheme}://{self.host}/ once in this browser, and call it with credentials."
                )
            await self._refuse(401, "not_entered", text)
            return
        query = {"path": self._get_path()}
        if find_service_name_in_host(self.host, _get_apps_domain(), ()) is None:
            query["host"] = self.host  # a domain of its own, to which the site leads back
        await self._redirect(f"{self._get_site_url()}/open/{self.name}/?{urlencode(query)}")

    def _get_site_url(self) -> str:
        """Return the address of the site, as the visitor reaches it."""
        name, port = split_host_header(self.host)
        if name.endswith(f".{LOCAL}"):
            return f"{self.scheme}://127.0.0.1{port}"
        return (
            settings.DMS_PUBLIC_URL
            or PUBLIC_NAMES.last.address
            or f"{self.scheme}://{_get_apps_domain()}{port}"
        )

    def _get_path(self) -> str:
        return get_request_target(self.scope).decode("latin-1")

    async def _redirect(self, to: str, status: int = HTTPStatus.FOUND, *more: tuple[bytes, bytes]) -> None:
        headers = [(b"location", to.encode("latin-1")), (b"referrer-policy", b"no-referrer"), *more]
        await self._respond(status, headers, b"")

    async def _refuse(self, status: int, code: str, text: str) -> None:
        """Answer with a page for people, and with a sentence for programs."""
        if b"text/html" not in dict(self.headers).get(b"accept", b""):
            plain = [(b"content-type", b"text/plain; charset=utf-8")]
            waits = [(WAITING, code.encode())] if code in WAITS else []
            await self._respond(status, plain + waits, f"{text}\n".encode())
            return
        nonce = secrets.token_urlsafe(18)
        context = {
            "nonce": nonce,
            "title": TITLES.get(code, "It cannot be opened"),
            "text": f"{text[:1].upper()}{text[1:].removesuffix('.')}.",
            "name": self.name,
            "waits": code in WAITS,
            "site": self._get_site_url(),
            "dms": DMS,
        }
        page = render_to_string("addresses/closed.html", context).encode()
        policy = (
            f"default-src 'none'; style-src 'unsafe-inline'; script-src 'nonce-{nonce}'; connect-src 'self'; "
            "frame-ancestors 'none'; base-uri 'none'"
        )
        headers = [
            (b"content-type", b"text/html; charset=utf-8"),
            (b"content-security-policy", policy.encode()),
        ]
        await self._respond(status, headers, page)

    async def _respond(self, status: int, headers: Headers, body: bytes) -> None:
        kind = "websocket.http.response" if self.socket else "http.response"
        length = [(b"content-length", str(len(body)).encode()), (b"cache-control", b"no-store")]
        if status == HTTPStatus.SERVICE_UNAVAILABLE:
            headers = [*headers, RETRY_AFTER]
        if self.is_sibling_call:
            headers = [*headers, *calls.build_cors_headers(self.headers)]
        await self.send({"type": f"{kind}.start", "status": int(status), "headers": [*headers, *length]})
        await self.send({"type": f"{kind}.body", "body": body})
