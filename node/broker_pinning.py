"""Connections to a Redis whose URL has the option `ssl_pin=FILE`. They accept only that certificate, under any name.

With its own option `ssl_ca_certs`, redis-py would trust the system's authorities as well.
"""

import ssl
from typing import Any
from urllib.parse import parse_qs

import redis
import redis.asyncio


def _build_pinned_context(path: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(path)
    return context


class PinnedConnection(redis.SSLConnection):
    """A blocking connection. Without a pin, it verifies the server as redis-py does."""

    def __init__(self, ssl_pin: str = "", **options: Any) -> None:
        super().__init__(**options)
        self._pin_path = ssl_pin

    def _wrap_socket_with_ssl(self, sock: Any) -> Any:
        if not self._pin_path:
            return super()._wrap_socket_with_ssl(sock)  # type: ignore[no-untyped-call]
        sock.settimeout(self.socket_connect_timeout)
        secured = _build_pinned_context(self._pin_path).wrap_socket(sock)
        secured.settimeout(self.socket_timeout)
        return secured


class AsyncPinnedConnection(redis.asyncio.SSLConnection):
    """A connection within an event loop."""

    def __init__(self, ssl_pin: str, **options: Any) -> None:
        super().__init__(**options)
        self._pin_path = ssl_pin

    def _connection_arguments(self) -> dict[str, Any]:
        return {"host": self.host, "port": self.port, "ssl": _build_pinned_context(self._pin_path)}


def build_pin_options(url: str, *, asynchronous: bool = False) -> dict[str, Any]:
    """Return the further arguments of `from_url` for a Redis. There are none unless its URL has a pin."""
    if "ssl_pin" not in parse_qs(url.partition("?")[2]):
        return {}
    return {"connection_class": AsyncPinnedConnection if asynchronous else PinnedConnection}
