"""Passes an HTTP request to a service and its answer back, both of any size."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, MutableMapping
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

from capabilities.rules.numbers import NUMBERS
from deployments.outside import OUTSIDE, Unopened
from dmsweb.proxy.connection import ServiceConnection
from dmsweb.proxy.gate import Target
from dmsweb.proxy.rules.headers import SAFE, Headers, to_browser
from dmsweb.sockets.watch import Lapsed

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
Watch = AbstractAsyncContextManager[None]


async def connect(target: Target, factory: Callable[[], asyncio.Protocol]) -> asyncio.Protocol:
    """Return a protocol that is connected to the service; Unopened says why that is not possible."""
    if OUTSIDE.connections is None:
        raise Unopened("open_unavailable", "this process cannot connect to allocations")
    return (await OUTSIDE.connections.open(target.allocation, target.port, factory))[1]


class Pool:
    """Idle connections to services, for their next requests."""

    def __init__(self) -> None:
        self._idle: dict[Target, list[tuple[float, ServiceConnection]]] = {}

    def take(self, target: Target) -> ServiceConnection | None:
        """Return the connection that was used last, if one is still open."""
        idle = self._idle.get(target, [])
        while idle:
            since, connection = idle.pop()
            if not connection.lost and time.monotonic() - since < NUMBERS.visit_connection_kept_s:
                return connection
            connection.close()
        return None

    def give(self, target: Target, connection: ServiceConnection) -> None:
        """Keep a connection after a request, and close those that were kept for too long."""
        idle = self._idle.setdefault(target, [])
        idle.append((time.monotonic(), connection))
        asyncio.get_running_loop().call_later(NUMBERS.visit_connection_kept_s, self._clear, target)
        if len(idle) > NUMBERS.visit_connections_kept:
            idle.pop(0)[1].close()

    def _clear(self, target: Target) -> None:
        idle = self._idle.get(target, [])
        while idle and time.monotonic() - idle[0][0] >= NUMBERS.visit_connection_kept_s - 0.1:
            idle.pop(0)[1].close()
        if not idle:
            self._idle.pop(target, None)


POOL = Pool()


async def exchange(
    target: Target, scope: Scope, headers: Headers, receive: Receive, send: Send, watch: Watch
) -> None:
    """Pass on the request with these headers, and the answer. Raises Unopened before the answer has begun.

    When the right ends, the answer stays incomplete, so the server closes its connection.
    """
    begun = False

    async def noted(message: MutableMapping[str, Any]) -> None:
        nonlocal begun
        begun = True
        await send(message)

    try:
        async with watch:
            await _exchange(target, scope, headers, receive, noted)
    except Lapsed:
        if not begun:
            raise


async def _exchange(target: Target, scope: Scope, headers: Headers, receive: Receive, send: Send) -> None:
    given = dict(scope["headers"])
    has_body = b"transfer-encoding" in given or given.get(b"content-length", b"0") != b"0"
    if has_body and b"content-length" not in given:
        headers = [*headers, (b"transfer-encoding", b"chunked")]
    reused = POOL.take(target) if scope["method"] in SAFE and not has_body else None
    path = scope["raw_path"] + (b"?" + scope["query_string"] if scope["query_string"] else b"")
    for connection in (reused, None):
        if connection is None:
            made = await connect(target, ServiceConnection)
            assert isinstance(made, ServiceConnection)
            connection = made
        sending: asyncio.Task[None] | None = None
        whole = False
        try:
            try:
                connection.send_head(scope["method"], path, headers)
                sending = asyncio.ensure_future(_send_body(connection, receive, given, has_body))
                status, found = await connection.head()
            except OSError as fault:
                if connection is reused:
                    continue  # the service had closed it before the request arrived
                raise Unopened("bad_answer", f"port {target.port} gave no answer: {fault}") from None
            await send(
                {"type": "http.response.start", "status": status, "headers": to_browser(status, found)}
            )
            with suppress(OSError):  # the server then closes the connection, so that the browser notices, too
                while (piece := await connection.piece()) is not None:
                    await send({"type": "http.response.body", "body": piece, "more_body": True})
                await send({"type": "http.response.body", "body": b""})
                whole = True
        finally:
            if sending is not None:
                sending.cancel()
                await asyncio.gather(sending, return_exceptions=True)
            if whole and connection.reusable and connection.sent and not connection.lost:
                POOL.give(target, connection)
            else:
                connection.close()
        return


async def _send_body(
    connection: ServiceConnection, receive: Receive, given: dict[bytes, bytes], more: bool
) -> None:
    """Send the request's body. Afterwards, end the connection if the browser leaves before the answer is complete."""
    chunked = b"content-length" not in given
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
