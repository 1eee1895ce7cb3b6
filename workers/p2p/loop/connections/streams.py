"""Ends streams and connections, also broken ones and in tasks that are being cancelled."""

from __future__ import annotations

import logging
from typing import Any

import trio

logger = logging.getLogger(__name__)


async def reset_stream(stream: Any) -> None:
    """Reset a stream, even in a task that is being cancelled; ignore one that is already broken."""
    with trio.CancelScope(shield=True), trio.move_on_after(0.5):
        try:
            await stream.reset()
        except Exception as fault:  # noqa: BLE001 - it is closed already
            logger.debug("resetting a stream: %s", fault)


async def close_connections(network: Any) -> None:
    """Close the connections of a host that has ended.

    The library leaves them open when it is cancelled. Peers would consider this host connected until its process ends.
    """

    async def close(connection: Any) -> None:
        try:
            await connection.muxed_conn.close()
        except Exception as fault:  # noqa: BLE001 - as above
            logger.debug("closing a connection: %s", fault)

    with trio.CancelScope(shield=True), trio.move_on_after(0.5):
        async with trio.open_nursery() as nursery:
            for connections in network.get_connections_map().values():
                for one in connections:
                    nursery.start_soon(close, one)
