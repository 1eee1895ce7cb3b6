"""An HTTP/1.1 connection to a service. Bodies pass in both directions at once, and never faster than they are taken.

It is code of our own because clients of the usual libraries open their connections themselves, and send a whole request
before they read the answer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import cast

from dmsweb.proxy.rules.answers import Answer, NotHttp
from dmsweb.proxy.rules.headers import Headers

# A connection stops reading while more than this waits for the browser.
FULL_BYTES = 1 << 20


class Broken(ConnectionError):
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
        self._answer = Answer("GET")
        self._fault: Exception | None = None
        self._pieces: list[bytes] = []
        self._waiting = 0
        self._news: asyncio.Future[None] | None = None

    @property
    def reusable(self) -> bool:
        """Whether it can carry another request. Any byte that comes while it rests ends that."""
        return self.sent and self._answer.reusable and not self.lost

    # Called by the transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's has no base class in common

    def data_received(self, data: bytes) -> None:
        if self._fault is not None or self._answer.over:
            self.close()
            return
        try:
            self._answer.feed(data, self._pieces)
        except NotHttp as fault:
            self._fault = Broken(str(fault))
        self._waiting += len(data)
        if self._pieces and self._waiting > FULL_BYTES and self.transport is not None:
            self.transport.pause_reading()
        self._tell()

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self._writable.set()
        if exc is None and self._fault is None:
            self._answer.closed()
        self._fault = self._fault or exc or Broken("it closed the connection before the end of its answer")
        self._tell()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def _tell(self) -> None:
        if self._news is not None and not self._news.done():
            self._news.set_result(None)

    async def _changed(self) -> None:
        self._news = asyncio.get_running_loop().create_future()
        try:
            await self._news
        finally:
            self._news = None

    # Called by the proxy.

    def send_head(self, method: str, target: bytes, headers: Iterable[tuple[bytes, bytes]]) -> None:
        """Begin a request."""
        self.sent, self._answer, self._pieces, self._waiting = False, Answer(method), [], 0
        lines = [method.encode() + b" " + target + b" HTTP/1.1"]
        lines += [name + b": " + value for name, value in headers]
        self._write(b"\r\n".join(lines) + b"\r\n\r\n")

    async def send(self, data: bytes) -> None:
        """Send a part of the body as soon as there is room."""
        self._write(data)
        await self._writable.wait()

    def _write(self, data: bytes) -> None:
        if self.lost or self.transport is None:
            raise Broken("it closed the connection")
        self.transport.write(data)

    async def head(self) -> tuple[int, Headers]:
        """Return the status and the headers of the answer."""
        while not self._answer.status:
            if self._fault is not None:
                raise self._fault
            await self._changed()
        return self._answer.status, self._answer.headers

    async def piece(self) -> bytes | None:
        """Return the next part of the answer's body; None at its end."""
        while not self._pieces:
            if self._answer.over:
                return None
            if self._fault is not None:
                raise self._fault
            await self._changed()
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
