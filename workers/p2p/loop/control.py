"""The loop's side of `workers.p2p.control`: answers questions of the site's other processes."""

import functools
import json
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import trio

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.peers.rules.delivery import Unreachable
from workers.p2p.control import (
    BODY_MAX_BYTES,
    GRACE_S,
    HEAD_MAX_BYTES,
    encode_control_message,
    serialize_failure,
)
from workers.p2p.rules.framing import FrameError, ReadAhead, read_prefixed_frame

logger = logging.getLogger(__name__)
RequestHandler = Callable[[dict[str, Any], bytes], Awaitable[tuple[dict[str, Any], bytes]]]
BACKLOG = 64


async def serve_control_socket(
    path: Path,
    handler: RequestHandler,
    *,
    task_status: Any = trio.TASK_STATUS_IGNORED,
) -> None:
    """Answer on the socket, for ever. Only processes of the site can open it, because its folder is private."""
    path.unlink(missing_ok=True)
    with trio.socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        await listener.bind(str(path))
        path.chmod(0o600)
        inode = os.stat(path).st_ino  # noqa: PTH116
        listener.listen(BACKLOG)
        task_status.started()
        try:
            # `serve_listeners` goes on after moments in which this process can open no more files.
            await trio.serve_listeners(
                functools.partial(_serve_connection, handler), [trio.SocketListener(listener)]
            )
        finally:
            # The path may belong to the socket of another host by now.
            if path.exists() and path.stat().st_ino == inode:
                path.unlink()


async def _serve_connection(handler: RequestHandler, stream: trio.SocketStream) -> None:
    read = ReadAhead(stream.receive_some).read
    try:
        while True:
            head = await read_prefixed_frame(read, HEAD_MAX_BYTES)
            if head is None:
                return
            body = await read_prefixed_frame(read, BODY_MAX_BYTES)
            request = json.loads(head)
            await stream.send_all(
                encode_control_message(*await _build_response(request, body or b"", handler))
            )
    except (OSError, trio.BrokenResourceError, FrameError, ValueError) as error:
        logger.debug("a process of this site went away: %s", error)


async def _build_response(
    head: dict[str, Any], body: bytes, handler: RequestHandler
) -> tuple[dict[str, Any], bytes]:
    timeout_s = float(head.get("timeout_s", NUMBERS.envelope_expiry_s))
    try:
        # The limit inside `handler` is shorter, and its failure says more.
        with trio.fail_after(timeout_s + GRACE_S / 2):
            return await handler(head, body)
    except trio.TooSlowError:
        return serialize_failure(Unreachable("answer", f"no answer within {timeout_s:.0f} s")), b""
    except Refusal as refusal:
        return serialize_failure(refusal), b""
    except Exception as error:
        logger.exception("asked for %s", head.get("ask"))
        return serialize_failure(error), b""
