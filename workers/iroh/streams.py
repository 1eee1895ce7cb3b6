"""Joins a QUIC stream to a local socket, for a site's endpoint and for the agent of a laptop."""

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from workers.iroh.binding import Stream

logger = logging.getLogger(__name__)
# The opener of a stream sends this byte, and gets it back once the stream has reached a web process. A request that is
# never sent can safely be repeated, even if the connection had died unnoticed.
READY: Final = b"\x01"
# For so long after a sign of life, a request travels with that byte, which saves a round trip.
PROVEN_S: Final = 5.0
PIECE_BYTES: Final = 256 * 1024
# After one side has stopped reading, its last bytes get so long to arrive.
LAST_BYTES_S: Final = 10.0


async def splice_stream(stream: Stream, local: socket.socket) -> None:
    """Copy in both directions until one side has nothing more to send."""
    loop = asyncio.get_running_loop()
    copies = [
        asyncio.create_task(_copy(stream.read, partial(loop.sock_sendall, local))),
        asyncio.create_task(_copy(partial(loop.sock_recv, local), stream.write)),
    ]
    try:
        await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for copy in copies:
            copy.cancel()
        # The caller may only close the socket once the event loop has let go of it.
        await asyncio.wait(copies)


async def _copy(read: Callable[[int], Awaitable[bytes]], write: Callable[[bytes], Awaitable[None]]) -> None:
    try:
        while data := await read(PIECE_BYTES):
            try:
                await write(data)
            except OSError:
                # The receiver may have sent a refusal before it left. The other direction delivers that, and ends.
                await asyncio.sleep(LAST_BYTES_S)
                raise
    except OSError as error:
        logger.debug("a stream has ended: %r", error)
