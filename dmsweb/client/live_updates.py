"""Learns from the WebSocket of the site's pages when a deployment or an array has changed."""

import json
import threading
import time
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

lazy from websockets.exceptions import ConnectionClosed, WebSocketException
lazy from websockets.sync.client import connect

from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.refusal import Refusal
from deployments.rules.events import RECHECK_S
from dmsweb.client.session import SiteSession
lazy from capabilities.rules.threaded_websockets import ThreadSafeConnection
lazy from dmsweb.client.sockets import build_websocket_arguments

if TYPE_CHECKING:
    from websockets.sync.client import ClientConnection

# Short, because the wait stands still meanwhile, and works without the socket.
HANDSHAKE_TIMEOUT_S = 2.0
RECONNECT_S, RECONNECT_MAX_S = 5.0, 300.0


class LiveSubscription:
    """A subscription to one group of live updates, such as `deployment.<id>`. It connects at the first wait.

    Without the socket, anything may have changed at any time, so the caller polls. That happens while the site or its
    Redis is away, behind a proxy without WebSockets, and if the site refuses the group.
    """

    def __init__(self, session: SiteSession, group: str) -> None:
        self._session = session
        self._group = group
        self._socket: ClientConnection | None = None
        self._pong: threading.Event | None = None
        self._cleanup = ExitStack()
        self._connect_at = 0.0
        self._retries = 0
        self._recheck_at = 0.0

    @property
    def is_live(self) -> bool:
        """Whether updates arrive, so that the caller need not poll."""
        return self._socket is not None

    def wait_for_change(self, timeout_s: float) -> bool:
        """Return True as soon as the caller should read the object again, or False after the timeout."""
        if self._socket is None:
            # Also if this succeeds, a change may have come before it.
            self._connect_if_due()
        elif not self._receive_updates(self._socket, timeout_s):
            if time.monotonic() < self._recheck_at:
                return False
            self._check_connection(self._socket)
        self._recheck_at = time.monotonic() + RECHECK_S
        return True

    def close(self) -> None:
        """Close the socket, if there is one."""
        self._socket = self._pong = None
        self._cleanup.close()

    def _check_connection(self, socket: ClientConnection) -> None:
        """Close a quiet socket if the previous ping is unanswered. A dead connection gives no other sign."""
        if self._pong is None or self._pong.is_set():
            with suppress(ConnectionClosed):
                self._pong = socket.ping()
                return
        self.close()

    def _connect_if_due(self) -> None:
        if time.monotonic() < self._connect_at:
            return
        with suppress(OSError, WebSocketException, Refusal, ValueError):
            url, options = build_websocket_arguments(self._session.client, "/ws/live/")
            options |= {"open_timeout": HANDSHAKE_TIMEOUT_S, "max_queue": 1024}
            # The library's pings would need a thread, which logs a failure to stderr.
            socket = self._cleanup.enter_context(
                connect(
                    url,
                    create_connection=ThreadSafeConnection,
                    ping_interval=None,
                    close_timeout=0.2,
                    **options,
                )
            )
            socket.send(json.dumps({"subscribe": [self._group]}))
            if json.loads(socket.recv(HANDSHAKE_TIMEOUT_S)).get("subscribed"):
                self._socket, self._retries = socket, 0
        self._connect_at = time.monotonic() + compute_backoff_s(self._retries, RECONNECT_S, RECONNECT_MAX_S)
        if self._socket is None:
            self.close()
            self._retries += 1

    def _receive_updates(self, socket: ClientConnection, timeout_s: float) -> bool:
        """Take all updates that have arrived, or wait for one. A lost connection counts as one."""
        has_update = False
        try:
            socket.recv(timeout_s)
            has_update = True
            while True:
                socket.recv(0)
        except TimeoutError:
            return has_update
        except ConnectionClosed:
            self.close()
            return True
