"""Copies bytes between the streams of other sites and the sockets of this site's processes."""

import asyncio
import logging
import random
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from capabilities.config.numbers import NUMBERS
from workers.iroh.connections import READY
from workers.iroh.control import SENDER_HEADER, WEB_SOCKETS

if TYPE_CHECKING:
    from workers.iroh.binding import Stream

logger = logging.getLogger(__name__)
PIECE_BYTES: Final = 256 * 1024
REQUEST_LINE_MAX_BYTES: Final = 4096
# After one side has stopped reading, its last bytes get so long to arrive.
LAST_BYTES_S: Final = 10.0


async def forward_to_web_process(folder: Path, stream: Stream, sender: str) -> None:
    """Pass the HTTP request on a stream to a web process whose socket is in `folder`, and name its sender."""
    with await _connect_to_web_process(folder) as web:
        async with asyncio.timeout(NUMBERS.stream_open_timeout_s):
            if await stream.read(len(READY)) != READY:
                return
            await stream.write(READY)
            request_line, rest = await _read_request_line(stream)
        # If the sender writes this header too, the web process sees two and treats the key as unknown.
        head = b"%b\n%b: %b\r\n%b" % (request_line, SENDER_HEADER, sender.encode(), rest)
        await asyncio.get_running_loop().sock_sendall(web, head)
        await splice_stream(stream, web)


async def _read_request_line(stream: Stream) -> tuple[bytes, bytes]:
    """Return the first line without its line feed, and the bytes that were read after it."""
    received = b""
    while b"\n" not in received:
        data = await stream.read(REQUEST_LINE_MAX_BYTES)
        if not data or len(received) > REQUEST_LINE_MAX_BYTES:
            raise ConnectionError("the stream has no request line")
        received += data
    request_line, _, rest = received.partition(b"\n")
    if not request_line.endswith(b" HTTP/1.1\r"):
        raise ConnectionError("the stream does not begin with an HTTP request")
    return request_line, rest


async def _connect_to_web_process(folder: Path) -> socket.socket:
    paths = list(folder.glob(WEB_SOCKETS))
    for path in random.sample(paths, len(paths)):
        web = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        web.setblocking(False)
        try:
            web.connect(str(path))  # a Unix socket connects or fails at once
        except OSError as error:
            web.close()
            if isinstance(error, ConnectionRefusedError):
                path.unlink(missing_ok=True)  # its process was killed
        else:
            return web
    raise ConnectionError("no web process runs")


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
