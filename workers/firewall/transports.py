"""The two ways to the watchdog's shell. Each sends it a script, and yields what it prints from then on."""

import os
import select
from collections.abc import Generator
from contextlib import ExitStack
from io import FileIO
from itertools import chain
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import Engine
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules.documents import NewContainer, NewMount
from workers.docker.rules.rights import NO_NEW
from workers.docker.streams import iter_frames

CHUNK_BYTES: Final = 1 << 16
PIPES: Final = ("asked", "said")


def send_through_engine(engine: Engine, container: str, script: bytes) -> Generator[bytes]:
    """Use the container's own input and output. OSError after a long silence."""
    path = f"/containers/{container}/attach?stream=1&stdin=1&stdout=1"
    connection, buffered = open_hijacked_stream(engine, path, {})
    with connection:
        connection.settimeout(NUMBERS.firewall_answer_s)
        connection.sendall(script)
        for _, data in iter_frames(chain([buffered], iter(lambda: connection.recv(CHUNK_BYTES), b""))):
            yield data


def attach_named_pipes(document: NewContainer, folder: Path) -> NewContainer:
    """Make named pipes in a folder, and return the document of a shell that uses them.

    Podman closes the input of a container for good when the first caller leaves.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for pipe in (folder / name for name in PIPES):
        pipe.unlink(missing_ok=True)
        os.mkfifo(pipe)
        pipe.chmod(0o666)  # the shell is another user; only the site can enter the folder
    mounts: list[NewMount] = [
        {"Type": "bind", "Source": str(folder / name), "Target": f"/tmp/{name}"} for name in PIPES
    ]
    host = document["HostConfig"] | {"Mounts": mounts, "SecurityOpt": [NO_NEW, "label=disable"]}
    return document | {"Cmd": ["sh", "-c", "exec sh <>/tmp/asked 1<>/tmp/said"], "HostConfig": host}


def send_through_pipes(folder: Path, script: bytes) -> Generator[bytes]:
    """Use the pipes of `attach_named_pipes`. It ends after a long silence."""
    with ExitStack() as stack:
        request_pipe, response_pipe = (
            stack.enter_context(FileIO(os.open(folder / name, os.O_RDWR | os.O_NONBLOCK), "r+"))
            for name in PIPES
        )
        poll = select.poll()
        poll.register(response_pipe, select.POLLIN)
        poll.register(request_pipe, select.POLLOUT)
        while ready := dict(poll.poll(1000 * NUMBERS.firewall_answer_s)):
            if request_pipe.fileno() in ready and not (script := script[request_pipe.write(script) or 0 :]):
                poll.unregister(request_pipe)
            if response_pipe.fileno() in ready:
                yield response_pipe.read(CHUNK_BYTES) or b""
