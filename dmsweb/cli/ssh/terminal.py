"""A command in an allocation, for a program with an event loop (see docs/development/protocols.md)."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from websockets.asyncio.client import ClientConnection
from websockets.exceptions import ConnectionClosed, InvalidHandshake, InvalidURI

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session
from dmsweb.cli.exec.terminal import connect_site_websocket
from dmsweb.client.errors import SiteRefusal
from dmsweb.client.sockets import FIRST_WINDOW_BYTES, build_websocket_refusal

# The site sends so much output beyond what is shown. The socket is always read, because it has to answer pings.
OUTPUT_WINDOW_BYTES: Final = 4 << 20
# An editor's shell is silent for hours. An empty input keeps the site from ending it as idle.
ALIVE_S: Final = 20.0


class RemoteTerminal:
    """One session. Somebody has to take its `iter_output`, or its input stops, too."""

    def __init__(self, socket: ClientConnection) -> None:
        self.exit_code: int | None = None
        self._socket = socket
        self._window, self._in_flight_bytes, self._unreported = FIRST_WINDOW_BYTES, 0, 0
        self._taken = asyncio.Event()

    async def iter_output(self) -> AsyncIterator[tuple[str, bytes]]:
        """Yield the streams with their bytes until the command ends. Raise Refusal for any other end."""
        stream = "stdout"
        with suppress(ConnectionClosed):
            async for message in self._socket:
                match message if isinstance(message, bytes) else json.loads(message):
                    case bytes(data):
                        yield stream, data
                    case {"taken": int(count)}:
                        self._in_flight_bytes -= count
                        self._taken.set()
                    case {"stream": str(name)}:
                        stream = name
                    case {"started": {"window": int(window)}}:
                        self._window = window
                    case {"exit": int(code)}:
                        self.exit_code = code
                        return
                    case {"error": problem}:
                        raise SiteRefusal(problem, int(problem.get("status", 500)))
        raise Refusal("connection_lost", "the connection to the site was lost")

    async def write(self, data: bytes) -> None:
        """Send input, no faster than the command takes it."""
        left = memoryview(data)
        while left:
            while self._in_flight_bytes > self._window // 2:
                self._taken.clear()
                await self._taken.wait()
            part, left = left[: self._window // 2], left[self._window // 2 :]
            self._in_flight_bytes += len(part)
            await self._send(part)

    async def acknowledge_output(self, count: int) -> None:
        """Say that so many more bytes of the output have been passed on."""
        self._unreported += count
        if self._unreported >= OUTPUT_WINDOW_BYTES // 4:
            count, self._unreported = self._unreported, 0
            await self.send_control(shown=count)

    async def send_control(self, **message: object) -> None:
        """Send an instruction."""
        await self._send(json.dumps(message))

    async def keep_alive(self) -> None:
        """Say again and again that the session is still wanted."""
        while True:
            await asyncio.sleep(ALIVE_S)
            await self._send(b"")

    async def _send(self, message: str | bytes | memoryview) -> None:
        with suppress(ConnectionClosed):  # `iter_output` says why
            await self._socket.send(message)


@asynccontextmanager
async def open_remote_terminal(session: Session, path: str) -> AsyncIterator[RemoteTerminal]:
    """Begin the session at the path of a ticket, and end it afterwards. Raise Refusal."""
    try:
        socket = await connect_site_websocket(session.client, f"{path}?window={OUTPUT_WINDOW_BYTES}")
    except (InvalidHandshake, InvalidURI, OSError, TimeoutError) as error:
        raise build_websocket_refusal(session.client, error) from None
    terminal = RemoteTerminal(socket)
    alive = asyncio.create_task(terminal.keep_alive())
    try:
        yield terminal
    finally:
        alive.cancel()
        await socket.close()
