"""Passes an HTTP request to a service and its answer back, both of any size, over an HTTP/1.1 connection.

The connection is code of our own because clients of the usual libraries open their connections themselves, and send a
whole request before they read the answer.
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, cast

from capabilities.config.numbers import NUMBERS
from deployments.addresses.routes import RouteReplica
from deployments.worker_interfaces import OpenFailedError
from dmsweb.addresses.rules.headers import SAFE, Headers, rewrite_response_headers
from dmsweb.addresses.rules.responses import InvalidResponseError, ResponseParser
from dmsweb.sockets.access import AccessEndedError
from workers.addresses.replicas import ReplicaConnector, ServicePort, connect_to_instance

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Watch = AbstractAsyncContextManager[None]
CLEAR_S = 1.0
READ_AHEAD_BYTES = 1 << 20
LEAVING = ("http.disconnect", "websocket.disconnect")

# A connection stops reading while more than this waits for the browser.
FULL_BYTES = 1 << 20


class ServiceConnectionError(ConnectionError):
    """The service ended the connection, or did not answer in HTTP."""


class ServiceConnection(asyncio.Protocol):
    """One connection. It carries one request at a time, and can be used again if `reusable` says so after it."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self.lost = False
        # Whether the whole request has been sent. Otherwise the service would take the next one for its rest.
        self.sent = False
        self._writable = asyncio.Event()
        self._writable.set()
        self._response = ResponseParser("GET")
        self._error: Exception | None = None
        self._pieces: list[bytes] = []
        self._waiting = 0
        self._waiter: asyncio.Future[None] | None = None

    @property
    def reusable(self) -> bool:
        """Whether it can carry another request. Any byte that comes while it rests ends that."""
        return self.sent and self._response.reusable and not self.lost

    # Called by the transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's has no base class in common

    def data_received(self, data: bytes) -> None:
        if self._error is not None or self._response.is_complete:
            self.close()
            return
        try:
            self._response.feed(data, self._pieces)
        except InvalidResponseError as error:
            self._error = ServiceConnectionError(str(error))
        self._waiting += len(data)
        if self._pieces and self._waiting > FULL_BYTES and self.transport is not None:
            self.transport.pause_reading()
        self._notify()

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self._writable.set()
        if exc is None and self._error is None:
            self._response.feed_eof()
        self._error = (
            self._error
            or exc
            or ServiceConnectionError("it closed the connection before the end of its answer")
        )
        self._notify()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def _notify(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait_for_change(self) -> None:
        self._waiter = asyncio.get_running_loop().create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None

    # Called by the proxy.

    def send_head(self, method: str, target: bytes, headers: Iterable[tuple[bytes, bytes]]) -> None:
        """Begin a request."""
        self.sent, self._response, self._pieces, self._waiting = False, ResponseParser(method), [], 0
        lines = [method.encode() + b" " + target + b" HTTP/1.1"]
        lines += [name + b": " + value for name, value in headers]
        self._write(b"\r\n".join(lines) + b"\r\n\r\n")

    async def send(self, data: bytes) -> None:
        """Send a part of the body as soon as there is room."""
        self._write(data)
        await self._writable.wait()

    def _write(self, data: bytes) -> None:
        if self.lost or self.transport is None:
            raise ServiceConnectionError("it closed the connection")
        self.transport.write(data)

    async def read_head(self) -> tuple[int, Headers]:
        """Return the status and the headers of the answer."""
        while not self._response.status:
            if self._error is not None:
                raise self._error
            await self._wait_for_change()
        return self._response.status, self._response.headers

    async def read_body_piece(self) -> bytes | None:
        """Return the next part of the answer's body; None at its end."""
        while not self._pieces:
            if self._response.is_complete:
                return None
            if self._error is not None:
                raise self._error
            await self._wait_for_change()
        data = b"".join(self._pieces)
        self._pieces.clear()
        self._waiting = 0
        if not self.lost and self.transport is not None:
            self.transport.resume_reading()
        return data

    def close(self) -> None:
        """End the connection at once."""
        self.lost = True
        if self.transport is not None:
            self.transport.abort()


class ProxyClient:
    """The messages of a client. The server says that it has left only to somebody who has read all before that."""

    def __init__(self, receive: Receive) -> None:
        self._receive, self._ahead = receive, deque[Message]()

    async def receive(self) -> Message:
        """Return the next message."""
        return self._ahead.popleft() if self._ahead else await self._receive()

    async def wait_for_disconnect(self) -> None:
        """Return when the client has left. Behind a large body, that stays unknown."""
        size = 0
        while size < READ_AHEAD_BYTES:
            self._ahead.append(message := await self._receive())
            if message["type"] in LEAVING:
                return
            size += len(message.get("body", b""))
        await asyncio.Event().wait()


class ServiceConnectionPool:
    """Idle connections to the ports of services, for their next requests."""

    def __init__(self) -> None:
        self._idle: dict[ServicePort, dict[RouteReplica, list[tuple[float, ServiceConnection]]]] = {}
        self._timers: dict[ServicePort, asyncio.TimerHandle] = {}

    def take(self, port: ServicePort, replica: RouteReplica, idle_s: float) -> ServiceConnection | None:
        """Return the connection that was used last, if it is still open and has rested for less than `idle_s`."""
        idle = self._idle.get(port, {}).get(replica, [])
        while idle and time.monotonic() - idle[-1][0] < idle_s:
            if (connection := idle.pop()[1]).reusable:
                return connection
        return None

    def put_back(self, port: ServicePort, replica: RouteReplica, connection: ServiceConnection) -> None:
        """Keep a connection after a request."""
        idle = self._idle.setdefault(port, {}).setdefault(replica, [])
        idle.append((time.monotonic(), connection))
        if len(idle) > NUMBERS.visit_connections_kept:
            idle.pop(0)[1].close()
        self._close_stale(port)

    def _close_stale(self, port: ServicePort) -> None:
        """Close what was kept for too long, and what leads to a replaced instance: that waits for it to end."""
        replicas = self._idle.get(port, {})
        for replica, idle in list(replicas.items()):
            kept_s = NUMBERS.visit_connection_kept_s - 0.1 if replica in port.latest.copies else 0.0
            while idle and time.monotonic() - idle[0][0] >= kept_s:
                idle.pop(0)[1].close()
            if not idle:
                del replicas[replica]
        if timer := self._timers.pop(port, None):
            timer.cancel()
        if replicas:
            self._timers[port] = asyncio.get_running_loop().call_later(CLEAR_S, self._close_stale, port)
        else:
            self._idle.pop(port, None)


POOL = ServiceConnectionPool()


def get_request_target(scope: Scope) -> bytes:
    """Return the path and the query of a request, as its client wrote them."""
    return bytes(scope["raw_path"] + (b"?" + scope["query_string"] if scope["query_string"] else b""))


async def proxy_http_request(
    connector: ReplicaConnector, scope: Scope, headers: Headers, receive: Receive, send: Send, watch: Watch
) -> None:
    """Pass on the request with these headers, and the answer. Raises OpenFailedError before the answer has begun.

    When the right ends, the answer stays incomplete, so the server closes its connection.
    """
    started = False

    async def send_tracked(message: Message) -> None:
        nonlocal started
        started = True
        await send(message)

    try:
        async with watch:
            await _exchange(connector, scope, headers, receive, send_tracked)
    except AccessEndedError:
        if not started:
            raise


async def _exchange(
    connector: ReplicaConnector, scope: Scope, headers: Headers, receive: Receive, send: Send
) -> None:
    header_values = dict(scope["headers"])
    has_body = b"transfer-encoding" in header_values or header_values.get(b"content-length", b"0") != b"0"
    if has_body and b"content-length" not in header_values:
        headers = [*headers, (b"transfer-encoding", b"chunked")]
    # Only such a request may be sent twice, which it has to be if its kept connection turns out to be closed.
    repeatable, reuse = scope["method"] in SAFE and not has_body, True
    path, port, client = get_request_target(scope), connector.port, ProxyClient(receive)

    async def connect(replica: RouteReplica) -> tuple[RouteReplica, ServiceConnection, bool]:
        # A new way to another machine needs TLS and a WebSocket. Servers keep one open that they have just used.
        idle_s = (
            NUMBERS.visit_connection_kept_s if repeatable else NUMBERS.visit_connection_warm_s * replica.far
        )
        if reuse and (pooled := POOL.take(port, replica, idle_s)):
            return replica, pooled, True
        _, protocol = await connect_to_instance(replica.key, port.number, ServiceConnection)
        assert isinstance(protocol, ServiceConnection)
        return replica, protocol, False

    while True:
        replica, connection, reused = await connector.open(connect, client.wait_for_disconnect)
        sending: asyncio.Task[None] | None = None
        whole = False
        try:
            try:
                connection.send_head(scope["method"], path, headers)
                sending = asyncio.ensure_future(
                    _send_body(connection, client.receive, header_values, has_body)
                )
                status, response_headers = await connection.read_head()
            except OSError as error:
                reuse, waits = False, sending is None or not sending.done()
                if repeatable and waits and (reused or await connector.should_retry()):
                    continue
                raise OpenFailedError("bad_answer", f"port {port.number} gave no answer: {error}") from None
            await send(
                {
                    "type": "http.response.start",
                    "status": status,
                    "headers": rewrite_response_headers(status, response_headers),
                }
            )
            with suppress(OSError):  # the server then closes the connection, so that the browser notices, too
                while (piece := await connection.read_body_piece()) is not None:
                    await send({"type": "http.response.body", "body": piece, "more_body": True})
                await send({"type": "http.response.body", "body": b""})
                whole = True
        finally:
            if sending is not None:
                sending.cancel()
                await asyncio.gather(sending, return_exceptions=True)
            # A service that ignores a body reads it as a further request, and the next visitor would get that answer.
            # Only a way to another machine costs enough to be kept after a body, where the method expects one.
            unsafe_to_reuse = has_body and (scope["method"] in SAFE or not replica.far)
            if whole and connection.reusable and not unsafe_to_reuse:
                POOL.put_back(port, replica, connection)
            else:
                connection.close()
        return


async def _send_body(
    connection: ServiceConnection, receive: Receive, header_values: dict[bytes, bytes], more: bool
) -> None:
    """Send the request's body. Afterwards, end the connection if the browser leaves before the answer is complete."""
    chunked = b"content-length" not in header_values
    with suppress(OSError):  # a service may answer without reading the body
        while more:
            message = await receive()
            if message["type"] == "http.disconnect":
                connection.close()
                return
            body, more = message.get("body", b""), message.get("more_body", False)
            if chunked:
                body = (b"%x\r\n%b\r\n" % (len(body), body) if body else b"") + (
                    b"" if more else b"0\r\n\r\n"
                )
            if body:
                await connection.send(body)
        connection.sent = True
    while (await receive())["type"] != "http.disconnect":
        pass
    connection.close()
