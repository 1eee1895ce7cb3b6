"""Frames of messages on a stream: eight bytes of length, little-endian, then the message."""

from collections.abc import Awaitable, Callable

LENGTH_BYTES = 8
PART_BYTES = 65_536
# A flood of tiny messages in so many bytes holds up other tasks for a few milliseconds at most.
AHEAD_BYTES = 2_048


class FrameError(ValueError):
    """A message is too large, or its stream ended before it was complete."""


class FrameTooLargeError(FrameError):
    """A message is too large. Unlike a stream that ends early, this is always the sender's fault."""


def prefix_with_length(data: bytes) -> bytes:
    """Return the message with its length in front."""
    return len(data).to_bytes(LENGTH_BYTES, "little") + data


def parse_frame_length(head: bytes, max_bytes: int) -> int:
    """Return the length in `head`; FrameTooLargeError when it is more than `max_bytes`."""
    length = int.from_bytes(head, "little")
    if length > max_bytes:
        raise FrameTooLargeError(f"message too large: {length} bytes, at most {max_bytes}")
    return length


class ReadAhead:
    """Reads more than it is asked for, so that a length and its message need one read.

    A read from a socket is a system call, and libp2p answers each read from a stream with a message about its window.
    """

    def __init__(self, read: Callable[[int], Awaitable[bytes]]) -> None:
        self._read = read
        self._ahead = b""

    async def read(self, max_bytes: int) -> bytes:
        """Return up to `max_bytes` bytes, at once if some have been read ahead; no bytes at the end."""
        if max_bytes and not self._ahead:
            self._ahead = await self._read(max(max_bytes, AHEAD_BYTES))
        data, self._ahead = self._ahead[:max_bytes], self._ahead[max_bytes:]
        return data


async def read_prefixed_frame(read: Callable[[int], Awaitable[bytes]], max_bytes: int) -> bytes | None:
    """Return the next message of a stream, None at its end. `read` returns at most the given number of bytes."""
    head = await _read_exactly(read, LENGTH_BYTES)
    if not head:
        return None
    if len(head) < LENGTH_BYTES:
        raise FrameError("the stream ended within a length")
    length = parse_frame_length(head, max_bytes)
    data = await _read_exactly(read, length)
    if len(data) < length:
        raise FrameError(f"the stream ended after {len(data)} of {length} bytes")
    return data


async def _read_exactly(read: Callable[[int], Awaitable[bytes]], count: int) -> bytes:
    # Memory grows with the bytes that have arrived, not with the length that a sender claims.
    parts = bytearray()
    while len(parts) < count:
        part = await read(min(count - len(parts), PART_BYTES))
        if not part:
            break
        parts += part
    return bytes(parts)
