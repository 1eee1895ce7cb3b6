"""A bundle: one file or folder that travels. Its digest names all of its content.

The digest is the BLAKE3 hash of a small document, which lists the chunks of the list of entries:

    {"V1": {"type": "folder", "entries": 3, "bytes": 5, "list": ["a1b2.."]}}

All of this consists of chunks, like the files themselves. So one mechanism stores, checks and carries everything, and
no step needs the whole list in memory.
"""

import json
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from blake3 import blake3

from capabilities.rules.cache import LruCache
from capabilities.rules.refusal import Refusal
from deployments.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    SIZE_MAX,
    BundleEntry,
    InvalidBundleError,
    is_digest,
    require_within_bundle_limits,
    validate_entry_stream,
)
from deployments.formats.repository import Repository
from node.volumes.rules import JOB_CACHE_VOLUME

# A request names at most so many chunks. With their digests it stays far below 1 MiB.
CHUNKS_PER_REQUEST_MAX: Final = 4_000
# The longest line: a file of 4 TiB.
LINE_MAX: Final = 1 << 29
# A process keeps the parsed entries of so much of the latest lists: about 30,000 files, in 20 MiB.
CACHED_LIST_BYTES: Final = 8 << 20

# The folder of an owner's travelling files, among that owner's volumes.
FILES_VOLUME: Final = ".files"
# The same for the caches of the owner's builds.
CACHES_VOLUME: Final = ".build-caches"
# The same for the originals of the owner's datasets, and for the copies that a node has fetched for a site.
DATASETS_VOLUME, COPIES_VOLUME = ".datasets", ".dataset-copies"
# The site fills these volumes itself, and no ensemble can name one.
MANAGED_VOLUMES: Final = (FILES_VOLUME, CACHES_VOLUME, JOB_CACHE_VOLUME, DATASETS_VOLUME, COPIES_VOLUME)

ChunkLoader = Callable[[str], bytes]


@dataclass(frozen=True, slots=True)
class Bundle:
    """The first document of a bundle. `origin` is the repository from which the site has fetched it.

    A tar archive arrives without a selection. If it has `credentials`, which names some, only parts of it may travel.
    """

    type: str
    entries: int
    size: int
    list: tuple[str, ...]
    origin: Repository | None = None
    credentials: tuple[str, ...] = ()

    def document(self) -> bytes:
        """Return its bytes, whose hash is the digest of the bundle."""
        body = {"type": self.type, "entries": self.entries, "bytes": self.size, "list": self.list}
        if self.origin is not None:
            include = {} if self.origin.include is None else {"include": self.origin.include}
            body["git"] = {"address": self.origin.address, "dockerfile": self.origin.dockerfile, **include}
        if self.credentials:
            body["credentials"] = self.credentials
        return json.dumps({"V1": body}, separators=(",", ":")).encode()

    @property
    def digest(self) -> str:
        """The name of the bundle."""
        return compute_chunk_digest(self.document())

    @classmethod
    def parse(cls, data: bytes) -> Bundle:
        """Return the bundle of a document; raise InvalidBundleError if it is none."""
        try:
            body = json.loads(data)["V1"]
            bundle = cls(
                body["type"],
                body["entries"],
                body["bytes"],
                tuple(body["list"]),
                _parse_origin(body),
                tuple(map(str, body.get("credentials", ()))),
            )
            numbers = all(
                type(number) is int and 0 <= number <= SIZE_MAX for number in (bundle.entries, bundle.size)
            )
            if not numbers or bundle.type not in (FILE, FOLDER) or not all(map(is_digest, bundle.list)):
                raise ValueError("a field has an invalid value")
        except (ValueError, KeyError, TypeError, RecursionError) as error:
            raise InvalidBundleError(f"this is no bundle: {type(error).__name__}: {error}"[:200]) from None
        return bundle

    def read_entries(
        self, read: ChunkLoader, *, most: int, most_bytes: int, store: Hashable = None
    ) -> Iterator[BundleEntry]:
        """Yield the entries, whose chunks `read` returns; raise InvalidBundleError where they break a rule.

        A chunk of the list that this process has lately validated for the same `store` is not parsed again.
        """
        count = links = size = 0
        for section in _iter_sections(self.list, read, store):
            if count == 0 and (section.entries[0].type == FILE) != (self.type == FILE):
                raise InvalidBundleError(f"this is no {self.type}")
            count, links, size = count + len(section.entries), links + section.links, size + section.size
            if self.type == FILE and count > 1:
                raise InvalidBundleError("a single file has more than one entry")
            require_within_bundle_limits(count + links, size, most, most_bytes)
            yield from section.entries
        if count == 0:
            raise InvalidBundleError("there is no entry")
        if (count, size) != (self.entries, self.size):
            raise InvalidBundleError("the list of entries does not match the bundle")


class _Section(NamedTuple):
    """The valid entries that end in one chunk of a list, with the number of their `links` and their size."""

    entries: tuple[BundleEntry, ...]
    links: int
    size: int


# A chunk is valid behind an entry of a certain path and type. Stores share nothing, so that speed reveals nothing.
_SECTIONS: Final = LruCache[tuple[Hashable, tuple[bytes, str] | None, str], _Section](CACHED_LIST_BYTES)


def _iter_sections(chunks: Iterable[str], read: ChunkLoader, store: Hashable) -> Iterator[_Section]:
    begun, last = bytearray(), None
    for digest in chunks:
        data = read(digest)  # also for a cached section, so that the loss of its chunk is noticed
        lines, newline, rest = data.rpartition(b"\n")
        if newline:
            key, is_whole = (store, (last.path, last.type) if last else None, digest), not (begun or rest)
            if not (is_whole and (section := _SECTIONS.get(key))):
                section = _parse_section(bytes(begun) + lines, last)
                if is_whole:
                    _SECTIONS.put(key, section, weight=len(data))
            yield section
            begun, last = bytearray(), section.entries[-1]
        begun += rest
        if len(begun) > LINE_MAX:
            raise InvalidBundleError("an entry is too long")
    if begun:
        raise InvalidBundleError("the list of entries ends in the middle")


def _parse_section(lines: bytes, after: BundleEntry | None) -> _Section:
    parsed = map(BundleEntry.parse, lines.split(b"\n"))
    entries = tuple(validate_entry_stream(parsed, most=SIZE_MAX, most_bytes=SIZE_MAX, after=after))
    return _Section(entries, sum(len(entry.links) for entry in entries), sum(entry.size for entry in entries))


def _parse_origin(body: Any) -> Repository | None:
    """Return the repository of a document. The files are of use without it, so an unreadable one counts as none."""
    match body:
        case {"git": {"address": str(address), "dockerfile": str() | None as dockerfile}}:
            paths = body["git"].get("include")
            include = tuple(map(str, paths)) if isinstance(paths, list) else None
            with suppress(Refusal):
                return replace(Repository.parse(address), dockerfile=dockerfile, include=include)
    return None


def compute_chunk_digest(data: bytes) -> str:
    """Return the name of a chunk.

    Both ends of an upload hash every byte. SHA-256 is slower than the disk on processors without instructions for it.
    """
    return blake3(data).hexdigest()


def split_into_chunks(blocks: Iterable[bytes | bytearray]) -> Iterator[bytes]:
    """Yield the same bytes in pieces of the size of a chunk; only the last one may be smaller."""
    pending = bytearray()
    for block in blocks:
        rest = memoryview(block)
        while len(rest) >= (lacking := BUNDLE_CHUNK_BYTES - len(pending)):
            yield b"".join((pending, rest[:lacking]))
            pending, rest = bytearray(), rest[lacking:]
        pending += rest
        rest.release()  # its owner may resize the block
    if pending:
        yield bytes(pending)


def split_into_lines(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the lines of a text that comes in blocks; raise InvalidBundleError if its end is missing."""
    pending: list[bytes] = []
    for block in blocks:
        first, *more = block.split(b"\n")
        pending.append(first)
        for piece in more:
            yield b"".join(pending)
            pending = [piece]
        if sum(map(len, pending)) > LINE_MAX:
            raise InvalidBundleError("an entry is too long")
    if any(pending):
        raise InvalidBundleError("the list of entries ends in the middle")


def encode_length_prefix(chunk: bytes) -> bytes:
    """Return what comes before a chunk in a body: its length in four bytes, the highest first."""
    return len(chunk).to_bytes(4, "big")


def encode_chunk_frames(chunks: Iterable[bytes]) -> bytes:
    """Return chunks as one body."""
    return b"".join(piece for chunk in chunks for piece in (encode_length_prefix(chunk), chunk))


def decode_chunk_frames(body: bytes) -> list[bytes]:
    """Return the chunks of a body; raise InvalidBundleError if it ends in the middle."""
    chunks, at = [], 0
    while at < len(body):
        end = at + 4 + int.from_bytes(body[at : at + 4], "big")
        if end > len(body) or end < at + 4 or len(body) < at + 4:
            raise InvalidBundleError("the body ends in the middle of a chunk")
        chunks.append(body[at + 4 : end])
        at = end
    return chunks


def batch_chunk_digests(chunks: Iterable[tuple[str, int]]) -> Iterator[list[str]]:
    """Group chunks, given with their sizes, so that the content of each group fits into one message."""
    group: list[str] = []
    size = 0
    for digest, length in chunks:
        # Each chunk also costs a few bytes in the message.
        if group and (size + length + 64 > BUNDLE_CHUNK_BYTES or len(group) >= CHUNKS_PER_REQUEST_MAX):
            yield group
            group, size = [], 0
        group.append(digest)
        size += length + 64
    if group:
        yield group


def iter_chunk_sizes(entries: Iterable[BundleEntry]) -> Iterator[tuple[str, int]]:
    """Yield the chunks that hold the files of these entries, with their sizes."""
    shared, size = "", 0
    for entry in entries:
        if entry.within is None:
            for number, digest in enumerate(entry.chunks):
                yield digest, min(BUNDLE_CHUNK_BYTES, entry.size - number * BUNDLE_CHUNK_BYTES)
            continue
        digest, at = entry.within
        if shared and digest != shared:
            yield shared, size
        shared, size = digest, at + entry.size
    if shared:
        yield shared, size
