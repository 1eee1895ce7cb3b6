"""Lets small files that lie beside each other share a chunk.

Where a shared chunk ends follows from the names of the files, so a new file changes only the chunk in which it lies.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Final

from deployments.spec.formats.bundle import compute_chunk_digest
from deployments.spec.formats.entries import BUNDLE_CHUNK_BYTES, BundleEntry

# On average so many small files share a chunk, unless it is full before.
FILES_PER_CHUNK: Final = 64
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
        if (content and zlib.crc32(entry.path) % FILES_PER_CHUNK == 0) or len(waiting) > WAITING_MAX:
            yield from _pack_shared_chunk(waiting, sink)
            waiting, size = [], 0
    yield from _pack_shared_chunk(waiting, sink)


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
