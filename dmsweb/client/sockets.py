"""The address, options and errors of a WebSocket to a site."""

import socket
import ssl
from typing import Any
from urllib.parse import urlsplit

from websockets.exceptions import ProxyError
from websockets.typing import Origin

from capabilities.rules.refusal import Refusal
from dmsweb.client.connections import RESPONSE_MAX_BYTES, build_proxy_refusal, translate_connection_error
from dmsweb.client.transport import CONNECT_TIMEOUT_S, Transport

FIRST_WINDOW_BYTES = 65_536


def build_websocket_refusal(client: Transport, error: Exception) -> Refusal:
    """Return the refusal for a WebSocket that could not be opened."""
    is_unconnected = isinstance(error, ConnectionRefusedError | socket.gaierror)
    if client.proxy and (is_unconnected or isinstance(error, ProxyError)):
        return build_proxy_refusal(client.proxy, client.url, error)
    if is_unconnected or isinstance(error, ssl.SSLCertVerificationError):
        return translate_connection_error(error, client.url)
    hint = "try again" if client.endpoint else "a proxy before the site must allow WebSockets below /ws/"
    return Refusal("connection_lost", f"the connection to {client.name} failed: {error}", hint=hint)


def build_websocket_arguments(client: Transport, path: str) -> tuple[str, dict[str, Any]]:
    """Return the address of a WebSocket of the client's site, and the options for `connect`."""
    if not path.startswith("/"):  # it comes from the site, and `@HOST/` would lead to another server
        raise Refusal("unexpected_response", f"the site has sent {path[:100]!r} as the path of a WebSocket")
    parts = urlsplit(client.base_url)
    scheme = "wss" if parts.scheme == "https" else "ws"
    headers = {"Authorization": f"Bearer {client.token}"}
    if client.local:
        headers["X-Forwarded-Proto"] = "https"
    return f"{scheme}://{parts.netloc}{parts.path}{path}", {
        "origin": Origin(f"{parts.scheme}://{parts.netloc}"),
        "additional_headers": headers,
        "user_agent_header": "dms-cli",
        "ssl": client.build_tls_context() if scheme == "wss" else None,
        "compression": None,
        "max_size": RESPONSE_MAX_BYTES,
        "max_queue": 4,
        "open_timeout": CONNECT_TIMEOUT_S * 2,
        "proxy": client.proxy.address.url if client.proxy else None,
        **({"sock": client.open_tunnel()} if client.endpoint else {}),
    }
