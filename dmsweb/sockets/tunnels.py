"""The socket in the home at which a web process serves the WebSockets that other sites open over libp2p.

It has only the routes whose ticket is their whole authentication, so a tunnel reaches no page and no login.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import uvicorn
from channels.routing import URLRouter
from django.conf import settings

from capabilities.rules.refusal import Refusal
from dmsweb.api.limits import Receive, Scope, Send, send_asgi_refusal
from dmsweb.sockets.urls import peer_site_urlpatterns
from workers.p2p.control import SOCKET, WEB_SOCKETS

GRACE_S = 1
_routes = URLRouter(peer_site_urlpatterns)


class _Server(uvicorn.Server):
    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the server of the site's pages."""
        yield


async def _application(scope: Scope, receive: Receive, send: Send) -> None:
    if scope["type"] == "websocket":
        await _routes(scope, receive, send)
    else:
        await send_asgi_refusal(send, Refusal("not_found", "a tunnel carries only WebSockets", status=404))


@asynccontextmanager
async def serve_tunnels() -> AsyncIterator[None]:
    """Serve at a new socket while the block runs."""
    path = settings.DMS_HOME.get_socket_path(SOCKET).with_name(WEB_SOCKETS.replace("*", secrets.token_hex(3)))
    config = uvicorn.Config(
        _application, lifespan="off", log_config=None, proxy_headers=False, timeout_graceful_shutdown=GRACE_S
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
