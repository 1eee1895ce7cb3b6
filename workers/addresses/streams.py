"""Connections as pairs of asyncio streams, and the copying between two of them."""

import asyncio
from contextlib import suppress
from typing import NamedTuple

from deployments.addresses.rules import PIECE_BYTES


class StreamPair(NamedTuple):
    """The two directions of a connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter


class StreamPairProtocol(asyncio.StreamReaderProtocol):
    """A protocol that becomes a pair of streams when it has a transport."""

    def __init__(self) -> None:
        self.reader = asyncio.StreamReader(limit=PIECE_BYTES)
        super().__init__(self.reader)

    def build_streams(self, transport: asyncio.Transport) -> StreamPair:
        """Return the streams of the transport."""
        return StreamPair(
            self.reader, asyncio.StreamWriter(transport, self, self.reader, asyncio.get_running_loop())
        )


CLOSE_S = 5.0  # for sending what waits at the end


async def splice(first: StreamPair, second: StreamPair) -> None:
    """Copy in both directions, as fast as each side takes the bytes, until both have ended or one side is gone."""
    forward, backward = (
        asyncio.ensure_future(_copy(first, second)),
        asyncio.ensure_future(_copy(second, first)),
    )
    tasks = {
        asyncio.ensure_future(work)
        for work in (
            _wait_for_both(forward, backward),
            _wait_until_closed(first, forward),
            _wait_until_closed(second, backward),
        )
    }
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        tasks |= {forward, backward}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for streams in (first, second):
            streams.writer.close()
            with suppress(OSError):
                # Send the waiting bytes, unless the receiver has stopped reading.
                async with asyncio.timeout(CLOSE_S):
                    await streams.writer.wait_closed()


async def _copy(source: StreamPair, target: StreamPair) -> None:
    while data := await source.reader.read(PIECE_BYTES):
        target.writer.write(data)
        await target.writer.drain()
    target.writer.write_eof()


async def _wait_for_both(forward: asyncio.Task[None], backward: asyncio.Task[None]) -> None:
    await asyncio.gather(forward, backward)


async def _wait_until_closed(source: StreamPair, copying: asyncio.Task[None]) -> None:
    """Wait until a side is gone and its last bytes are copied: nobody is left whom the other side could answer."""
    await copying
    await source.writer.wait_closed()
