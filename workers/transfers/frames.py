"""The messages between the host node and the program at each end of a transfer.

A frame has two lengths, a compressed JSON document and a body. An empty frame only says that its sender lives.
"""

import json
import struct
import zlib
from collections.abc import Callable
from typing import Any, Final

from workers.browse.tree import FileOperationError

LENGTHS: Final = struct.Struct(">II")
ALIVE: Final = LENGTHS.pack(0, 0)
BYTES_MAX: Final = 16 << 20

Frame = tuple[Any, bytes]


def encode_transfer_frame(document: Any, body: bytes = b"") -> bytes:
    """Return the bytes of a frame."""
    head = zlib.compress(json.dumps(document, separators=(",", ":")).encode(), 1)
    return b"".join((LENGTHS.pack(len(head), len(body)), head, body))


def read_transfer_frame(read: Callable[[int], bytes]) -> Frame | None:
    """Read a frame, or None for an empty one. `read` returns exactly so many bytes."""
    head, body = LENGTHS.unpack(read(LENGTHS.size))
    if not head:
        return None
    if max(head, body) > BYTES_MAX:
        raise FileOperationError("malformed", f"a message has more than {BYTES_MAX} bytes")
    try:
        document = json.loads(zlib.decompressobj().decompress(read(head), BYTES_MAX))
    except zlib.error, ValueError, RecursionError:
        raise FileOperationError("malformed", "a message is no JSON document") from None
    return document, read(body)
