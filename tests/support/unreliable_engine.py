"""A proxy in front of a Docker Engine that lets it act, and then drops some of its responses."""

import re
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

CHANGE = re.compile(rb"(POST|PUT|DELETE) /v[\d.]+/(\w+)(?:/(?!create|json)[^/? ]+)?(/\w+)?")
# These responses are the output of a command, which nobody can request again.
STREAMS = ("/attach", "exec/start")


def _serve(client: socket.socket, engine_path: Path, dropped: set[str]) -> None:
    should_drop = threading.Event()

    def forward_requests() -> None:
        with suppress(OSError):
            while data := client.recv(1 << 16):
                change = CHANGE.match(data)
                kind = change.expand(rb"\1 \2\3").decode() if change else ""
                if kind and kind not in dropped and not kind.endswith(STREAMS):
                    dropped.add(kind)
                    should_drop.set()
                engine.sendall(data)
            engine.shutdown(socket.SHUT_WR)

    with client, socket.socket(socket.AF_UNIX) as engine, suppress(OSError):
        engine.connect(str(engine_path))
        threading.Thread(target=forward_requests, daemon=True).start()
        while (data := engine.recv(1 << 16)) and not should_drop.is_set():
            client.sendall(data)
        client.shutdown(socket.SHUT_RDWR)


@contextmanager
def run_unreliable_proxy(path: Path, engine_path: Path) -> Iterator[set[str]]:
    """Listen at `path`, and drop the response to the first change of each kind. Give the kinds dropped so far."""
    dropped: set[str] = set()

    def accept() -> None:
        with suppress(OSError):
            while True:
                arguments = (listener.accept()[0], engine_path, dropped)
                threading.Thread(target=_serve, args=arguments, daemon=True).start()

    with socket.create_server(str(path), family=socket.AF_UNIX) as listener:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield dropped
        finally:
            listener.shutdown(socket.SHUT_RDWR)
