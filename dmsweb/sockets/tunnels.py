"""The socket at which a web process serves the streams of the iroh endpoint, with the routes that each key may use.

Anybody can connect to the endpoint. An unknown key may only redeem an invitation or say hello, and a site's key gets
the routes between sites. Only the requests of registered computers reach Django's URLs, where the pages and REST are.
"""

import asyncio
import json
import secrets
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

import uvicorn
from channels.routing import URLRouter
from django.conf import settings
from django.db import close_old_connections

from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_context
from dmsweb.accounts.computer.gate import build_unknown_computer_refusal
from dmsweb.api.actor import BandwidthProbeMiddleware, deliver_posted_envelope
from dmsweb.api.limits import Application, BodyLimit, Receive, Scope, Send, read_asgi_body, send_asgi_refusal
from dmsweb.api.problems import convert_to_refusal
from dmsweb.request_threads import limit_database_requests, run_in_request_thread
from dmsweb.sockets.urls import peer_site_urlpatterns
from node.actors.actor import get_local_actor
from node.actors.rules.envelope import Envelope
from node.guests.rules import JOIN, TUNNEL_HOST
from node.peers.exclusions import describe_block, is_allowed_without_agreement
from node.peers.rules.delivery import UNKNOWN_ENDPOINT_CODE
from node.peers.services.hello import HELLO
from node.peers.services.invitations import ACCEPT
from workers.iroh.control import (
    COMPUTER_SENDER_PATTERN,
    KNOWN_SENDER_PATTERN,
    SENDER_HEADER,
    SOCKET,
    UNKNOWN_SENDER,
    WEB_SOCKETS,
)

GRACE_S = 1

HANDLE_PATH: Final = "/api/v1/actor/handle"
INVOKE_PATH: Final = "/api/v1/actor/invoke"
COMMAND_BY_PATH: Final = {f"/api/v1/actor/{command}": command for command in ("send", "invoke", "broadcast")}


class _Server(uvicorn.Server):
    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the server of the site's pages."""
        yield


@asynccontextmanager
async def serve_tunnels(router: EndpointRouter) -> AsyncIterator[None]:
    """Serve at a new socket beside the endpoint's while the block runs."""
    path = settings.DMS_HOME.get_socket_path(SOCKET).with_name(WEB_SOCKETS.replace("*", secrets.token_hex(3)))
    config = uvicorn.Config(
        router,
        http="h11",
        lifespan="off",
        log_config=None,
        proxy_headers=False,
        timeout_graceful_shutdown=GRACE_S,
    )
    server = _Server(config)
    path.unlink(missing_ok=True)
    with socket.create_server(str(path), family=socket.AF_UNIX) as listener:
        path.chmod(0o600)
        serving = asyncio.create_task(server.serve([listener]))
        try:
            yield
        finally:
            path.unlink(missing_ok=True)
            server.should_exit = True
            await serving


class EndpointRouter:
    """The ASGI application for the one request of a stream. `for_computers` serves registered computers."""

    def __init__(self, for_computers: Application) -> None:
        self._for_computers = for_computers

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request to the routes of its sender."""
        sender = _read_sender(scope)

        async def send_and_close(message: Scope) -> None:
            # The endpoint names the sender only in a stream's first request. A second one could name anybody.
            if message["type"] == "http.response.start":
                message = {**message, "headers": [*message["headers"], (b"connection", b"close")]}
            await send(message)

        application = self._choose_application(scope, sender)
        await application({**scope, "client": (sender, 0)}, receive, send_and_close)

    def _choose_application(self, scope: Scope, sender: str) -> Application:
        is_http = scope["type"] == "http"
        if KNOWN_SENDER_PATTERN.fullmatch(sender):
            return _http_of_site if is_http else _websockets_of_site
        # A computer redeems a further link in the same way as its first.
        if sender != UNKNOWN_SENDER and scope["path"] != INVOKE_PATH:
            return self._for_computers
        return _http_of_other_key if is_http else _refuse_websocket


def _read_sender(scope: Scope) -> str:
    """Return the sender that the endpoint has named. Any attempt to change or repeat that header makes it unknown."""
    sender = ",".join(value.decode("latin-1") for name, value in scope["headers"] if name == SENDER_HEADER)
    is_named = KNOWN_SENDER_PATTERN.fullmatch(sender) or COMPUTER_SENDER_PATTERN.fullmatch(sender)
    return sender if is_named else UNKNOWN_SENDER


async def _refuse_websocket(scope: Scope, receive: Receive, send: Send) -> None:
    await send({"type": "websocket.close"})


async def _serve_actor_route(scope: Scope, receive: Receive, send: Send) -> None:
    body = await read_asgi_body(receive)
    if body is None:
        return
    try:
        status, content = await run_in_request_thread(_build_response, scope, body)
    except Exception as error:  # noqa: BLE001 - as in a REST view, every error becomes a problem document
        await send_asgi_refusal(send, convert_to_refusal(error))
        return
    headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(content))]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": content})


def _build_response(scope: Scope, body: bytes) -> tuple[int, bytes]:
    close_old_connections()
    method, path, sender = scope["method"], scope["path"], scope["client"][0]
    is_site = KNOWN_SENDER_PATTERN.fullmatch(sender)
    if method == "POST" and path in COMMAND_BY_PATH:
        if sender == UNKNOWN_SENDER:
            _require_allowed_for_unknown_key(Envelope.parse(body))
        if is_site or sender == UNKNOWN_SENDER or Envelope.parse(body).behavior == JOIN:
            return deliver_posted_envelope(COMMAND_BY_PATH[path], body, sender)
    if method == "GET" and path == HANDLE_PATH and is_site:
        return 200, json.dumps(get_local_actor().handle.document()).encode()
    if sender == UNKNOWN_SENDER and (b"host", TUNNEL_HOST.encode()) in scope["headers"]:
        raise build_unknown_computer_refusal()
    raise Refusal("not_found", "this connection does not carry such requests", status=404)


def _require_allowed_for_unknown_key(envelope: Envelope) -> None:
    if envelope.behavior in (ACCEPT, JOIN, HELLO) or is_allowed_without_agreement(envelope):
        return
    if describe_block(envelope.sender.did) or envelope.sender.did in get_site_context().ended:
        return  # the dispatcher refuses it, with the signed reason on which the other site acts
    raise Refusal(
        UNKNOWN_ENDPOINT_CODE,
        "it does not know the key of this connection",
        status=403,
        hint="join with an invitation, or say hello first",
    )


_websockets_of_site: Application = URLRouter(peer_site_urlpatterns)
_http_of_site = BodyLimit(BandwidthProbeMiddleware(limit_database_requests(_serve_actor_route)))
_http_of_other_key = BodyLimit(limit_database_requests(_serve_actor_route))
