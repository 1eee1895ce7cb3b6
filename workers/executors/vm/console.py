"""The serial console of a guest as a terminal: the input and the output of its container."""

import socket
import threading
from contextlib import suppress
from urllib.parse import quote

from workers.docker.engine import Engine
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules.documents import Container
from workers.docker.streams import iter_frames
from workers.docker.terminal import iter_socket_chunks

LEAVE = b"\x1d"  # Ctrl-], as in telnet
INTERRUPT = b"\x03"
GREETING = (
    b"This is the console of a virtual machine. Press Enter to see its prompt, and Ctrl-] to leave.\r\n"
)


class SerialConsole:
    """A session at the console; implements `deployments.worker_interfaces.Terminal`.

    Several sessions see the same output and may all type. The guest does not notice when one ends.
    """

    handle = ""

    def __init__(self, engine: Engine, document: Container) -> None:
        path = f"/containers/{quote(str(document['Id']))}/attach?stream=1&stdin=1&stdout=1"
        self._connection, buffered = open_hijacked_stream(engine, path, {})
        self._pieces = iter_frames(iter_socket_chunks(self._connection, buffered))
        self._greeted = False
        self._closing = threading.Lock()

    def read(self) -> tuple[str, bytes] | None:
        """Return the next output; None after the guest has ended or somebody has pressed Ctrl-]."""
        if not self._greeted:
            self._greeted = True
            return "stdout", GREETING
        piece = next(self._pieces, None)
        return None if piece is None else ("stdout", piece[1])

    def write(self, data: bytes) -> None:
        """Type at the console. Ctrl-] ends the session."""
        typed, leave, _ = data.partition(LEAVE)
        with suppress(OSError):
            self._connection.sendall(typed)
            if leave:
                self._connection.shutdown(socket.SHUT_RDWR)

    def close_input(self) -> None:
        """Do nothing: a console has no end of its input."""

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing: a serial console does not know the size of its window."""

    def signal(self, name: str) -> None:
        """Press Ctrl-C for an interrupt; the guest knows no other signals."""
        if name == "INT":
            self.write(INTERRUPT)

    def wait(self) -> int:
        """Return 0: a console has no exit code."""
        return 0

    def close(self) -> None:
        """End the session."""
        with self._closing:
            with suppress(OSError):
                self._connection.shutdown(socket.SHUT_RDWR)
            self._connection.close()
