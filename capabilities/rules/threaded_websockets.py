"""The connection class for `websockets.sync`, which makes that client safe over TLS.

The library reads in a thread of its own while the caller writes, but OpenSSL forbids using a connection from two
threads at once. With TLS 1.3, session tickets arrive just as the request is written, and that can lose the request.
"""

import math
import selectors
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from websockets.client import ClientProtocol
from websockets.sync.client import ClientConnection

# The other thread may consume the very bytes for which one waits, so no wait is endless.
RECHECK_S: Final = 1.0


class ThreadSafeConnection(ClientConnection):
    """Pass this as `create_connection` to `websockets.sync.client.connect`."""

    def __init__(self, sock: socket.socket, protocol: ClientProtocol, **options: Any) -> None:
        if isinstance(sock, ssl.SSLSocket):
            sock = cast("socket.socket", _LockedTlsSocket(sock))
        super().__init__(sock, protocol, **options)


class _LockedTlsSocket:
    """A blocking socket that lets one thread at a time into OpenSSL, and waits for the network without the lock."""

    def __init__(self, tls_socket: ssl.SSLSocket) -> None:
        self._socket = tls_socket
        self._lock = threading.Lock()
        self._timeout_s = tls_socket.gettimeout()
        tls_socket.setblocking(False)
        self.fileno = tls_socket.fileno
        self.getsockname = tls_socket.getsockname
        self.getpeername = tls_socket.getpeername

    def settimeout(self, timeout_s: float | None) -> None:
        self._timeout_s = timeout_s

    def recv(self, size: int) -> bytes:
        return self._run_when_ready(partial(self._socket.recv, size), self._compute_deadline())

    def sendall(self, data: bytes) -> None:
        unsent, deadline = memoryview(data), self._compute_deadline()
        while unsent:
            sent_bytes = self._run_when_ready(partial(self._socket.send, unsent), deadline)
            unsent = unsent[sent_bytes:]

    def shutdown(self, how: int) -> None:
        with self._lock:
            self._socket.shutdown(how)

    def close(self) -> None:
        with self._lock:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)  # wakes a thread that waits, which `close` does not
            self._socket.close()

    def _compute_deadline(self) -> float:
        return math.inf if self._timeout_s is None else time.monotonic() + self._timeout_s

    def _run_when_ready[Result](self, operation: Callable[[], Result], deadline: float) -> Result:
        while True:
            try:
                with self._lock:
                    return operation()
            except ssl.SSLWantReadError:
                self._wait_for_event(selectors.EVENT_READ, deadline)
            except ssl.SSLWantWriteError:
                self._wait_for_event(selectors.EVENT_WRITE, deadline)

    def _wait_for_event(self, event: int, deadline: float) -> None:
        remaining_s = deadline - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError("timed out")
        with selectors.DefaultSelector() as selector:
            with self._lock:
                if self._socket.fileno() < 0:
                    raise ConnectionAbortedError("the socket is closed")
                selector.register(self._socket, event)
            selector.select(min(remaining_s, RECHECK_S))
