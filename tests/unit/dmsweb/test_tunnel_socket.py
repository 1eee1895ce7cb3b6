"""The socket for tunnels serves the WebSockets of other sites, and nothing else of the site."""

from __future__ import annotations

import httpx
import pytest
from django.conf import settings
from websockets.asyncio.client import unix_connect
from websockets.exceptions import InvalidStatus

from dmsweb.sockets.tunnels import serve_tunnels
from workers.p2p.control import SOCKET, WEB_SOCKETS

pytestmark = pytest.mark.django_db(transaction=True)


def sockets() -> list[str]:
    return [str(path) for path in settings.DMS_HOME.get_socket_path(SOCKET).parent.glob(WEB_SOCKETS)]


async def test_a_tunnel_reaches_no_page_and_nothing_without_a_ticket() -> None:
    async with serve_tunnels():
        (path,) = sockets()
        async with httpx.AsyncClient(transport=httpx.AsyncHTTPTransport(uds=path)) as http:
            for page in ("/", "/livez", "/api/v1/nodes/"):
                assert (await http.get(f"http://localhost{page}")).status_code == 404
        for route in ("/ws/live/", "/ws/site/port/", "/ws/site/download/", "/ws/site/exec/guessed/"):
            with pytest.raises(InvalidStatus, match="403"):
                await unix_connect(path, f"ws://localhost{route}")
    assert sockets() == []
