"""Writes frames whole and ends streams and connections, also in tasks that are being cancelled."""

import logging
from collections.abc import Awaitable, Callable
from typing import Any

import trio
from libp2p.io.exceptions import ConnectionClosedError

from capabilities.config.numbers import NUMBERS

logger = logging.getLogger(__name__)
# A frame that has begun to leave may take so much longer than its writer's time limit.
GRACE_S = 1.0


async def write_whole_frame(
    write: Callable[[bytes], Awaitable[None]], close: Callable[[], Awaitable[None]], frame: bytes
) -> None:
    """Write a frame even if its writer is cancelled meanwhile; close a connection that does not take it in time.

    Noise numbers its messages. The peer can decrypt nothing after one that was encrypted and not sent,
    so one cancelled writer would end all streams of the connection.
    """
    now = trio.current_time()
    # Pings wait behind this frame, and they give the connection up after the same time.
    dead_at = now + NUMBERS.p2p_ping_tries * NUMBERS.p2p_ping_timeout_s
    wanted_at = max(now, trio.current_effective_deadline()) + GRACE_S
    with trio.CancelScope(shield=True, deadline=min(dead_at, wanted_at)):
        await write(frame)
        return
    with trio.CancelScope(shield=True), trio.move_on_after(0.5):
        await close()
    await trio.lowlevel.checkpoint()
    raise ConnectionClosedError("the peer takes no more bytes")


async def reset_stream(stream: Any) -> None:
    """Reset a stream, even in a task that is being cancelled; ignore one that is already broken."""
    with trio.CancelScope(shield=True), trio.move_on_after(0.5):
        try:
            await stream.reset()
        except Exception as error:  # noqa: BLE001 - it is closed already
            logger.debug("resetting a stream: %s", error)


async def close_connections(network: Any) -> None:
    """Close the connections of a host that has ended.

    The library leaves them open when it is cancelled. Peers would consider this host connected until its process ends.
    """

    async def close(connection: Any) -> None:
        try:
            await connection.muxed_conn.close()
        except Exception as error:  # noqa: BLE001 - as above
            logger.debug("closing a connection: %s", error)

    with trio.CancelScope(shield=True), trio.move_on_after(0.5):
        async with trio.open_nursery() as nursery:
            for connections in network.get_connections_map().values():
                for open_connection in connections:
                    nursery.start_soon(close, open_connection)
