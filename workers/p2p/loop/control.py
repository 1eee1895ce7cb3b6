"""The loop's side of `workers.p2p.control`: answers questions of the site's other processes."""

from __future__ import annotations

import functools
import json
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.peers.rules.delivery import Unreachable
from workers.p2p.control import BODY_MAX_BYTES, GRACE_S, HEAD_MAX_BYTES, TUNNEL, failure, packed
from workers.p2p.loop.tunnels import Tunnels, join
from workers.p2p.rules.framing import FrameFault, ReadAhead, frame_read

logger = logging.getLogger(__name__)
Asked = Callable[[dict[str, Any], bytes], Awaitable[tuple[dict[str, Any], bytes]]]
BACKLOG = 64


async def serve(
    path: Path,
    asked: Asked,
    tunnels: Tunnels,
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
                functools.partial(_speak, asked, tunnels), [trio.SocketListener(listener)]
            )
        finally:
            # The path may belong to the socket of another host by now.
            if path.exists() and path.stat().st_ino == inode:
                path.unlink()


async def _speak(asked: Asked, tunnels: Tunnels, stream: trio.SocketStream) -> None:
    read = ReadAhead(stream.receive_some).read
    try:
        while True:
            head = await frame_read(read, HEAD_MAX_BYTES)
            if head is None:
                return
            body = await frame_read(read, BODY_MAX_BYTES)
            question = json.loads(head)
            if question.get("ask") == TUNNEL:
                await _tunnel(tunnels, stream, str(question["address"]), float(question["timeout_s"]))
                return
            await stream.send_all(packed(*await _answer(question, body or b"", asked)))
    except (OSError, trio.BrokenResourceError, FrameFault, ValueError) as fault:
        logger.debug("a process of this site went away: %s", fault)


async def _tunnel(tunnels: Tunnels, local: trio.SocketStream, address: str, timeout_s: float) -> None:
    refusal: Refusal = Unreachable("answer", f"no tunnel within {timeout_s:.0f} s")
    tunnel = None
    with trio.move_on_after(timeout_s + GRACE_S / 2):
        try:
            tunnel = await tunnels.open(address, timeout_s)
        except Refusal as fault:
            refusal = fault
    if tunnel is None:
        await local.send_all(packed(failure(refusal)))
        return
    with suppress(trio.BrokenResourceError):  # `join` notices it, and closes the tunnel
        await local.send_all(packed({}))
    await join(tunnel, local)


async def _answer(head: dict[str, Any], body: bytes, asked: Asked) -> tuple[dict[str, Any], bytes]:
    timeout_s = float(head.get("timeout_s", NUMBERS.envelope_expiry_s))
    try:
        # The limit inside `asked` is shorter, and its failure says more.
        with trio.fail_after(timeout_s + GRACE_S / 2):
            return await asked(head, body)
    except trio.TooSlowError:
        return failure(Unreachable("answer", f"no answer within {timeout_s:.0f} s")), b""
    except Refusal as refusal:
        return failure(refusal), b""
    except Exception as fault:
        logger.exception("asked for %s", head.get("ask"))
        return failure(fault), b""
