"""The content of files: the hashes of its blocks, and the blocks that another copy lacks."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from typing import Final

from workers.storage.browse.tree import Fault
from workers.storage.transfer.listing import BLOCK_BYTES, PIECE_BYTES, SUM_BYTES

ZEROS: Final = bytes(BLOCK_BYTES)


def piece_of(handle: int, number: int, length: int) -> bytes:
    """Return a piece of a file. What the file does not reach counts as zeros, as it does when the file grows."""
    if not 0 <= length <= PIECE_BYTES:
        raise Fault("malformed", f"a piece has at most {PIECE_BYTES} bytes")
    data = b""
    while len(data) < length and (
        more := os.pread(handle, length - len(data), number * PIECE_BYTES + len(data))
    ):
        data += more
    return data.ljust(length, b"\0")


def sums_bytes(length: int) -> int:
    """Return how long the sums of a piece of this length are."""
    return -(-length // BLOCK_BYTES) * SUM_BYTES


def sums_of(piece: bytes) -> bytes:
    """Return the hashes of the blocks of a piece."""
    return b"".join(hashlib.sha256(block).digest()[:SUM_BYTES] for block in _parts(piece, BLOCK_BYTES))


def digest_of(piece: bytes) -> str:
    """Return the hash by which the target checks a piece that it has written."""
    return hashlib.sha256(piece).hexdigest()


def runs_of(piece: bytes, sums: bytes) -> list[tuple[int, int]]:
    """Return the ranges of bytes in which a piece differs from one with these sums; without sums, from zeros."""
    if sums:
        pairs = zip(_parts(sums_of(piece), SUM_BYTES), _parts(sums, SUM_BYTES), strict=True)
        differs = [here != there for here, there in pairs]
    else:
        differs = [block != ZEROS[: len(block)] for block in _parts(piece, BLOCK_BYTES)]
    runs: list[tuple[int, int]] = []
    for begin in (number * BLOCK_BYTES for number, lacks in enumerate(differs) if lacks):
        end = min(begin + BLOCK_BYTES, len(piece))
        runs.append((runs.pop()[0] if runs and runs[-1][1] == begin else begin, end))
    return runs


def _parts(data: bytes, size: int) -> Iterator[bytes]:
    return (data[at : at + size] for at in range(0, len(data), size))
