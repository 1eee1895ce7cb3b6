"""A TCP relay on loopback that can fail as a laptop's connection does."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from urllib.parse import urlsplit

CHUNK_BYTES = 65_536


@dataclass
class _Connection:
    ends: tuple[socket.socket, socket.socket]
    is_silent: bool = False


class FlakyLink:
    """Leads from `url` to the port of a site. While `is_down`, it closes each new connection."""

    def __init__(self, listener: socket.socket, upstream_port: int) -> None:
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        self.is_down = False
        # The sizes of all that has passed, in each direction.
        self.to_site: list[int] = []
        self.from_site: list[int] = []
        self._listener = listener
        self._upstream_port = upstream_port
        self._connections: list[_Connection] = []

    def silence(self) -> None:
        """Let the open connections swallow everything, as after a suspend."""
        for connection in self._connections:
            connection.is_silent = True

    def cut(self) -> None:
        """Close the open connections."""
        while self._connections:
            for end in self._connections.pop().ends:
                with suppress(OSError), end:
                    end.shutdown(socket.SHUT_RDWR)

    def serve(self) -> None:
        """Accept connections until the listener is shut down."""
        with suppress(OSError):
            while True:
                self._relay(self._listener.accept()[0])

    def _relay(self, client: socket.socket) -> None:
        site = socket.socket()
        if self.is_down or site.connect_ex(("127.0.0.1", self._upstream_port)):
            client.close()
            site.close()
            return
        self._connections.append(connection := _Connection((client, site)))
        for direction in ((client, site, self.to_site), (site, client, self.from_site)):
            threading.Thread(target=_pump, args=(connection, *direction), daemon=True).start()


def _pump(connection: _Connection, source: socket.socket, sink: socket.socket, sizes: list[int]) -> None:
    with suppress(OSError):
        while data := source.recv(CHUNK_BYTES):
            if not connection.is_silent:
                sizes.append(len(data))
                sink.sendall(data)
        if not connection.is_silent:
            sink.shutdown(socket.SHUT_WR)


@contextmanager
def run_flaky_link(upstream: str) -> Iterator[FlakyLink]:
    """Run a relay before the site at `upstream`, which listens on loopback."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        link = FlakyLink(listener, urlsplit(upstream).port or 80)
        threading.Thread(target=link.serve, daemon=True).start()
        try:
            yield link
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            link.cut()
