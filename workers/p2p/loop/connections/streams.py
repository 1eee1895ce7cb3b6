"""Streams that send fewer window updates than the library's, and the closing of streams and connections.

The library sends a window update after each read, and reads lengths byte by byte. So most messages between two hosts
would be such updates, and each takes two locks. Here a stream sends one when half of its window has been read, as the
specification recommends.

https://github.com/hashicorp/yamux/blob/master/spec.md
"""

from __future__ import annotations

import logging
import struct
from typing import Any

import trio
from libp2p.stream_muxer.yamux.yamux import (
    HEADER_SIZE,
    MAX_MESSAGE_SIZE,
    TYPE_DATA,
    YAMUX_HEADER_FORMAT,
    YamuxStream,
)

from workers.p2p.loop.connections.locks import EagerLock

logger = logging.getLogger(__name__)
FRAME_BYTES = MAX_MESSAGE_SIZE - HEADER_SIZE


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


def skip_stream_notices(network: Any) -> None:
    """Stop telling the parts of a host about each stream. None listens, and the library starts a task for each."""
    notify = network._notify

    async def notify_others(event: str, *args: Any) -> None:
        if event not in ("opened_stream", "closed_stream"):
            await notify(event, *args)

    network._notify = notify_others


class Stream(YamuxStream):  # type: ignore[misc]  # the library's types are loose
    """A Yamux stream that updates its window only after half of it has been read."""

    _pending_recv_release: int

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.window_lock: Any = EagerLock()

    async def write(self, data: bytes) -> None:
        """Send `data`. One frame that fits into the window needs no lock: no other task runs until it is queued."""
        if self.closed or self.send_closed or not 0 < len(data) <= min(self.send_window, FRAME_BYTES):
            await super().write(data)
            return
        self.send_window -= len(data)
        header = struct.pack(YAMUX_HEADER_FORMAT, 0, TYPE_DATA, 0, self.stream_id, len(data))
        await self.conn._write_frame(header + data)

    async def read(self, n: int | None = -1) -> bytes:
        """Return up to `n` bytes, at once if some have already arrived."""
        buffer = self.conn.stream_buffers.get(self.stream_id)
        if not buffer or self.closed or self.recv_closed or self.reset_received or n is None or n < 1:
            return bytes(await super().read(n))
        data = bytes(buffer[:n])
        del buffer[:n]
        await self._auto_tune_and_send_window_update(bytes_read=len(data))
        return data

    async def _auto_tune_and_send_window_update(self, *, bytes_read: int = 0) -> None:
        self._pending_recv_release += bytes_read
        if self._pending_recv_release < self.target_recv_window // 2:
            return
        async with self.window_lock:
            more = self._pending_recv_release
            self._pending_recv_release = 0
            self.recv_window += more
            # The window grows when the sender has to wait for it repeatedly.
            more += self._apply_autotune_epoch(len(self.conn.stream_buffers.get(self.stream_id, b"")))
        await self.send_window_update(more)
