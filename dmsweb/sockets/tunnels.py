"""The socket in the home at which a web process serves the streams that reach the iroh endpoint."""

import asyncio
import secrets
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import uvicorn
from django.conf import settings

from dmsweb.sockets.endpoint_routes import serve_endpoint_request
from workers.iroh.control import SOCKET, WEB_SOCKETS

GRACE_S = 1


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
