"""The site's real server in this process, in front of a service that answers with the bytes that a test gives it."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
import uvicorn

from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.addresses import gate, http, middleware
from dmsweb.asgi import application
from node.outside import OUTSIDE as OF_THE_NODE

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class Service:
    """Every port of every allocation. It keeps the head of each request, and each connection."""

    def __init__(self) -> None:
        self.answer: Any = OK  # bytes, or a function of the request's head
        self.closes = False
        self.heard: list[bytes] = []
        self.writers: list[asyncio.StreamWriter] = []
        self.port = self.site_port = 0

    async def open(self, allocation_id: str, port: int, factory: Any, host="") -> Any:
        return await asyncio.get_running_loop().create_connection(factory, "127.0.0.1", self.port)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                self.heard.append(head := await reader.readuntil(b"\r\n\r\n"))
                writer.write(self.answer(head) if callable(self.answer) else self.answer)
                if self.closes:
                    break
        writer.close()


@asynccontextmanager
async def run_site_with_service(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Service]:
    service = Service()
    monkeypatch.setattr(OF_THE_NODE, "probe", None)
    monkeypatch.setattr(WORKER_INTERFACES, "connections", service)
    monkeypatch.setattr(middleware, "GATE", gate.VisitGate())
    monkeypatch.setattr(http, "POOL", http.ServiceConnectionPool())
    behind = await asyncio.start_server(service.serve, "127.0.0.1", 0)
    config = uvicorn.Config(application, http="h11", lifespan="off", log_config=None, server_header=False)
    server, listener = uvicorn.Server(config), socket.create_server(("127.0.0.1", 0))
    service.port, service.site_port = behind.sockets[0].getsockname()[1], listener.getsockname()[1]
    serving = asyncio.create_task(server.serve([listener]))
    try:
        yield service
    finally:
        behind.close()
        for writer in service.writers:
            writer.close()
        server.should_exit = True
        await serving


async def run_curl(*arguments: str) -> tuple[int, bytes]:
    """Return the exit code and the output of curl, which finds names below localhost by itself."""
    options = ("-s", "-m", "20", "--noproxy", "*", "--globoff", "--path-as-is", "--ipv4")
    process = await asyncio.create_subprocess_exec(
        "curl", *options, *arguments, stdout=asyncio.subprocess.PIPE
    )
    printed, _ = await process.communicate()
    return process.returncode or 0, printed
