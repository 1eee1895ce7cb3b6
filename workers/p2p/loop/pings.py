"""Pings of each connection, over one stream that stays open.

The library pings a peer over the connection with the most streams. That may be a dead one, where streams pile up.

https://github.com/libp2p/specs/blob/master/ping/ping.md
"""

import random
import time
from typing import Any

import trio
from libp2p.host.ping import ID as PING
from libp2p.host.ping import PING_LENGTH as PING_BYTES
from libp2p.io.utils import read_exactly
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator

from capabilities.config.numbers import NUMBERS
from workers.p2p.loop.failures import LIBP2P_ERRORS
from workers.p2p.loop.streams import reset_stream


class Pinger:
    """Sends pings with `measure_rtt_ms`, and answers those of peers from its creation on."""

    def __init__(self, host: Any) -> None:
        self._host = host
        self._streams: dict[Any, Any] = {}
        host.set_stream_handler(PING, _echo_pings)

    async def measure_rtt_ms(self, connection: Any) -> float:
        """Return the round trip of a ping in ms. Without an answer the library's exception is raised."""
        open_stream = self._streams.pop(connection, None)
        if open_stream is not None:
            try:
                return await self._ping_once(connection, open_stream)
            except LIBP2P_ERRORS:
                # The peer may have closed the stream after a while without pings.
                pass
        stream = await connection.new_stream()
        try:
            communicator = MultiselectCommunicator(stream)
            await self._host.multiselect_client.select_one_of([PING], communicator)
        except BaseException:
            await reset_stream(stream)
            raise
        return await self._ping_once(connection, stream)

    async def _ping_once(self, connection: Any, stream: Any) -> float:
        try:
            started_at = time.perf_counter()
            await stream.write(random.randbytes(PING_BYTES))  # noqa: S311 - guards nothing
            await read_exactly(stream, PING_BYTES)
            took_ms = (time.perf_counter() - started_at) * 1000
        except BaseException:
            await reset_stream(stream)
            raise
        other, self._streams[connection] = self._streams.get(connection), stream
        if other is not None:
            await reset_stream(other)
        return took_ms

    def forget_closed(self) -> None:
        """Forget connections that have ended."""
        for connection in [candidate for candidate in self._streams if candidate.is_closed]:
            del self._streams[connection]


async def _echo_pings(stream: Any) -> None:
    """Send back each ping, until none has come for a while."""
    while True:
        with trio.fail_after(NUMBERS.p2p_ping_kept_s):
            data = await read_exactly(stream, PING_BYTES)
            await stream.write(data)
