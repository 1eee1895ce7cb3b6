"""Offers a person's SSH agent in a container: a socket there, whose requests go out and whose answers come in.

Each message has its length in four bytes, and each request gets one answer. So all clients share one stream.
"""

import os
import selectors
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from workers.browse.tree import Tree

MESSAGE_MAX_BYTES: Final = 256 << 10
CLIENT_WAIT_S: Final = 10.0


def serve_ssh_agent(tree: Tree, respond: Callable[[Mapping[str, object]], None]) -> None:
    """Say the path of a new socket that only the user may open, and serve it until the input ends."""
    path = f"/tmp/dms-agent-{os.urandom(8).hex()}"  # noqa: S108 - in the container, and `bind` replaces nothing
    place = tree.resolve(path, follow=False)
    os.umask(0o077)
    with socket.socket(socket.AF_UNIX) as listener, selectors.DefaultSelector() as selector:
        listener.bind(f"/proc/self/fd/{place.folder}/{place.name}")
        try:
            listener.listen()
            respond({"socket": path})
            selector.register(listener, selectors.EVENT_READ)
            selector.register(0, selectors.EVENT_READ)
            while True:
                ready = selector.select()[0][0].fileobj
                if not isinstance(ready, socket.socket):
                    return  # no answer is due, so this is the end of the input
                if ready is listener:
                    selector.register(listener.accept()[0], selectors.EVENT_READ)
                elif not _forward_request(ready):
                    selector.unregister(ready)
                    ready.close()
        finally:
            with suppress(OSError):
                os.unlink(place.name, dir_fd=place.folder)


def _forward_request(client: socket.socket) -> bool:
    """Carry one request and its answer. Return False if the client has gone."""
    client.settimeout(CLIENT_WAIT_S)
    with suppress(OSError, EOFError):
        request = memoryview(_read_message(client.recv))
        while request:
            request = request[os.write(1, request) :]
        client.sendall(_read_message(lambda size: os.read(0, size)))
        return True
    return False


def _read_message(read: Callable[[int], bytes]) -> bytes:
    data, size = b"", 4
    while len(data) < size:
        if size > MESSAGE_MAX_BYTES or not (more := read(size - len(data))):
            raise EOFError
        data += more
        size = 4 + int.from_bytes(data[:4], "big") if len(data) >= 4 else 4
    return data
