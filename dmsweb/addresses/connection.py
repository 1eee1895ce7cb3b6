"""An HTTP/1.1 connection to a service. Bodies pass in both directions at once, and never faster than they are taken.

It is code of our own because clients of the usual libraries open their connections themselves, and send a whole request
before they read the answer.
"""

import asyncio
from collections.abc import Iterable
from typing import cast

from dmsweb.addresses.rules.headers import Headers
from dmsweb.addresses.rules.responses import InvalidResponseError, ResponseParser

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
