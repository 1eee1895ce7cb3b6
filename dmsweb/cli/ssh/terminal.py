"""A command in an allocation, for a program with an event loop (docs/terminal.md describes the messages)."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Final

from websockets.asyncio.client import ClientConnection
from websockets.exceptions import ConnectionClosed, InvalidHandshake, InvalidURI

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.client import Answered
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployment.execute import EXEC
from dmsweb.cli.deployment.terminal import FIRST_WINDOW_BYTES, connection_to, unreachable

# The site sends so much output beyond what is shown. The socket is always read, because it has to answer pings.
OUTPUT_WINDOW_BYTES: Final = 4 << 20
# An editor's shell is silent for hours. An empty input keeps the site from ending it as idle.
ALIVE_S: Final = 20.0


class Terminal:
    """One session. Somebody has to take its `output`, or its input stops, too."""

    def __init__(self, socket: ClientConnection) -> None:
        self.exit_code: int | None = None
        self._socket = socket
        self._window, self._on_the_way, self._unreported = FIRST_WINDOW_BYTES, 0, 0
        self._taken = asyncio.Event()

    async def output(self) -> AsyncIterator[tuple[str, bytes]]:
        """Yield the streams with their bytes until the command ends. Raise Refusal for any other end."""
        stream = "stdout"
        with suppress(ConnectionClosed):
            async for message in self._socket:
                match message if isinstance(message, bytes) else json.loads(message):
                    case bytes(data):
                        yield stream, data
                    case {"taken": int(count)}:
                        self._on_the_way -= count
                        self._taken.set()
                    case {"stream": str(name)}:
                        stream = name
                    case {"started": {"window": int(window)}}:
                        self._window = window
                    case {"exit": int(code)}:
                        self.exit_code = code
                        return
                    case {"error": problem}:
                        raise Answered(problem, int(problem.get("status", 500)))
        raise Refusal("connection_lost", "the connection to the site was lost")

    async def write(self, data: bytes) -> None:
        """Send input, no faster than the command takes it."""
        left = memoryview(data)
        while left:
            while self._on_the_way > self._window // 2:
                self._taken.clear()
                await self._taken.wait()
            part, left = left[: self._window // 2], left[self._window // 2 :]
            self._on_the_way += len(part)
            await self._send(part)

    async def shown(self, count: int) -> None:
        """Say that so many more bytes of the output have been passed on."""
        self._unreported += count
        if self._unreported >= OUTPUT_WINDOW_BYTES // 4:
            count, self._unreported = self._unreported, 0
            await self.say(shown=count)

    async def say(self, **message: object) -> None:
        """Send an instruction."""
        await self._send(json.dumps(message))

    async def keep_alive(self) -> None:
        """Say again and again that the session is still wanted."""
        while True:
            await asyncio.sleep(ALIVE_S)
            await self._send(b"")

    async def _send(self, message: str | bytes | memoryview) -> None:
        with suppress(ConnectionClosed):  # `output` says why
            await self._socket.send(message)


@asynccontextmanager
async def terminal_for(session: Session, request: Mapping[str, object]) -> AsyncIterator[Terminal]:
    """Begin the session that a request for a command describes, and end it afterwards. Raise Refusal."""
    path = await asyncio.to_thread(lambda: session.call(EXEC, request)["Path"])
    try:
        socket = await connection_to(session.client, f"{path}?window={OUTPUT_WINDOW_BYTES}")
    except (InvalidHandshake, InvalidURI, OSError, TimeoutError) as fault:
        raise unreachable(session.client, fault) from None
    terminal = Terminal(socket)
    alive = asyncio.create_task(terminal.keep_alive())
    try:
        yield terminal
    finally:
        alive.cancel()
        await socket.close()
