"""A proxy before a Docker Engine that lets it act, and then delays or drops some of its answers."""

import random
import re
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

REQUEST = re.compile(rb"(GET|HEAD|POST|PUT|DELETE) /v[\d.]+/(\w+)(?:/(?!create|json)[^/? ]+)?(/\w+)?")
# These answers are the output of a command, which nobody can ask for again.
STREAMS = (b"/attach", b"exec/start")


class Faults:
    """The first answer of each kind of change is dropped, the second comes late, and later ones sometimes do either."""

    def __init__(self, delay_s: float) -> None:
        self.delay_s, self.on = delay_s, False
        self.seen, self.made = Counter[bytes](), Counter[str]()
        self.over = threading.Event()
        self._random = random.Random(55)

    def for_request(self, method: bytes, kind: bytes) -> str:
        if not self.on or kind.endswith(STREAMS):
            return ""
        changes = method not in (b"GET", b"HEAD")
        self.seen[method + kind] += 1
        fault = {1: "dropped", 2: "late"}.get(self.seen[method + kind], "") if changes else ""
        if self._random.random() < (0.06 if changes else 0.005):
            fault = self._random.choice(["dropped", "late"])
        self.made[fault] += 1
        return fault


def _serve(client: socket.socket, real: Path, faults: Faults) -> None:
    due: list[str] = []

    def requests() -> None:
        with suppress(OSError):
            while data := client.recv(1 << 16):
                if found := REQUEST.match(data):
                    due[:] = [faults.for_request(found[1], found[2] + (found[3] or b""))]
                engine.sendall(data)
            engine.shutdown(socket.SHUT_WR)

    with client, socket.socket(socket.AF_UNIX) as engine, suppress(OSError):
        engine.connect(str(real))
        threading.Thread(target=requests, daemon=True).start()
        while (data := engine.recv(1 << 16)) and (fault := due.pop() if due else "") != "dropped":
            if fault == "late":
                faults.over.wait(faults.delay_s)
            client.sendall(data)
        client.shutdown(socket.SHUT_RDWR)


@contextmanager
def run_unreliable_proxy(path: Path, faults: Faults) -> Iterator[Path]:
    """Take the place of the engine's socket for new connections, and give the place to which that has moved."""
    real = path.rename(path.with_suffix(".real"))

    def accept() -> None:
        with suppress(OSError):
            while True:
                threading.Thread(
                    target=_serve, args=(listener.accept()[0], real, faults), daemon=True
                ).start()

    with socket.create_server(str(path), family=socket.AF_UNIX) as listener:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield real
        finally:
            faults.over.set()
            listener.shutdown(socket.SHUT_RDWR)
            real.replace(path)
