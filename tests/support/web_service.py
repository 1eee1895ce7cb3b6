"""A web service for tests in a container: HTTP and WebSockets by uvicorn, in an image with this machine's Python.

The module is also the application that runs there, so it imports nothing but the standard library at its top.
"""

import asyncio
import hashlib
import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from workers.images.base_files import BaseImageLayer

PACKAGES = ("uvicorn", "h11", "click", "websockets", "typing_extensions")
PORT = 8000
PIECE = bytes(range(256)) * 1024


def make_web_layer(application: str | Path = __file__) -> BaseImageLayer:
    """Return the files of the image: this machine's Python, uvicorn, and `application` as the module `service`."""
    from workers.images.base_files import build_host_tools_layer

    layer = build_host_tools_layer()
    assert layer is not None
    for name in PACKAGES:
        module = __import__(name)
        source = Path(str(module.__file__))
        files = source.parent.rglob("*.py") if source.name == "__init__.py" else [source]
        folder = source.parent.parent if source.name == "__init__.py" else source.parent
        for file in files:
            layer.copy(file, f"opt/lib/{file.relative_to(folder)}")
    layer.copy(Path(application), "opt/lib/service.py")
    return layer


@contextmanager
def build_web_image(application: str | Path = __file__, *, tag: str = "dms-test/web:1") -> Iterator[str]:
    """Give an image whose command serves `app` of the module `application` on port 8000."""
    from tests.support.engine import connect_to_engine

    layer = make_web_layer(application)
    engine = connect_to_engine()
    repository, _, version = tag.rpartition(":")
    command = ["python3", "-m", "uvicorn", "service:app", "--host", "0.0.0.0", "--port", str(PORT)]
    changes = ["ENV PYTHONPATH=/opt/lib", f"EXPOSE {PORT}", f"CMD {json.dumps(command)}"]
    try:
        engine.api.import_image_from_data(
            layer.build_tar(), repository=repository, tag=version, changes=changes
        )
        yield tag
    finally:
        engine.images.remove(tag, force=True)
        engine.close()


async def app(scope: dict[str, Any], receive: Any, send: Any) -> None:
    """Answer what the tests ask: what arrived, bodies of any size, and WebSockets."""
    if scope["type"] == "websocket":
        await _socket(scope, receive, send)
    elif scope["type"] == "http":
        await _http(scope, receive, send)


async def _http(scope: dict[str, Any], receive: Any, send: Any) -> None:
    headers = [(b"content-type", b"text/html")]
    path = scope["path"]
    if path == "/hash":  # of a body of any size
        digest, size, more = hashlib.sha256(), 0, True
        while more:
            message = await receive()
            digest.update(message.get("body", b""))
            size += len(message.get("body", b""))
            more = message.get("more_body", False)
        body = f"{size} {digest.hexdigest()}".encode()
    elif path == "/big":  # as many MiB as the query says
        size = int(scope["query_string"]) << 20
        headers.append((b"content-length", str(size).encode()))
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        for left in range(size // len(PIECE), 0, -1):
            await send({"type": "http.response.body", "body": PIECE, "more_body": left > 1})
        return
    elif path == "/echo":  # answers while the request still arrives
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        more = True
        while more:
            message = await receive()
            more = message.get("more_body", False)
            await send({"type": "http.response.body", "body": message.get("body", b""), "more_body": more})
        return
    elif path == "/slow":  # a line each second for ever
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        while True:
            await send({"type": "http.response.body", "body": b"line\n", "more_body": True})
            await asyncio.sleep(0.2)
    else:
        seen = {name.decode(): value.decode("latin-1") for name, value in scope["headers"]}
        told = {"path": path, "query": scope["query_string"].decode(), "headers": seen}
        told |= {"host": os.uname().nodename, "version": os.environ.get("VERSION", "")}
        told["client"] = scope.get("client")
        body = json.dumps(told).encode()
        headers += [
            (b"set-cookie", b"mine=1; Domain=localhost; Path=/"),
            (b"set-cookie", b"dms_visit_1=stolen; Path=/"),
            (b"clear-site-data", b'"cookies"'),
        ]
    headers.append((b"content-length", str(len(body)).encode()))
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": body})


async def _socket(scope: dict[str, Any], receive: Any, send: Any) -> None:
    await receive()
    if scope["path"] != "/socket":
        await send({"type": "websocket.close"})
        return
    await send({"type": "websocket.accept", "subprotocol": (scope["subprotocols"] or [None])[0]})
    while (message := await receive())["type"] == "websocket.receive":
        if message.get("text") == "end":
            await send({"type": "websocket.close", "code": 4321, "reason": "as you wish"})
            return
        kind = "text" if message.get("text") is not None else "bytes"
        await send({"type": "websocket.send", kind: message[kind]})


if __name__ == "__main__":
    sys.exit("uvicorn runs this module")
