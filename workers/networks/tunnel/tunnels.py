"""Connects to a port of a container through the engine's API.

Rootless engines and Docker Desktop keep their bridges in a namespace or a virtual machine of their own. A helper
container joins the network namespace of the container there, and runs `program.py` once for each connection. The helper
has no rights and ends by itself, so all processes of the site may share it and none has to clean up.
"""

import hashlib
import itertools
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Final

from docker.errors import APIError

from workers.docker.engine import Engine, build_unreachable_error
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules.container import CONTAINER_NETWORK_PREFIX, HELPER_EXECUTOR
from workers.docker.rules.documents import Container
from workers.docker.streams import iter_frames
from workers.executors.base import EXECUTOR, LABEL, Cause
from workers.networks.names.tool import PYTHON, NetlinkTool, NetlinkToolError

PROGRAM: Final = Path(__file__).with_name("program.py").read_text(encoding="utf-8")
CHUNK_BYTES: Final = 1 << 16
# Each connection is a process of two threads and about 4 MiB.
RAM_BYTES: Final = 512 << 20
PIDS_MAX: Final = 256
STDOUT: Final = 1
# The helper may end just before it is used, and the engine then needs a moment to free its name.
TRIES: Final = 3


class Tunnels:
    """The tunnels of one engine."""

    def __init__(self, engine: Engine, tool: NetlinkTool) -> None:
        self._engine = engine
        self._tool = tool
        self._starting = threading.Lock()

    def open(self, container: Container, address: str, port: int, timeout_s: float) -> socket.socket:
        """Return a socket that leads to the port. OSError is the answer of the container, as without a tunnel."""
        exec_id = self._create_exec(container, [*PYTHON, PROGRAM, address, str(port), str(timeout_s)])
        stream, buffered = open_hijacked_stream(
            self._engine, f"/exec/{exec_id}/start", {"Detach": False, "Tty": False}
        )
        try:
            output = _iter_stdout(stream, buffered)
            first = self._await_connection(stream, output, timeout_s)
        except BaseException:
            stream.close()
            raise
        outer, inner = socket.socketpair()
        threading.Thread(
            target=_copy, args=(stream, itertools.chain([first], output), inner), name="tunnel", daemon=True
        ).start()
        return outer

    def _await_connection(self, stream: socket.socket, output: Iterator[bytes], timeout_s: float) -> bytes:
        """Wait for the program's verdict, and return the bytes that follow it."""
        stream.settimeout(timeout_s + self._engine.client().timeout)
        try:
            first = next(output)
        except StopIteration, OSError:
            raise build_unreachable_error("the tunnel through the engine did not open") from None
        if first[0] and len(first) > 1:  # the engine's own error, where the program's verdict has one byte
            raise build_unreachable_error(
                f"the tunnel through the engine did not open: {first.decode(errors='replace').strip()}"
            )
        if first[0]:
            raise OSError(first[0], os.strerror(first[0]))
        stream.settimeout(None)
        return first[1:]

    def _create_exec(self, container: Container, command: list[str]) -> str:
        """Return the id of the command in the helper, which starts if it does not run."""
        # A container that starts again has a new namespace, and needs a new helper.
        start = f"{container['Id']} {container['State']['StartedAt']}"
        name = f"dms-tunnel-{hashlib.sha256(start.encode()).hexdigest()[:16]}"
        with self._engine.translate_errors("opening a tunnel through the engine", Cause.ENGINE_UNREACHABLE):
            for _ in range(TRIES):
                with suppress(APIError):
                    return str(self._engine.client().exec_create(name, command, stdin=True)["Id"])
                try:
                    with self._starting:
                        self._tool.run_with_image(lambda: self._start(name, container))
                except NetlinkToolError as error:  # no fault of the container, so it must not count as ill
                    raise build_unreachable_error(error.detail) from error
            return str(self._engine.client().exec_create(name, command, stdin=True)["Id"])

    def _start(self, name: str, container: Container) -> str:
        document = self._tool.build_container_document(
            container["Config"]["Labels"][f"{LABEL}.deployment"],
            [*PYTHON, PROGRAM],
            NetworkMode=f"{CONTAINER_NETWORK_PREFIX}{container['Id']}",
            CapAdd=[],
            Memory=RAM_BYTES,
            PidsLimit=PIDS_MAX,
            AutoRemove=True,
        )
        document["Labels"][EXECUTOR] = HELPER_EXECUTOR
        client = self._engine.client()
        try:
            client.create_container_from_config(document, name)  # type: ignore[no-untyped-call]
        except APIError as error:
            if error.status_code != HTTPStatus.CONFLICT:  # another process has created it
                raise
        with suppress(APIError):  # the next command in it shows whether it runs
            client.start(name)
        return name


def _iter_stdout(stream: socket.socket, buffered: bytes) -> Iterator[bytes]:
    chunks = itertools.chain([buffered], iter(lambda: stream.recv(CHUNK_BYTES), b""))
    return (data for kind, data in iter_frames(chunks) if kind == STDOUT and data)


def _copy(stream: socket.socket, output: Iterator[bytes], inner: socket.socket) -> None:
    """Copy in both directions until the service has closed the connection."""

    def send() -> None:
        with suppress(OSError):
            while data := inner.recv(CHUNK_BYTES):
                stream.sendall(data)
        with suppress(OSError):
            stream.shutdown(socket.SHUT_WR)

    sender = threading.Thread(target=send, name="tunnel", daemon=True)
    with stream, inner:
        sender.start()
        with suppress(OSError):
            for data in output:
                inner.sendall(data)
        for end in (inner, stream):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        sender.join()
