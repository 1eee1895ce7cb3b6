"""The connection to one program of a transfer, whose answers it does not believe. The command line uses it, too."""

from __future__ import annotations

import functools
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from pydantic import TypeAdapter, ValidationError

from workers.storage.browse.tree import CHUNK_BYTES, Fault
from workers.storage.transfer.frames import ALIVE, Frame, frame, frame_from

T = TypeVar("T")
# A further node ends its program if nobody reads from it for some seconds.
NUDGE_S: Final = 3.0
SAID_MAX: Final = 300


class Hello(NamedTuple):
    """The greeting of a program: whether it is root, which start of its machine this is, and the hash of its seed."""

    root: bool
    boot: str
    seed: str


class Link(Protocol):
    """The part of a `Terminal` that an end uses."""

    def read(self) -> tuple[str, bytes] | None: ...

    def write(self, data: bytes) -> None: ...

    def close_input(self) -> None: ...


_adapter: Callable[[Any], TypeAdapter[Any]] = functools.cache(TypeAdapter)


class End:
    """The program on the node `name`. While a call waits for it, it calls `waiting`, which may raise."""

    def __init__(self, terminal: Link, name: str, waiting: Callable[[], None]) -> None:
        self.name, self.received = name, 0
        self._terminal, self._waiting = terminal, waiting
        self._buffer, self._stderr = bytearray(), b""
        self._answers: deque[Frame] = deque()
        self._unanswered: deque[Callable[[], None]] = deque()
        self._owed, self._busy, self._heard = 1, False, time.monotonic()

    def greet(self) -> None:
        """Wait until the program runs. Both may start at the same time."""
        self.hello = self.answer(Hello)[0]

    def ask(self, kind: type[T], *request: Any, body: bytes = b"") -> tuple[T, bytes]:
        """Send a request, and return its answer."""
        return self.ask_ahead(kind, *request, body=body)()

    def ask_ahead(self, kind: type[T], *request: Any, body: bytes = b"") -> Callable[[], tuple[T, bytes]]:
        """Send a request, and return a function that waits for its answer.

        More may be asked meanwhile only if the link reads while it writes. Else both sides could wait for room.
        """
        answered: list[tuple[T, bytes]] = []
        self.send(*request, body=body)
        self._unanswered.append(lambda: answered.append(self.answer(kind)))

        def awaited() -> tuple[T, bytes]:
            while not answered:
                self._unanswered.popleft()()
            return answered[0]

        return awaited

    def send(self, *request: Any, body: bytes = b"") -> None:
        """Send a request, whose `answer` is taken later."""
        data, self._busy = frame(request, body), True
        for at in range(0, len(data), CHUNK_BYTES):
            self._terminal.write(data[at : at + CHUNK_BYTES])
            self._waiting()
        self._owed, self._busy = self._owed + 1, False

    def answer(self, kind: type[T]) -> tuple[T, bytes]:
        """Return the next answer, which must be of this type, and its body. Raise Fault if the program has failed."""
        while not self._answers:
            self._take()
        document, body = self._answers.popleft()
        try:
            if "error" in document:
                code, detail = _adapter(tuple[str, str]).validate_python(document["error"])
                raise Fault(code, f"on {self.name}: {plain(detail)}")
            return _adapter(kind).validate_python(document["is"]), body
        except (ValidationError, LookupError, TypeError):
            raise self.malformed("has another form") from None

    def malformed(self, how: str) -> Fault:
        """Return the fault for an answer that cannot be true."""
        return Fault("malformed", f"an answer of {self.name} {how}")

    def nudge(self) -> None:
        """Keep the connection open while the work waits for the other end."""
        if not self._busy and time.monotonic() - self._heard > NUDGE_S:
            if not self._owed:
                self._terminal.write(ALIVE)
            self._take()

    def close_input(self) -> None:
        """Tell the program that the work is over."""
        self._busy = True
        self._terminal.close_input()

    def await_end(self) -> None:
        """Wait for its end, so that the audit log of its site does not note a broken session."""
        self._terminal.read()

    def _take(self) -> None:
        self._busy = True
        found = frame_from(self._read)
        self._busy, self._heard = False, time.monotonic()
        if found is not None:
            if not self._owed:
                raise self.malformed("came without a question")
            self._owed -= 1
            self._answers.append(found)

    def _read(self, size: int) -> bytes:
        while len(self._buffer) < size:
            if (piece := self._terminal.read()) is None:
                last = plain(self._stderr.decode(errors="replace").strip().rpartition("\n")[2])
                raise Fault("lost", f"the connection to {self.name} was lost" + (f": {last}" if last else ""))
            if piece[0] == "stdout":
                self._buffer += piece[1]
                self.received += len(piece[1])
            else:
                self._stderr = (self._stderr + piece[1])[-SAID_MAX:]
            self._waiting()
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data


def plain(text: str) -> str:
    """Return the words of another site so that they cannot steer a terminal."""
    return "".join(char if char.isprintable() else "?" for char in text[:SAID_MAX])
