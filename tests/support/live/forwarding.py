"""Run `./dms forward`, and send data through the forwarded port."""

import json
import os
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.site import ROOT, Site

# Port 7000 answers with what it gets, port 7001 with a text that each attempt has of its own.
SERVES = (
    "od -An -tx1 -N8 /dev/urandom > /tmp/attempt; nc -ll -p 7000 -e cat & nc -ll -p 7001 -e cat /tmp/attempt"
)


@contextmanager
def forward_port(site: Site, *words: str) -> Iterator[tuple[int, subprocess.Popen[str]]]:
    """Give the port of this machine while the command runs, and the command, whose stderr has what it says."""
    command = subprocess.Popen(
        [str(ROOT / "dms"), "forward", *words, "--json"],
        env={**os.environ, **site.environment, "DMS_HOME": str(site.home)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        assert command.stdout is not None
        line = command.stdout.readline()
        assert line, command.communicate()[1]
        yield json.loads(line)["port"], command
    finally:
        command.terminate()
        command.communicate(timeout=20)


def exchange_data(port: int, data: bytes = b"") -> bytes:
    """Send data to a port of this machine, end the sending, and return everything that comes back."""
    with socket.create_connection(("127.0.0.1", port), timeout=30) as link:

        def send() -> None:
            link.sendall(data)
            link.shutdown(socket.SHUT_WR)

        sender = threading.Thread(target=send)
        sender.start()
        parts = []
        while part := link.recv(1 << 20):
            parts.append(part)
        sender.join()
    return b"".join(parts)
