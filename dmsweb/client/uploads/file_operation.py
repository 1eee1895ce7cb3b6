"""Work on files of an allocation or a volume, over the WebSocket of its ticket (see docs/development/protocols.md)."""

import json
from collections import deque
from contextlib import ExitStack
from io import BufferedReader
from typing import Any, Self

from websockets.exceptions import ConnectionClosed, InvalidHandshake, InvalidURI
from websockets.sync.client import connect

from capabilities.rules.refusal import Refusal
from capabilities.rules.threaded_websockets import ThreadSafeConnection
from deployments.formats.archives import open_chunk_stream
from dmsweb.client.errors import SiteRefusal
from dmsweb.client.session import SiteSession
from dmsweb.client.sockets import FIRST_WINDOW_BYTES, build_websocket_arguments, build_websocket_refusal

FACTS_MAX_BYTES = 1 << 20


class RemoteFileOperation:
    """One piece of work. Its output is a line of facts and then content, which `read` returns."""

    def __init__(self, session: SiteSession, ticket_path: str, allocation_id: str = "") -> None:
        self.allocation_id = allocation_id
        self._session, self._path = session, ticket_path
        self._window, self._in_flight_bytes = FIRST_WINDOW_BYTES, 0
        self._output: deque[bytes] = deque()
        self._stream = "stdout"
        self._code: int | None = None
        self._stderr = b""
        self._stack = ExitStack()

    @classmethod
    def for_allocation(cls, session: SiteSession, deployment: str, action: str, path: str) -> Self:
        """Return work on a path in an allocation."""
        request = {"EnsembleID": deployment, "Command": [path], "Files": action}
        ticket = session.call("/dms/node/allocation/exec", request)
        return cls(session, ticket["Path"], ticket["AllocationID"])

    def __enter__(self) -> Self:
        address, options = build_websocket_arguments(self._session.client, self._path)
        try:
            self._socket = self._stack.enter_context(
                connect(address, create_connection=ThreadSafeConnection, **options)
            )
        except (InvalidHandshake, InvalidURI, OSError, TimeoutError) as error:
            raise build_websocket_refusal(self._session.client, error) from None
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    @property
    def ended(self) -> bool:
        """Whether the other side has ended its work."""
        return self._code is not None

    def read_header(self) -> dict[str, Any]:
        """Return the first line of the output. Raise Refusal if it says that the work is not possible."""
        line = b""
        while b"\n" not in line:
            chunk = self.read()
            if not chunk or len(line) > FACTS_MAX_BYTES:
                raise Refusal(
                    "copy_failed", self._stderr.decode(errors="replace") or "the site gave no answer"
                )
            line += chunk
        line, _, rest = line.partition(b"\n")
        if rest:
            self._output.appendleft(rest)
        header: dict[str, Any] = json.loads(line)
        if error := header.get("error"):
            raise Refusal(error["code"], error["detail"])
        return header

    def open_output(self) -> BufferedReader:
        """Return the rest of the output as a file."""
        return open_chunk_stream(iter(self.read, b""))

    def read(self) -> bytes:
        """Return the next chunk of the output; nothing at the end."""
        while not self._output and self._code is None:
            self._receive_message()
        return self._output.popleft() if self._output else b""

    def write(self, chunk: bytes) -> None:
        """Send input, as fast as the site takes it."""
        left = memoryview(chunk)
        while left and self._code is None:
            part = left[: self._window]
            if self._in_flight_bytes + len(part) > self._window:
                self._receive_message()
                continue
            self._in_flight_bytes += len(part)
            self._send(bytes(part))
            left = left[len(part) :]

    def end_input(self) -> None:
        """Say that there is no more input."""
        self._send(json.dumps({"eof": True}))

    def finish(self) -> int:
        """Wait for the end, report what was left out, and return the exit code."""
        while self._code is None:
            self._receive_message()
        for line in self._stderr.decode(errors="replace").splitlines():
            self._session.output.log(f"left out: {line}")
        return self._code

    def _send(self, message: bytes | str) -> None:
        try:
            self._socket.send(message)
        except ConnectionClosed:
            while self._code is None:
                self._receive_message()  # a refusal may wait there

    def _receive_message(self) -> None:
        try:
            message = self._socket.recv()
        except ConnectionClosed:
            raise Refusal(
                "connection_lost", "the connection was lost before the end", hint="try again"
            ) from None
        if isinstance(message, bytes):
            if self._stream == "stderr":
                self._stderr += message[: FACTS_MAX_BYTES - len(self._stderr)]
            else:
                self._output.append(message)
            return
        document = json.loads(message)
        if "error" in document:
            raise SiteRefusal(document["error"], int(document["error"].get("status", 500)))
        if "stream" in document:
            self._stream = document["stream"]
        elif "started" in document:
            self._window = int(document["started"].get("window", self._window))
        elif "taken" in document:
            self._in_flight_bytes -= int(document["taken"])
        elif "exit" in document:
            self._code = int(document["exit"])
