"""Lets small files that lie beside each other share a chunk.

Where a shared chunk ends follows from the name and the rough size of its last file, so a new or edited file changes
only the chunk in which it lies.
"""

import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Final

from deployments.formats.bundle import compute_chunk_digest
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, BundleEntry

# On average so many files of 1 KiB share a chunk. Larger ones are fewer, because an edit sends the whole chunk again.
FILES_PER_CHUNK: Final = 64
WEIGHT_MAX_KIB: Final = 8
# Entries wait until the chunk of the small files among them is complete.
WAITING_MAX: Final = 1_000
# Gets the name and the content of each chunk.
ChunkSink = Callable[[str, bytes], object]
# The content is empty unless the entry is a small file.
EntryWithContent = tuple[BundleEntry, bytes]


def pack_small_files(entries: Iterable[EntryWithContent], sink: ChunkSink) -> Iterator[BundleEntry]:
    """Yield the entries, which are in the order of their paths. The chunk of each has reached the sink by then."""
    waiting: list[EntryWithContent] = []
    size = 0
    for entry, content in entries:
        if size + len(content) > BUNDLE_CHUNK_BYTES:
            yield from _pack_shared_chunk(waiting, sink)
            waiting, size = [], 0
        if not content and not waiting:
            yield entry
            continue
        waiting.append((entry, content))
        size += len(content)
        if (content and is_boundary(entry.path, entry.size)) or len(waiting) > WAITING_MAX:
            yield from _pack_shared_chunk(waiting, sink)
            waiting, size = [], 0
    yield from _pack_shared_chunk(waiting, sink)


def is_boundary(path: bytes, size: int = 0) -> bool:
    """Say whether a shared chunk ends with this file. One that ends it without a size also does so with any."""
    # The checksum alone is linear, so a long series of numbered names could have no boundary at all.
    lot = (zlib.crc32(path) * 0x9E3779B1 >> 26) % FILES_PER_CHUNK
    return lot == 0 or lot < min(size / 1024, WEIGHT_MAX_KIB)


def _pack_shared_chunk(waiting: list[EntryWithContent], sink: ChunkSink) -> Iterator[BundleEntry]:
    """Yield the entries, whose small files now share a chunk."""
    data = b"".join(content for _, content in waiting)
    if not data:
        return
    digest, at = compute_chunk_digest(data), 0
    sink(digest, data)
    for entry, content in waiting:
        if content:
            yield replace(entry, within=(digest, at))
            at += len(content)
        else:
            yield entry
