"""Work inside a network namespace that a test has made: commands, the test's own thread, and mock servers."""

import os
import selectors
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from dmsweb.testbed.shell import PATH, build_netns_prefix, run_program

MOCK_PORT = 8080


@dataclass(frozen=True)
class Arrival:
    """A connection or a datagram that reached a mock server."""

    protocol: str
    sender: str
    # Empty for a datagram.
    target: str = ""


@dataclass
class Mock:
    """A server on all addresses of a namespace. It answers HTTP with `word`, and sends datagrams back."""

    word: str
    port: int
    arrivals: list[Arrival] = field(default_factory=list)

    def connection(self, listener: socket.socket) -> None:
        """Answer one connection."""
        connection, sender = listener.accept()
        with connection:
            self.arrivals.append(Arrival("tcp", _plain(sender[0]), _plain(connection.getsockname()[0])))
            connection.settimeout(0.5)
            with suppress(TimeoutError):
                connection.recv(65536)
            connection.sendall(f"HTTP/1.0 200 OK\r\n\r\n{self.word}\n".encode())

    def datagram(self, listener: socket.socket) -> None:
        """Send one datagram back."""
        data, sender = listener.recvfrom(65536)
        self.arrivals.append(Arrival("udp", _plain(sender[0])))
        listener.sendto(data, sender)


@dataclass(frozen=True)
class Namespace:
    """A named network namespace."""

    name: str

    def run(self, *command: str, stdin: str | None = None) -> str:
        """Run a command in it and return its output; raise Refusal if it fails."""
        return run_program(*build_netns_prefix(self.name), "timeout", "60", *command, stdin=stdin)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Put this thread into it. Sockets, threads and processes that the block creates stay there."""
        with Path("/proc/thread-self/ns/net").open() as own, Path("/run/netns", self.name).open() as other:
            os.setns(other, os.CLONE_NEWNET)
            try:
                yield
            finally:
                os.setns(own, os.CLONE_NEWNET)

    @contextmanager
    def running(self, *command: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run a program in it until the block ends."""
        with subprocess.Popen(
            [*build_netns_prefix(self.name), *command],
            stdin=subprocess.DEVNULL,
            env={**os.environ, "PATH": PATH},
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    @contextmanager
    def serving(self, word: str, port: int = MOCK_PORT) -> Iterator[Mock]:
        """Run a mock server on TCP and UDP, IPv4 and IPv6, until the block ends."""
        mock = Mock(word, port)
        with ExitStack() as stack:
            selector = stack.enter_context(selectors.DefaultSelector())
            with self.entered():
                tcp = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
                udp = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
            udp.bind(("::", port))
            stop, stopped = (stack.enter_context(one) for one in socket.socketpair())
            selector.register(stack.enter_context(tcp), selectors.EVENT_READ, mock.connection)
            selector.register(stack.enter_context(udp), selectors.EVENT_READ, mock.datagram)
            selector.register(stopped, selectors.EVENT_READ)
            thread = threading.Thread(target=_serve, args=(selector,), daemon=True)
            thread.start()
            stack.callback(thread.join)
            stack.callback(stop.send, b".")
            yield mock


def _serve(selector: selectors.BaseSelector) -> None:
    while True:
        for key, _ in selector.select():
            if key.data is None:
                return
            with suppress(OSError):
                key.data(key.fileobj)


def _plain(address: str) -> str:
    return address.removeprefix("::ffff:")
