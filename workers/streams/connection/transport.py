"""An asyncio transport over messages, such as those of a WebSocket.

Binary messages are bytes of the connection. Text messages are JSON: `{"taken": bytes}` says that the receiver has
passed so many bytes on, and `{"eof": true}` that no more follow; the receiver then confirms the last bytes, too.

A side sends at most `window` bytes more than were taken. So both sides always read their messages, also while the
receiver of the bytes pauses for hours: a WebSocket that is not read cannot answer pings, and would be closed.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from typing import Any, Protocol

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.access.open.rules import PIECE_BYTES
from deployments.access.worker_interfaces import OpenFailedError


class Carrier(Protocol):
    """Carries messages in both directions. A lost connection raises OSError."""

    async def receive(self) -> bytes | str | None:
        """Return the next message; None when the other side has closed the connection."""

    async def send(self, message: bytes | str) -> None:
        """Send a message."""

    async def close(self) -> None:
        """Close the connection."""


class CarriedTransport(asyncio.Transport):
    """Connects a `Carrier` with an asyncio protocol. One task receives; another runs only while there is data to send.

    `window`: how many bytes may be on the way in each direction.
    """

    def __init__(self, carrier: Carrier, protocol: asyncio.Protocol, window: int) -> None:
        super().__init__()
        self._carrier, self._protocol, self._window = carrier, protocol, window
        self._leaving: deque[bytes | str] = deque()
        self._leaving_bytes = self._on_the_way = 0
        self._arrived: deque[bytes] = deque()
        self._arrived_bytes = self._untold = 0
        self._reading, self._full, self._eof, self._ended = True, False, False, False
        self._told_end = self._closing = self._lost = False
        self._sender: asyncio.Task[None] | None = None
        self._last: asyncio.Task[None] | None = None
        protocol.connection_made(self)
        self._receiver = asyncio.ensure_future(self._receive())

    # Incoming bytes.

    async def _receive(self) -> None:
        try:
            while (message := await self._carrier.receive()) is not None:
                if isinstance(message, str):
                    self._heard(json.loads(message))
                    continue
                self._arrived_bytes += len(message)
                if self._arrived_bytes > 2 * self._window:
                    raise ConnectionAbortedError("the other side sends more than its window")
                self._arrived.append(message)
                self._pass_on()
        except (OSError, ValueError, TypeError, AttributeError) as fault:
            self._end(fault if isinstance(fault, OSError) else ConnectionAbortedError(str(fault)))
            return
        self._end(None)

    def _heard(self, document: dict[str, Any]) -> None:
        if taken := document.get("taken"):
            self._on_the_way -= int(taken)
            self._start_sender()
        elif document.get("eof"):
            self._ended = True
            self._pass_on()

    def _pass_on(self) -> None:
        """Give the protocol what has arrived, and tell the other side from time to time how much that was."""
        while self._arrived and self._reading and not self._lost:
            data = self._arrived.popleft()
            self._arrived_bytes -= len(data)
            self._untold += len(data)
            self._protocol.data_received(data)
        everything = self._ended and not self._arrived
        if self._untold >= (1 if everything else self._window // 4) and not self._lost:
            self._leaving.appendleft(json.dumps({"taken": self._untold}))
            self._untold = 0
            self._start_sender()
        if everything and self._reading and not self._told_end and not self._closing:
            self._told_end = True
            # As with sockets: a protocol that returns a false value wants the transport to close.
            if not self._protocol.eof_received():
                self.close()

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        """Pass the bytes that arrived during the pause to the protocol."""
        if not self._reading:
            self._reading = True
            asyncio.get_running_loop().call_soon(self._pass_on)

    def is_reading(self) -> bool:
        return self._reading and not self._closing

    # Outgoing bytes.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send data when the window has room; the protocol is told to pause while much is waiting."""
        if self._closing or self._eof or not data:
            return
        whole = bytes(data)
        for start in range(0, len(whole), PIECE_BYTES):
            self._leaving.append(whole[start : start + PIECE_BYTES])
        self._leaving_bytes += len(whole)
        if not self._full and self._leaving_bytes > PIECE_BYTES:
            self._full = True
            self._protocol.pause_writing()
        self._start_sender()

    def write_eof(self) -> None:
        """Tell the other side, after the waiting data, that no more follows."""
        if not self._eof and not self._closing:
            self._eof = True
            self._leaving.append(json.dumps({"eof": True}))
            self._start_sender()

    def can_write_eof(self) -> bool:
        return True

    def _start_sender(self) -> None:
        if self._sender is None and not self._lost:
            self._sender = asyncio.ensure_future(self._send())

    async def _send(self) -> None:
        try:
            while self._leaving:
                message = self._leaving[0]
                if isinstance(message, bytes):
                    if self._on_the_way + len(message) > self._window:
                        break
                    self._on_the_way += len(message)
                    self._leaving_bytes -= len(message)
                self._leaving.popleft()
                await self._carrier.send(message)
                if self._full and self._leaving_bytes <= PIECE_BYTES // 4:
                    self._full = False
                    self._protocol.resume_writing()
        except OSError as fault:
            self._end(fault)
            return
        finally:
            self._sender = None
        if self._closing and not self._leaving and self._on_the_way <= 0:
            self._end(None)

    def get_write_buffer_size(self) -> int:
        return self._leaving_bytes

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return PIECE_BYTES // 4, PIECE_BYTES

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Keep the limits of this module."""

    # The end.

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        """Send the waiting data, and end the connection when the other side has taken it.

        A socket that is closed earlier may take with it what the other side has not read.
        """
        if not self._closing:
            self.write_eof()
            self._closing = True
            self._start_sender()

    def abort(self) -> None:
        """End the connection at once."""
        self._end(None)

    def _end(self, fault: Exception | None) -> None:
        if self._lost:
            return
        if fault is None:
            # The other side has closed after sending this. Its amount is limited, so the protocol may have it at once.
            while self._arrived:
                self._protocol.data_received(self._arrived.popleft())
        self._lost = self._closing = True
        self._leaving.clear()
        current = asyncio.current_task()
        for task in (self._receiver, self._sender):
            if task is not None and task is not current:
                task.cancel()
        # Kept here, because the loop does not keep tasks.
        self._last = asyncio.ensure_future(self._carrier.close())
        asyncio.get_running_loop().call_soon(self._protocol.connection_lost, fault)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol)
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default


async def carried(carrier: Carrier, protocol: asyncio.Protocol, *, held_s: float = 0.0) -> CarriedTransport:
    """Wait until the other side has connected to the port, and return the transport; Unopened says why it has not."""
    try:
        async with asyncio.timeout(2 * NUMBERS.open_timeout_s + held_s):
            document = json.loads(await carrier.receive() or "")
    except (OSError, ValueError) as fault:  # also TimeoutError
        await carrier.close()
        raise OpenFailedError(
            "unreachable", f"the connection was not opened: {str(fault) or 'no answer'}"
        ) from None
    if "opened" not in document:
        await carrier.close()
        raise OpenFailedError.from_refusal(
            Refusal.from_problem(document.get("error"), "unreachable", "the connection was refused")
        )
    return CarriedTransport(carrier, protocol, int(document["opened"]["window"]))
