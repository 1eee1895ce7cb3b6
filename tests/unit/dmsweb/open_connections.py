"""Every kind of long connection, on the ASGI application of this process. What lies behind the site is played."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from websockets.asyncio.server import ServerConnection, serve

from deployments.models import ResultsVersion
from deployments.results.reader import ResultsReader
from dmsweb.asgi import application
from tests.support.archives import make_archive
from tests.support.results import build_version
from tests.support.web.exec_socket import FakeTerminal
from tests.support.web.socket_client import PATIENCE_S
from workers.results.store import ResultsStore

HTTP_PORT, SOCKET_PORT = 80, 81
Headers = dict[str, str]


class Connection:
    """A client that takes the first bytes of a response and then reads no more, or holds a WebSocket open."""

    def __init__(self, kind: str, path: str, headers: Headers, method: str = "GET") -> None:
        self.begun, self.ended, self._left = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.said: list[dict[str, Any]] = []
        self._inputs: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self._socket, self._uploads = kind == "websocket", method == "POST"
        first = {"type": "websocket.connect" if self._socket else "http.request", "more_body": self._uploads}
        self._inputs.put_nowait(first)
        path, _, query = path.partition("?")
        given = {"host": "localhost", "origin": f"http://{headers.get('host', 'localhost')}"} | headers
        scope = {"type": kind, "method": method, "path": path, "raw_path": path.encode(), "subprotocols": []}
        scope |= {
            "query_string": query.encode(),
            "headers": [(a.encode(), b.encode()) for a, b in given.items()],
        }
        self._task = asyncio.create_task(application(scope, self._receive, self._send))
        self._task.add_done_callback(lambda _: self.ended.set())

    async def _receive(self) -> dict[str, Any]:
        if self._uploads:
            self.begun.set()
        return await self._inputs.get()

    async def _send(self, message: dict[str, Any]) -> None:
        self.said.append(message)
        if message["type"] == "websocket.close":
            self.ended.set()
        elif message["type"] == "websocket.accept":
            self.begun.set()
        elif message.get("more_body"):
            self.begun.set()
            await self._left.wait()

    async def close(self) -> None:
        """Leave, and wait until the application has cleaned up."""
        self._inputs.put_nowait(
            {"type": f"{'websocket' if self._socket else 'http'}.disconnect", "code": 1006}
        )
        self._left.set()  # a server wakes a `send` that waits for a client who has left
        await asyncio.wait([self._task], timeout=PATIENCE_S)
        assert self._task.result() is None


class Endless(FakeTerminal):
    """A terminal that waits for as long as it is open."""

    def read(self) -> Any:
        return self.output.get()


class Behind:
    """The log, terminals and files of an allocation. None of them ends by itself."""

    def read(self, allocation_id: str, query: Any, *, stopped: Callable[[], bool]) -> Iterator[bytes]:
        yield b"x" * (1 if query.follow else 2 << 20)
        # The archive of an array sends nothing until its first file, which is this stream, has ended.
        while query.stream != "stdout" and not stopped():
            time.sleep(0.02)

    def open(self, key: Any, command: Any) -> FakeTerminal:
        terminal = Endless()
        terminal.output.put(("stdout", b'{"bytes": 100, "changed": 0}\nfirst'))
        return terminal

    open_volume = open

    def runs(self, allocation_id: str) -> bool:
        return True


class ResultsBehind:
    """The same results for every allocation."""

    def __init__(self, folder: Path) -> None:
        store = ResultsStore(folder)
        digest, _ = build_version(store, ["out"], make_archive("0=").read())
        self.reader = ResultsReader(store, ResultsVersion(digest=digest, paths=["out"], places=["/out"]))

    def awaited(self, allocation: Any) -> bool:
        return False

    def open(self, allocation: Any, attempt: int | None = None) -> ResultsReader:
        return self.reader


class Ports:
    """Connects to the servers of `serving`."""

    def __init__(self, ports: dict[int, int]) -> None:
        self._ports = ports

    async def open(self, allocation_id: str, port: int, factory: Any, host="") -> Any:
        return await asyncio.get_running_loop().create_connection(factory, "127.0.0.1", self._ports[port])


@asynccontextmanager
async def serving() -> AsyncIterator[Ports]:
    """Run a web server whose answer never ends, and one with WebSockets."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nfirst" if await reader.read(1) else b"")
        await reader.read()
        writer.close()

    async def hold(connection: ServerConnection) -> None:
        await connection.wait_closed()

    web = await asyncio.start_server(answer, "127.0.0.1", 0)
    async with serve(hold, "127.0.0.1", 0) as sockets:
        numbers = [next(iter(one.sockets)).getsockname()[1] for one in (web, sockets)]
        yield Ports(dict(zip((HTTP_PORT, SOCKET_PORT), numbers, strict=True)))
    web.close()
