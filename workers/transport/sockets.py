"""WebSockets to other sites: over HTTPS, or through a tunnel of iroh."""

import asyncio
import os
import socket
import ssl
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, Literal, TypedDict

from django.conf import settings
from websockets.asyncio import client as asynchronous
from websockets.exceptions import InvalidHandshake, InvalidStatus, InvalidURI
from websockets.sync import client as blocking
from websockets.typing import Origin

from capabilities.rules.certificate_pins import PIN_MARK
from capabilities.rules.refusal import Refusal
from capabilities.rules.threaded_websockets import ThreadSafeConnection
from deployments.worker_interfaces import OpenFailedError
from node.peers.rules.addresses import is_plain_http_allowed, validate_site_url
from node.peers.rules.delivery import build_no_stream_refusal
from node.peers.rules.multiaddr import get_transport_name
from workers.iroh import control as iroh_control
from workers.transport.https import build_site_tls_context

CLOSE_TIMEOUT_S: Final = 2.0
# An address that has failed is tried last for so long. A site behind NAT may publish one that nobody reaches.
AVOIDED_S: Final = 300.0
_failed_at: dict[str, float] = {}


class WebSocketOptions(TypedDict, total=False):
    """The options that both clients of the library have."""

    sock: socket.socket
    ssl: ssl.SSLContext | None
    origin: Origin
    proxy: Literal[True] | None
    additional_headers: dict[str, str]
    compression: None
    open_timeout: float
    close_timeout: float
    ping_interval: float
    ping_timeout: float
    max_size: int
    max_queue: int


class SiteSocket:
    """The WebSocket at `path` of another site. It opens at the first of the site's `places` that accepts it.

    A place may name the certificate of the site. The connection is lost when a ping stays unanswered for `alive_s`.
    """

    def __init__(
        self,
        places: Sequence[str],
        path: str,
        *,
        timeout_s: float,
        alive_s: float,
        max_size: int,
        ticket: str = "",
    ) -> None:
        avoided_since = time.monotonic() - AVOIDED_S
        self._places = sorted(places, key=lambda place: _failed_at.get(place, avoided_since) > avoided_since)
        self._path, self._timeout_s = path, timeout_s / max(1, len(places))
        self._failures: list[str] = []
        self._options = WebSocketOptions(
            additional_headers={"Authorization": f"Ticket {ticket}"} if ticket else {},
            compression=None,
            open_timeout=self._timeout_s,
            close_timeout=CLOSE_TIMEOUT_S,
            ping_interval=alive_s,
            ping_timeout=alive_s,
            max_size=max_size,
            max_queue=4,
        )

    def open(self) -> blocking.ClientConnection:
        """Return the socket for threads, or raise OpenFailedError."""
        for place in self._places:
            with self._record_attempt(place):
                address, options = self._prepare_connection(place)
                # With `legacy` the library returns the connection, which then outlives this function.
                return blocking.connect(
                    address, legacy=True, create_connection=ThreadSafeConnection, **options
                )
        raise self._build_unreachable_error()

    async def aopen(self) -> asynchronous.ClientConnection:
        """Return the socket for an event loop, or raise OpenFailedError."""
        for place in self._places:
            with self._record_attempt(place):
                address, options = await asyncio.to_thread(self._prepare_connection, place)
                return await asynchronous.connect(address, **options)
        raise self._build_unreachable_error()

    def _prepare_connection(self, place: str) -> tuple[str, WebSocketOptions]:
        site_address, _, pin = place.partition(PIN_MARK)
        if get_transport_name(site_address) == "iroh":
            endpoint = iroh_control.EndpointClient(settings.DMS_HOME.get_socket_path(iroh_control.SOCKET))
            tunnel = endpoint.open_tunnel(site_address, self._timeout_s)
            return f"ws://tunnel{self._path}", self._options | WebSocketOptions(sock=tunnel, proxy=None)
        address = validate_site_url(site_address, allow_http=is_plain_http_allowed())
        scheme, _, rest = address.partition("://")
        return (
            f"{'wss' if scheme == 'https' else 'ws'}://{rest}{self._path}",
            self._options
            | WebSocketOptions(
                ssl=build_site_tls_context(pin) if scheme == "https" else None,
                # A site accepts only sockets of its own origin, which a browser cannot forge.
                origin=Origin(address),
                proxy=True if os.environ.get("DMS_PEER_PROXY_FROM_ENV") else None,
            ),
        )

    @contextmanager
    def _record_attempt(self, place: str) -> Iterator[None]:
        site_address = place.partition(PIN_MARK)[0]
        try:
            yield
        except (Refusal, InvalidHandshake, InvalidURI, OSError) as error:
            if isinstance(error, InvalidStatus) and error.response.status_code in (401, 403):
                raise OpenFailedError("ticket_spent", f"{site_address} does not accept the ticket") from None
            _failed_at[place] = time.monotonic()
            self._failures.append(f"no connection to {site_address}: {error}")
        else:
            _failed_at.pop(place, None)

    def _build_unreachable_error(self) -> OpenFailedError:
        if not self._places:
            return OpenFailedError.from_refusal(build_no_stream_refusal("the other site"))
        advice = (
            ["a proxy in between must pass WebSockets below /ws/"]
            if "https" in map(get_transport_name, self._places)
            else []
        )
        return OpenFailedError("unreachable", "; ".join([*self._failures, *advice]))
