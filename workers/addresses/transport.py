"""An asyncio transport over messages, such as those of a WebSocket.

Binary messages are bytes of the connection. Text messages are JSON: `{"taken": bytes}` says that the receiver has
passed so many bytes on, and `{"eof": true}` that no more follow; the receiver then confirms the last bytes, too.

A side sends at most `window` bytes more than were taken. So both sides always read their messages, also while the
receiver of the bytes pauses for hours: a WebSocket that is not read cannot answer pings, and would be closed.
"""

import asyncio
import json
from collections import deque
from typing import Any, Protocol

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import PIECE_BYTES
from deployments.worker_interfaces import OpenFailedError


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
        self._outgoing: deque[bytes | str] = deque()
        self._outgoing_bytes = self._in_flight_bytes = 0
        self._arrived: deque[bytes] = deque()
        self._arrived_bytes = self._unacknowledged_bytes = 0
        self._reading, self._full, self._eof, self._ended = True, False, False, False
        self._eof_delivered = self._closing = self._lost = False
        self._sender: asyncio.Task[None] | None = None
        self._close_task: asyncio.Task[None] | None = None
        protocol.connection_made(self)
        self._receiver = asyncio.ensure_future(self._receive())

    # Incoming bytes.

    async def _receive(self) -> None:
        try:
            while (message := await self._carrier.receive()) is not None:
                if isinstance(message, str):
                    self._handle_control(json.loads(message))
                    continue
                self._arrived_bytes += len(message)
                if self._arrived_bytes > 2 * self._window:
                    raise ConnectionAbortedError("the other side sends more than its window")
                self._arrived.append(message)
                self._deliver()
        except (OSError, ValueError, TypeError, AttributeError) as error:
            self._shut_down(error if isinstance(error, OSError) else ConnectionAbortedError(str(error)))
            return
        self._shut_down(None)

    def _handle_control(self, document: dict[str, Any]) -> None:
        if taken := document.get("taken"):
            self._in_flight_bytes -= int(taken)
            self._start_sender()
        elif document.get("eof"):
            self._ended = True
            self._deliver()

    def _deliver(self) -> None:
        """Give the protocol what has arrived, and tell the other side from time to time how much that was."""
        while self._arrived and self._reading and not self._lost:
            data = self._arrived.popleft()
            self._arrived_bytes -= len(data)
            self._unacknowledged_bytes += len(data)
            self._protocol.data_received(data)
        everything = self._ended and not self._arrived
        if self._unacknowledged_bytes >= (1 if everything else self._window // 4) and not self._lost:
            self._outgoing.appendleft(json.dumps({"taken": self._unacknowledged_bytes}))
            self._unacknowledged_bytes = 0
            self._start_sender()
        if everything and self._reading and not self._eof_delivered and not self._closing:
            self._eof_delivered = True
            # As with sockets: a protocol that returns a false value wants the transport to close.
            if not self._protocol.eof_received():
                self.close()

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        """Pass the bytes that arrived during the pause to the protocol."""
        if not self._reading:
            self._reading = True
            asyncio.get_running_loop().call_soon(self._deliver)

    def is_reading(self) -> bool:
        return self._reading and not self._closing

    # Outgoing bytes.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send data when the window has room; the protocol is told to pause while much is waiting."""
        if self._closing or self._eof or not data:
            return
        whole = bytes(data)
        for start in range(0, len(whole), PIECE_BYTES):
            self._outgoing.append(whole[start : start + PIECE_BYTES])
        self._outgoing_bytes += len(whole)
        if not self._full and self._outgoing_bytes > PIECE_BYTES:
            self._full = True
            self._protocol.pause_writing()
        self._start_sender()

    def write_eof(self) -> None:
        """Tell the other side, after the waiting data, that no more follows."""
        if not self._eof and not self._closing:
            self._eof = True
            self._outgoing.append(json.dumps({"eof": True}))
            self._start_sender()

    def can_write_eof(self) -> bool:
        return True

    def _start_sender(self) -> None:
        if self._sender is None and not self._lost:
            self._sender = asyncio.ensure_future(self._send())

    async def _send(self) -> None:
        try:
            while self._outgoing:
                message = self._outgoing[0]
                if isinstance(message, bytes):
                    if self._in_flight_bytes + len(message) > self._window:
                        break
                    self._in_flight_bytes += len(message)
                    self._outgoing_bytes -= len(message)
                self._outgoing.popleft()
                await self._carrier.send(message)
                if self._full and self._outgoing_bytes <= PIECE_BYTES // 4:
                    self._full = False
                    self._protocol.resume_writing()
        except OSError as error:
            self._shut_down(error)
            return
        finally:
            self._sender = None
        if self._closing and not self._outgoing and self._in_flight_bytes <= 0:
            self._shut_down(None)

    def get_write_buffer_size(self) -> int:
        return self._outgoing_bytes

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
        self._shut_down(None)

    def _shut_down(self, error: Exception | None) -> None:
        if self._lost:
            return
        if error is None:
            # The other side has closed after sending this. Its amount is limited, so the protocol may have it at once.
            while self._arrived:
                self._protocol.data_received(self._arrived.popleft())
        self._lost = self._closing = True
        self._outgoing.clear()
        current = asyncio.current_task()
        for task in (self._receiver, self._sender):
            if task is not None and task is not current:
                task.cancel()
        # Kept here, because the loop does not keep tasks.
        self._close_task = asyncio.ensure_future(self._carrier.close())
        asyncio.get_running_loop().call_soon(self._protocol.connection_lost, error)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol)
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default


async def open_carried_transport(
    carrier: Carrier, protocol: asyncio.Protocol, *, held_s: float = 0.0
) -> CarriedTransport:
    """Wait until the other side has connected to the port, and return the transport, or raise OpenFailedError."""
    try:
        async with asyncio.timeout(2 * NUMBERS.open_timeout_s + held_s):
            document = json.loads(await carrier.receive() or "")
    except (OSError, ValueError) as error:  # also TimeoutError
        await carrier.close()
        raise OpenFailedError(
            "unreachable", f"the connection was not opened: {str(error) or 'no answer'}"
        ) from None
    if "opened" not in document:
        await carrier.close()
        raise OpenFailedError.from_refusal(
            Refusal.from_problem(document.get("error"), "unreachable", "the connection was refused")
        )
    return CarriedTransport(carrier, protocol, int(document["opened"]["window"]))
