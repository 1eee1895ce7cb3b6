"""The first look at every request: does it go to the site, or to a service? Its Host header says so.

A request for a service never reaches the site's pages, and one for the site never reaches a service. A request with a
service token is for that service, also at the site's own address: many programs cannot look up names below localhost.
"""

from __future__ import annotations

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
from deployments.access.open.rules import SLEEPING, WAKING
from deployments.access.open.services import CONNECTIONS
from deployments.access.open.traffic import TrafficKey
from deployments.access.open.visits import redeem_visit_ticket
from deployments.access.worker_interfaces import OpenFailedError
from deployments.lifecycle.nodes.selectors import MACHINE_OFFLINE
from dmsweb.api.limits import Application
from dmsweb.proxy.domains import DOMAINS, PUBLIC_NAMES
from dmsweb.proxy.gate import GATE, Key, NotEntered, cookie_name
from dmsweb.proxy.http import Message, Receive, Scope, Send, exchange, target_of
from dmsweb.proxy.metering import Metered
from dmsweb.proxy.rules import calls
from dmsweb.proxy.rules.headers import (
    SAFE,
    Headers,
    at_the_site,
    cookie,
    doubtful_token,
    from_elsewhere,
    service_token,
    to_service,
)
from dmsweb.proxy.rules.hosts import LOCAL, location, service_named, split
from dmsweb.proxy.rules.use import WAITING, Sender
from dmsweb.proxy.websocket import carry
from workers.streams.connection.replicas import UPDATING, ReplicaConnector, get_service_port

# Paths below this one are the site's, also on the origin of a service.
OWN = "/.dms/"
ENTER = "/.dms/enter"
SECRET = re.compile(r"[A-Za-z0-9_-]{20,100}")
# A person soon gets a page that shows how the service wakes. Only a program waits for the answer.
WAKE_S = {Sender.PERSON: 1.5, Sender.PROGRAM: None, Sender.TAB: 0.0, Sender.POLL: 0.0}
UNAVAILABLE = frozenset((UPDATING, SLEEPING, WAKING, "not_woken", MACHINE_OFFLINE))
# A service that starts soon: its page asks again by itself.
WAITS = frozenset(
    ("allocation_not_running", "port_closed", "only_loopback", UPDATING, WAKING, MACHINE_OFFLINE)
)
RETRY_AFTER = (b"retry-after", b"2")
TITLES = {
    UPDATING: "It is being updated",
    WAKING: "It is waking up",
    MACHINE_OFFLINE: "Its machine is offline",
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


class Services:
    """ASGI middleware that answers requests for services, and passes on all others."""

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Choose by the Host header."""
        name = None
        if scope["type"] in ("http", "websocket"):
            host = next((value for key, value in scope["headers"] if key == b"host"), b"").decode("latin-1")
            name = await _name_at(host)
            if (
                name is None
                and service_token(scope["headers"]) is not None
                and validate_host(split(host)[0], settings.ALLOWED_HOSTS)
            ):
                name = ""
        if name is None:
            await self._application(scope, receive, send)
            return
        await Request(name, host, scope, receive, send).answer()


def _domain() -> str:
    return str(settings.DMS_APPS_DOMAIN or PUBLIC_NAMES.last.domain)


async def _name_at(host: str) -> str | None:
    """Return the name of the web address that has this host; None for any other host."""
    name = service_named(host, _domain(), settings.ALLOWED_HOSTS)
    if name is None and split(host)[0] not in settings.ALLOWED_HOSTS:
        return (await DOMAINS.fresh()).get(split(host)[0])
    return name


class Request:
    """One request, or one WebSocket, to a service. `name` is empty if only its token says to which."""

    def __init__(self, name: str, host: str, scope: Scope, receive: Receive, send: Send) -> None:
        self.name, self.host, self.scope, self.receive, self.send = name, host, scope, receive, send
        self.headers: Headers = list(scope["headers"])
        self.socket = scope["type"] == "websocket"
        self.secure = scope.get("scheme") in ("https", "wss")
        self.scheme = "https" if self.secure else "http"
        self.method: str = "GET" if self.socket else scope["method"]
        # Whether a page of another service of the same deployment causes it.
        self.called = False
        self.token = service_token(self.headers) or ""
        self.stranger = True

    async def answer(self) -> None:
        """Pass the request on to the service, or say why not."""
        try:
            at = split(self.host)[0]
            if (
                settings.HTTPS
                and not self.secure
                and not at.endswith(f".{LOCAL}")
                and not is_loopback_host(at.strip("[]"))
            ):
                await self._redirect(f"https://{self.host}{self._path()}", HTTPStatus.PERMANENT_REDIRECT)
            elif self.scope["path"].startswith(OWN):
                await self._own()
            else:
                await self._pass_on()
        except NotEntered:
            await self._not_entered()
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

    async def _pass_on(self) -> None:
        self.called = await self._from_its_deployment()
        if self.called and calls.is_preflight(self.headers, self.method) and not await self._public():
            # Anybody can send a preflight, so it must not reach a private service.
            await self._respond(HTTPStatus.OK, calls.preflight_allowed(self.headers), b"")
            return
        kinds = ("visit", "call") if self.called else ("visit",)
        cookies = (cookie(self.headers, cookie_name(self.secure, kind)) for kind in kinds)
        # With a token, no cookie counts. So the request cannot act in a visitor's name, whatever page has sent it.
        key = Key(
            self.name,
            "" if self.token else next(filter(None, cookies), ""),
            self.token,
            doubtful_token(self.headers),
        )
        target = await GATE.admit(key)
        self.stranger = not target.visitor
        trusted = target.public or self.called or self.token
        if not trusted and from_elsewhere(self.headers, self.method, f"{self.scheme}://{self.host}"):
            text = "A page of another address tried to use this service. Open the service itself instead."
            raise Refusal("from_elsewhere", text, status=403)
        client = self.scope.get("client") or ("", 0)
        headers = to_service(
            self.headers,
            client=client[0],
            scheme=self.scheme,
            api_token=key.bearer if target.has_api_token else "",
        )
        work = carry if self.socket else exchange
        caller = TrafficKey(target.deployment, target.service, target.token_key)
        metered = Metered(caller, self.scope, self.receive, self.send)
        way = ReplicaConnector(
            get_service_port(target.deployment, target.service, target.port),
            preferred="" if self.token else cookie(self.headers, cookie_name(self.secure, "copy")),
            visit=key.cookie if target.visitor else "",  # all who have a link have the same cookie
            waker=target.visitor_name if metered.sender.wakes else "",
            wake_s=WAKE_S[metered.sender],
        )
        # A service may get copies later. Where the site has a cookie anyway, a visitor then keeps the first one.
        early = not target.public and b"text/html" in dict(self.headers).get(b"accept", b"")

        async def send(message: Message) -> None:
            moved = (
                "headers" in message and not self.token and way.replica and way.replica.name != way.preferred
            )
            if (
                moved
                and way.replica
                and (early or way.replica.name != target.service or len(way.route.copies) > 1)
            ):
                message["headers"] = [*message["headers"], self._cookie("copy", way.replica.name)]
            if "headers" in message and self.called and not target.public:
                message["headers"] = calls.despite_the_cookie(self.headers, message["headers"])
            if "headers" in message and not self.name:
                message["headers"] = at_the_site(message["headers"])
            await metered.send(message)

        with await CONNECTIONS.ahold_slot(target.holder(client[0])), closing(way), metered.counted():
            await work(way, self.scope, headers, metered.receive, send, GATE.watched(key))

    async def _from_its_deployment(self) -> bool:
        host = calls.calling_host(self.headers, self.method, self.scheme, self.host)
        caller = await _name_at(host) if host else None
        return caller is not None and await GATE.together(self.name, caller)

    async def _public(self) -> bool:
        with suppress(NotEntered):
            return (await GATE.admit(Key(self.name, ""))).public
        return False

    def _cookie(self, kind: str, value: str) -> tuple[bytes, bytes]:
        sent = "None; Secure" if kind == "call" else "Lax; Secure" if self.secure else "Lax"
        text = f"{cookie_name(self.secure, kind)}={value}; Path=/; HttpOnly; SameSite={sent}"
        return b"set-cookie", text.encode()

    async def _own(self) -> None:
        """Let a browser in that comes from the site with a ticket, or with a link that its owner has passed on."""
        destination = dict(self.headers).get(b"sec-fetch-dest", b"document")
        if self.socket or not self.name or self.scope["path"] != ENTER or destination != b"document":
            raise Refusal("not_found", "There is no such page.", status=404)
        asked = parse_qs(self.scope["query_string"].decode("latin-1"))
        if made := asked.get("link", [""])[0]:
            await self._check_link(made)
        else:
            made = await database_sync_to_async(redeem_visit_ticket)(self.name, asked.get("ticket", [""])[0])
        to = location(f"{self.scheme}://{self.host}", asked.get("path", ["/"])[0])
        # For browsers, two names below localhost or in two domains are two sites, between which they send no `Lax`
        # cookie. They do send `call`, which counts only for pages of the same deployment. Browsers write
        # `Sec-Fetch-Site` exactly where they accept such a cookie.
        kinds = ("visit", "call") if b"sec-fetch-site" in dict(self.headers) else ("visit",)
        await self._redirect(to, HTTPStatus.SEE_OTHER, *(self._cookie(kind, made) for kind in kinds))

    async def _check_link(self, secret: str) -> None:
        """Refuse a link that does not count any more."""
        try:
            if not SECRET.fullmatch(secret):
                raise NotEntered
            await GATE.admit(Key(self.name, secret))
        except NotEntered:
            text = "The link has expired, or its owner has withdrawn it. Ask them for a new one."
            raise Refusal("ticket_spent", text, status=403) from None

    async def _not_entered(self) -> None:
        """Send people to the site, which lets them in; tell programs."""
        given = dict(self.headers)
        if service_token(self.headers) is not None:
            await self._refuse(401, "not_entered", "This token has ended, or is not for this service.")
            return
        person = (
            b"text/html" in given.get(b"accept", b"") and not self.socket and self.scope["method"] in SAFE
        )
        if not person or given.get(b"sec-fetch-dest", b"document") != b"document":
            text = (
                "You are not logged in, or your login has ended. Open this address in a browser. "
                "A program needs a token, which `dms service-token new NAME` creates."
            )
            if self.called:
                text = (
                    f"Open {self.scheme}://{self.host}/ once in this browser, and call it with credentials."
                )
            await self._refuse(401, "not_entered", text)
            return
        asked = {"path": self._path()}
        if service_named(self.host, _domain(), ()) is None:
            asked["host"] = self.host  # a domain of its own, to which the site leads back
        await self._redirect(f"{self._site()}/open/{self.name}/?{urlencode(asked)}")

    def _site(self) -> str:
        """Return the address of the site, as the visitor reaches it."""
        name, port = split(self.host)
        if name.endswith(f".{LOCAL}"):
            return f"{self.scheme}://127.0.0.1{port}"
        return settings.DMS_PUBLIC_URL or PUBLIC_NAMES.last.address or f"{self.scheme}://{_domain()}{port}"

    def _path(self) -> str:
        return target_of(self.scope).decode("latin-1")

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
            "site": self._site(),
            "dms": DMS,
        }
        page = render_to_string("proxy/closed.html", context).encode()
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
        if self.called:
            headers = [*headers, *calls.readable(self.headers)]
        await self.send({"type": f"{kind}.start", "status": int(status), "headers": [*headers, *length]})
        await self.send({"type": f"{kind}.body", "body": body})
