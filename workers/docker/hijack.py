"""Opens a connection to the engine that becomes a plain stream of bytes in both directions, as exec and attach need.

The SDK reads the head of the answer through a buffer and returns the socket below it, which loses output that arrives
together with the head. This module therefore speaks the few lines of HTTP itself, on a connection of its own.
"""

import json
import os
import socket
import ssl
from collections.abc import Mapping
from urllib.parse import urlsplit

from docker.tls import TLSConfig
from docker.utils import kwargs_from_env

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import Engine, build_unreachable_error
from workers.executors.base import Cause, ExecutorError

HEAD_MAX_BYTES = 65_536
UPGRADED = (101, 200)  # 200 comes from an engine, or a proxy before it, that does not know the upgrade


def open_hijacked_stream(
    engine: Engine, path: str, body: Mapping[str, object]
) -> tuple[socket.socket, bytes]:
    """Post `body` to `path`; return the connection as a stream, and the bytes already read from it."""
    client = engine.client()
    # An attach has no body. Podman would pass even `{}` to the container as its input.
    content = json.dumps(body).encode() if body else b""
    head = (
        f"POST /v{client.api_version}{path} HTTP/1.1\r\nHost: engine\r\nConnection: Upgrade\r\n"
        f"Upgrade: tcp\r\nContent-Type: application/json\r\nContent-Length: {len(content)}\r\n\r\n"
    )
    try:
        connection = connect_to_engine(engine.address)
    except OSError as error:
        raise build_unreachable_error(f"connecting to the engine: {error}") from error
    try:
        connection.sendall(head.encode() + content)
        received = b""
        while b"\r\n\r\n" not in received:
            chunk = connection.recv(4096)
            if not chunk or len(received) > HEAD_MAX_BYTES:
                raise build_unreachable_error("the engine closed the connection instead of answering")
            received += chunk
        response_head, _, rest = received.partition(b"\r\n\r\n")
        status = int(response_head.split(b" ", 2)[1])
        if status not in UPGRADED:
            raise ExecutorError(
                Cause.START_FAILED, _read_error_message(connection, rest) or f"the engine answered {status}"
            )
        connection.settimeout(None)
        return connection, rest
    except (OSError, ValueError, IndexError) as error:
        connection.close()
        raise build_unreachable_error(f"the engine's answer: {error}") from error
    except ExecutorError:
        connection.close()
        raise


def connect_to_engine(address: str) -> socket.socket:
    """Return a new connection to the engine at `address`."""
    timeout_s = NUMBERS.docker_timeout_s
    if address.startswith("unix://"):
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(timeout_s)
        try:
            connection.connect(address.removeprefix("unix://"))
        except OSError:
            connection.close()
            raise
        return connection
    parts = urlsplit(address)
    tls = kwargs_from_env(dict(os.environ)).get("tls")
    if parts.scheme not in ("tcp", "http", "https") or not parts.hostname:
        raise ExecutorError(
            Cause.START_FAILED,
            f"this cannot go over {parts.scheme}://; use a unix:// or tcp:// DOCKER_HOST",
        )
    connection = socket.create_connection((parts.hostname, parts.port or (2376 if tls else 2375)), timeout_s)
    if not isinstance(tls, TLSConfig):
        return connection
    context = ssl.create_default_context(cafile=tls.ca_cert)
    if tls.cert:
        context.load_cert_chain(*tls.cert)
    if not tls.verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context.wrap_socket(connection, server_hostname=parts.hostname)


def _read_error_message(connection: socket.socket, buffered: bytes) -> str:
    """Return the engine's reason: the `message` of the JSON object that follows the head."""
    connection.settimeout(1.0)
    try:
        while b"}" not in buffered and (chunk := connection.recv(4096)):
            buffered += chunk
    except OSError:
        pass
    start, end = buffered.find(b"{"), buffered.rfind(b"}")
    try:
        return str(json.loads(buffered[start : end + 1]).get("message", ""))
    except ValueError:
        return ""
