"""Work on files of an allocation or a volume, over the WebSocket of its ticket (see docs/terminal.md)."""

from __future__ import annotations

import json
from collections import deque
from contextlib import ExitStack
from io import BufferedReader
from typing import Any, Self

from websockets.exceptions import ConnectionClosed, InvalidHandshake, InvalidURI
from websockets.sync.client import connect

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.formats.archives import open_chunk_stream
from dmsweb.cli.common.client import Answered
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployment.execute import EXEC
from dmsweb.cli.deployment.terminal import FIRST_WINDOW_BYTES, unreachable, way_to

FACTS_MAX_BYTES = 1 << 20


class Work:
    """One piece of work. Its output is a line of facts and then content, which `read` returns."""

    def __init__(self, session: Session, ticket_path: str) -> None:
        self._session, self._path = session, ticket_path
        self._window, self._on_the_way = FIRST_WINDOW_BYTES, 0
        self._output: deque[bytes] = deque()
        self._stream = "stdout"
        self._code: int | None = None
        self._said = b""
        self._stack = ExitStack()

    @classmethod
    def in_allocation(cls, session: Session, deployment: str, act: str, path: str) -> Self:
        """Return work on a path in an allocation."""
        try:
            return cls(
                session,
                session.call(EXEC, {"EnsembleID": deployment, "Command": [path], "Files": act})["Path"],
            )
        except Refusal as refusal:
            if refusal.code == "invalid_request" and "Files" in refusal.detail:
                detail = "the site runs an earlier release, which cannot copy files"
                hint = f"{DMS} exec {deployment} -- tar c {path} | tar x"
                raise Refusal("older_release", detail, hint=hint) from None
            raise

    def __enter__(self) -> Self:
        address, options = way_to(self._session.client, self._path)
        try:
            self._socket = self._stack.enter_context(connect(address, **options))
        except (InvalidHandshake, InvalidURI, OSError, TimeoutError) as fault:
            raise unreachable(self._session.client, fault) from None
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    @property
    def ended(self) -> bool:
        """Whether the other side has ended its work."""
        return self._code is not None

    def facts(self) -> dict[str, Any]:
        """Return the first line of the output. Raise Refusal if it says that the work is not possible."""
        line = b""
        while b"\n" not in line:
            chunk = self.read()
            if not chunk or len(line) > FACTS_MAX_BYTES:
                raise Refusal("copy_failed", self._said.decode(errors="replace") or "the site gave no answer")
            line += chunk
        line, _, rest = line.partition(b"\n")
        if rest:
            self._output.appendleft(rest)
        found: dict[str, Any] = json.loads(line)
        if error := found.get("error"):
            raise Refusal(error["code"], error["detail"])
        return found

    def file(self) -> BufferedReader:
        """Return the rest of the output as a file."""
        return open_chunk_stream(iter(self.read, b""))

    def read(self) -> bytes:
        """Return the next chunk of the output; nothing at the end."""
        while not self._output and self._code is None:
            self._take()
        return self._output.popleft() if self._output else b""

    def write(self, chunk: bytes) -> None:
        """Send input, as fast as the site takes it."""
        left = memoryview(chunk)
        while left and self._code is None:
            part = left[: self._window]
            if self._on_the_way + len(part) > self._window:
                self._take()
                continue
            self._on_the_way += len(part)
            self._send(bytes(part))
            left = left[len(part) :]

    def end_input(self) -> None:
        """Say that there is no more input."""
        self._send(json.dumps({"eof": True}))

    def finish(self) -> int:
        """Wait for the end, print what was left out, and return the exit code."""
        while self._code is None:
            self._take()
        for line in self._said.decode(errors="replace").splitlines():
            self._session.output.log(f"left out: {line}")
        return self._code

    def _send(self, message: bytes | str) -> None:
        try:
            self._socket.send(message)
        except ConnectionClosed:
            while self._code is None:
                self._take()  # a refusal may wait there

    def _take(self) -> None:
        try:
            message = self._socket.recv()
        except ConnectionClosed:
            raise Refusal(
                "connection_lost", "the connection was lost before the end", hint="try again"
            ) from None
        if isinstance(message, bytes):
            if self._stream == "stderr":
                self._said += message[: FACTS_MAX_BYTES - len(self._said)]
            else:
                self._output.append(message)
            return
        document = json.loads(message)
        if "error" in document:
            raise Answered(document["error"], int(document["error"].get("status", 500)))
        if "stream" in document:
            self._stream = document["stream"]
        elif "started" in document:
            self._window = int(document["started"].get("window", self._window))
        elif "taken" in document:
            self._on_the_way -= int(document["taken"])
        elif "exit" in document:
            self._code = int(document["exit"])
