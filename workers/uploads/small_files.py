"""Puts shared chunks together from small files that other bundles have.

A small result lies beside other files in the next upload than in its version, so it shares another chunk there.
"""

import heapq
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from capabilities.rules.refusal import Refusal
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, BundleEntry

if TYPE_CHECKING:
    from workers.uploads.store import BundleStore

# An edited file is in no other bundle, so the search must end. Each task of a sweep has a bundle of its own.
SEARCHED_BUNDLES_MAX: Final = 256
SEARCHED_ENTRIES_MIN, SEARCHED_ENTRIES_FACTOR = 20_000, 4


def iter_rebuilt_chunks(
    store: BundleStore, digest: str, missing: Collection[str], sources: Iterable[BundleStore]
) -> Iterator[bytes]:
    """Yield guesses at the `missing` shared chunks of a bundle, from the last used bundles of the `sources`."""
    contents_by_chunk: dict[str, dict[int, str]] = defaultdict(dict)
    for entry in store.read_entries(digest):
        if entry.within and entry.within[0] in missing:
            contents_by_chunk[entry.within[0]][entry.within[1]] = entry.chunks[0]
    if not contents_by_chunk:
        return
    wanted = {content for contents in contents_by_chunk.values() for content in contents.values()}
    entries_max = max(SEARCHED_ENTRIES_MIN, SEARCHED_ENTRIES_FACTOR * store.read_bundle(digest).entries)
    files: dict[str, tuple[BundleStore, BundleEntry]] = {}
    for source, entry in _iter_recent_entries(sources, digest, entries_max):
        if entry.chunks and entry.chunks[0] in wanted:
            files.setdefault(entry.chunks[0], (source, entry))
            if len(files) == len(wanted):
                break
    for contents in contents_by_chunk.values():
        if all(content in files for content in contents.values()):
            members = (files[contents[offset]] for offset in sorted(contents))
            with suppress(Refusal):
                yield _join_files(members)


def _join_files(files: Iterable[tuple[BundleStore, BundleEntry]]) -> bytes:
    """Return their content; nothing if it is no chunk. A list may name one large file any number of times."""
    joined = bytearray()
    for source, entry in files:
        for piece in source.content(entry):
            joined += piece
            if len(joined) > BUNDLE_CHUNK_BYTES:
                return b""
    return bytes(joined)


def _iter_recent_entries(
    sources: Iterable[BundleStore], excluded: str, entries_max: int
) -> Iterator[tuple[BundleStore, BundleEntry]]:
    used_at = {
        (source, digest): source.read_use_time(digest)
        for source in sources
        for digest in source.list_bundle_digests()
        if digest != excluded
    }
    for source, digest in heapq.nlargest(SEARCHED_BUNDLES_MAX, used_at, key=used_at.__getitem__):
        with suppress(Refusal):  # it has just been deleted, or is damaged
            if (count := source.read_bundle(digest).entries) <= entries_max:
                entries_max -= count
                yield from ((source, entry) for entry in source.read_entries(digest))
