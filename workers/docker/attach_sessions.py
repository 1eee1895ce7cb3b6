"""Sessions with the own process of a container, which was created with an open standard input."""

import socket
from contextlib import suppress
from urllib.parse import quote

from docker.errors import APIError

from deployments.worker_interfaces import ExecCommand
from workers.docker.engine import Engine
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules.documents import Container
from workers.docker.terminal import iter_socket_chunks
from workers.executors.base import Cause, ExecutorError

READ_BYTES = 4_096


class StdinSession:
    """A session that only sends; implements `deployments.worker_interfaces.Terminal`.

    With its end, the engine closes the input of the container (`StdinOnce`). The container itself continues.
    """

    handle = ""
    streams = "stdin=1"

    def __init__(self, engine: Engine, document: Container) -> None:
        if not (document.get("Config") or {}).get("OpenStdin"):
            detail = "its standard input is closed: `stdin_once: true` in its file opens it"
            raise ExecutorError(Cause.START_FAILED, detail)
        path = f"/containers/{quote(str(document['Id']))}/attach?stream=1&{self.streams}"
        self._connection, self._buffered = open_hijacked_stream(engine, path, {})

    def read(self) -> tuple[str, bytes] | None:
        """Wait for the end of the session. There is no output: the log has it."""
        with suppress(OSError):
            while self._connection.recv(READ_BYTES):
                continue
        return None

    def write(self, data: bytes) -> None:
        """Send input. If the process has ended, the input is dropped."""
        with suppress(OSError):
            self._connection.sendall(data)

    def close_input(self) -> None:
        """Say that the input has ended."""
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_WR)

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing: there is no terminal."""

    def signal(self, name: str) -> None:
        """Do nothing: the process belongs to the allocation."""

    def wait(self) -> int:
        """Return 0: the exit code of the process is that of the allocation."""
        return 0

    def close(self) -> None:
        """End the session."""
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        self._connection.close()


class ConsoleSession(StdinSession):
    """A session in the terminal of a container's own process. It begins with the lines that are written already."""

    streams = "stdin=1&stdout=1&stderr=1&logs=1"

    def __init__(self, engine: Engine, document: Container, command: ExecCommand) -> None:
        if not (document.get("Config") or {}).get("Tty"):
            raise ExecutorError(
                Cause.START_FAILED, "it has no terminal: `tty: true` in its file gives it one"
            )
        super().__init__(engine, document)
        self._engine, self._container = engine, str(document["Id"])
        self._chunks = iter_socket_chunks(self._connection, self._buffered)
        try:
            # Attached to a container that has just ended, the engine would wait for its next start.
            with engine.translate_errors("inspecting the container", Cause.GONE):
                if not engine.client().inspect_container(self._container)["State"]["Running"]:
                    raise ExecutorError(Cause.GONE, "the container does not run")
            # A prompt is no whole line, so the log lacks it. A shell prints it again when it gets a size.
            self.resize(command.rows, command.columns)
        except ExecutorError:
            self.close()
            raise

    def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output, None after the last."""
        chunk = next(self._chunks, None)
        return None if chunk is None else ("stdout", chunk)

    def close_input(self) -> None:
        """Send the end-of-file character."""
        self.write(b"\x04")

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of the terminal. Harmless when the process has ended."""
        with (
            suppress(APIError),
            self._engine.translate_errors("resizing the terminal", passthrough=(APIError,)),
        ):
            self._engine.client().resize(self._container, height=rows, width=columns)
