"""Frames of messages on a stream: eight bytes of length, little-endian, then the message."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

LENGTH_BYTES = 8
PART_BYTES = 65_536
# A flood of tiny messages in so many bytes holds up other tasks for a few milliseconds at most.
AHEAD_BYTES = 2_048


class FrameFault(ValueError):
    """A message is too large, or its stream ended before it was complete."""


def framed(data: bytes) -> bytes:
    """Return the message with its length in front."""
    return len(data).to_bytes(LENGTH_BYTES, "little") + data


def length_of(head: bytes, most: int) -> int:
    """Return the length in `head`; FrameFault when it is more than `most`."""
    length = int.from_bytes(head, "little")
    if length > most:
        raise FrameFault(f"message too large: {length} bytes, at most {most}")
    return length


class ReadAhead:
    """Reads more than it is asked for, so that a length and its message need one read.

    A read from a socket is a system call, and libp2p answers each read from a stream with a message about its window.
    """

    def __init__(self, read: Callable[[int], Awaitable[bytes]]) -> None:
        self._read = read
        self._ahead = b""

    async def read(self, most: int) -> bytes:
        """Return up to `most` bytes, at once if some have been read ahead; no bytes at the end."""
        if most and not self._ahead:
            self._ahead = await self._read(max(most, AHEAD_BYTES))
        data, self._ahead = self._ahead[:most], self._ahead[most:]
        return data


async def frame_read(read: Callable[[int], Awaitable[bytes]], most: int) -> bytes | None:
    """Return the next message of a stream, None at its end. `read` returns at most the given number of bytes."""
    head = await _exactly(read, LENGTH_BYTES)
    if not head:
        return None
    if len(head) < LENGTH_BYTES:
        raise FrameFault("the stream ended within a length")
    length = length_of(head, most)
    data = await _exactly(read, length)
    if len(data) < length:
        raise FrameFault(f"the stream ended after {len(data)} of {length} bytes")
    return data


async def _exactly(read: Callable[[int], Awaitable[bytes]], count: int) -> bytes:
    # Memory grows with the bytes that have arrived, not with the length that a sender claims.
    parts = bytearray()
    while len(parts) < count:
        part = await read(min(count - len(parts), PART_BYTES))
        if not part:
            break
        parts += part
    return bytes(parts)
