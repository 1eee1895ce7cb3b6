"""The socket at which a web process serves the streams of the iroh endpoint, with only the routes between sites.

Anybody can connect to the endpoint. So these requests never reach Django's URLs, where the pages and REST are, and an
unknown key may only join with an invitation or say hello.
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
from dmsweb.api.actor import BandwidthProbeMiddleware, deliver_posted_envelope
from dmsweb.api.limits import BodyLimit, Receive, Scope, Send, read_asgi_body, send_asgi_refusal
from dmsweb.api.problems import convert_to_refusal
from dmsweb.request_threads import limit_database_requests, run_in_request_thread
from dmsweb.sockets.urls import peer_site_urlpatterns
from node.actors.actor import get_local_actor
from node.actors.rules.envelope import Envelope
from node.peers.exclusions import describe_block, is_allowed_without_agreement
from node.peers.rules.delivery import UNKNOWN_ENDPOINT_CODE
from node.peers.services.hello import HELLO
from node.peers.services.invitations import ACCEPT
from workers.iroh.control import KNOWN_SENDER_PATTERN, SENDER_HEADER, SOCKET, UNKNOWN_SENDER, WEB_SOCKETS

GRACE_S = 1

HANDLE_PATH: Final = "/api/v1/actor/handle"
COMMAND_BY_PATH: Final = {f"/api/v1/actor/{command}": command for command in ("send", "invoke", "broadcast")}


class _Server(uvicorn.Server):
    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the server of the site's pages."""
        yield


@asynccontextmanager
async def serve_tunnels() -> AsyncIterator[None]:
    """Serve at a new socket beside the endpoint's while the block runs."""
    path = settings.DMS_HOME.get_socket_path(SOCKET).with_name(WEB_SOCKETS.replace("*", secrets.token_hex(3)))
    config = uvicorn.Config(
        serve_endpoint_request,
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


async def serve_endpoint_request(scope: Scope, receive: Receive, send: Send) -> None:
    """Handle the one request of a stream. This is an ASGI application."""
    sender = _read_sender(scope)
    is_known = sender != UNKNOWN_SENDER
    scope = {**scope, "client": (sender, 0)}

    async def send_and_close(message: Scope) -> None:
        # The endpoint names the sender only in a stream's first request. A second one could name anybody.
        if message["type"] == "http.response.start":
            message = {**message, "headers": [*message["headers"], (b"connection", b"close")]}
        await send(message)

    if scope["type"] == "http":
        await (_http_of_known_key if is_known else _http_of_unknown_key)(scope, receive, send_and_close)
    elif is_known:
        await _websockets(scope, receive, send)
    else:
        await send({"type": "websocket.close"})


def _read_sender(scope: Scope) -> str:
    """Return the sender that the endpoint has named. Any attempt to change or repeat that header makes it unknown."""
    sender = ",".join(value.decode("latin-1") for name, value in scope["headers"] if name == SENDER_HEADER)
    return sender if KNOWN_SENDER_PATTERN.fullmatch(sender) else UNKNOWN_SENDER


async def _serve_actor_route(scope: Scope, receive: Receive, send: Send) -> None:
    body = await read_asgi_body(receive)
    if body is None:
        return
    try:
        status, content = await run_in_request_thread(
            _build_response, scope["method"], scope["path"], body, scope["client"][0]
        )
    except Exception as error:  # noqa: BLE001 - as in a REST view, every error becomes a problem document
        await send_asgi_refusal(send, convert_to_refusal(error))
        return
    headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(content))]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": content})


def _build_response(method: str, path: str, body: bytes, sender: str) -> tuple[int, bytes]:
    close_old_connections()
    if method == "POST" and path in COMMAND_BY_PATH:
        if sender == UNKNOWN_SENDER:
            _require_allowed_for_unknown_key(Envelope.parse(body))
        return deliver_posted_envelope(COMMAND_BY_PATH[path], body, sender)
    if method == "GET" and path == HANDLE_PATH and sender != UNKNOWN_SENDER:
        return 200, json.dumps(get_local_actor().handle.document()).encode()
    raise Refusal(
        "not_found", "this connection carries only the messages and streams between sites", status=404
    )


def _require_allowed_for_unknown_key(envelope: Envelope) -> None:
    if envelope.behavior in (ACCEPT, HELLO) or is_allowed_without_agreement(envelope):
        return
    if describe_block(envelope.sender.did) or envelope.sender.did in get_site_context().ended:
        return  # the dispatcher refuses it, with the signed reason on which the other site acts
    raise Refusal(
        UNKNOWN_ENDPOINT_CODE,
        "it does not know the key of this connection",
        status=403,
        hint="join with an invitation, or say hello first",
    )


_websockets = URLRouter(peer_site_urlpatterns)
_http_of_unknown_key = BodyLimit(limit_database_requests(_serve_actor_route))
_http_of_known_key = BodyLimit(BandwidthProbeMiddleware(limit_database_requests(_serve_actor_route)))
