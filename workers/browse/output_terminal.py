"""A terminal whose output this process generates, for work on files that needs no program."""

import threading
from collections.abc import Generator

from deployments.formats.archives import open_chunk_stream
from workers.browse.tree import CHUNK_BYTES


class OutputTerminal:
    """Implements `deployments.worker_interfaces.Terminal`. One of the `errors` ends it with exit code 1."""

    handle = ""

    def __init__(self, output: Generator[bytes], errors: tuple[type[Exception], ...]) -> None:
        self._lock = threading.Lock()
        self._code = 0
        self._chunks, self._errors = output, errors
        self._output = open_chunk_stream(output)

    @classmethod
    def create_empty(cls) -> OutputTerminal:
        """Return the terminal of work that is done already."""
        chunks: list[bytes] = []
        return cls((chunk for chunk in chunks), errors=())

    def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output, None after the last."""
        with self._lock:
            try:
                # `read` would drop what it has gathered when the output ends with an error.
                chunk = self._output.read1(CHUNK_BYTES)
            except self._errors as error:
                self._code = 1
                return "stderr", f"{error}\n".encode(errors="replace")
        return ("stdout", chunk) if chunk else None

    def write(self, data: bytes) -> None:
        """Do nothing: there is no input."""

    def close_input(self) -> None:
        """Do nothing: there is no input."""

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing: there is no terminal."""

    def signal(self, name: str) -> None:
        """End the work, whatever the signal."""
        self._code = 1
        self.close()

    def wait(self) -> int:
        """Return the exit code."""
        return self._code

    def close(self) -> None:
        """Stop reading."""
        with self._lock:
            self._output = open_chunk_stream(())
            self._chunks.close()
