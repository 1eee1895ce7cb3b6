"""Passes tar archives of any size on, entry by entry, without holding them in memory.

A workload or another site has made them, and people unpack them with any program. So only what is harmless goes on.
"""

import io
import os
import re
import tarfile
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from deployments.formats.entries import (
    FILE,
    FOLDER,
    ID_MAX,
    LINK,
    MODE_MAX,
    NS,
    TIME,
    BundleEntry,
    format_mtime,
    parse_mtime_ns,
    quote_file_name,
)

BLOCK: Final = tarfile.BLOCKSIZE
END: Final = b"\0" * (2 * BLOCK)
BUFFER_BYTES: Final = 1 << 20
# Headers that describe the one after them: pax, and GNU's long names.
EXTENDED_HEADER_TYPES: Final = frozenset({b"x", b"X", b"L", b"K"})
DESCRIPTION_MAX_BYTES: Final = 1 << 16
FILES: Final = frozenset({tarfile.REGTYPE, tarfile.AREGTYPE})
WITHOUT_CONTENT: Final = frozenset({tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE})
TYPES: Final = {FILE: tarfile.REGTYPE, FOLDER: tarfile.DIRTYPE, LINK: tarfile.SYMTYPE}
# A header of ustar that is no hard link, with valid numbers. Nearly all entries have only such a one.
PLAIN: Final = re.compile(
    rb".{100}(?:[0-7]{7}\0){3}(?:[0-7]{11}\0){2}[0-7]{6}\0 [^1].{100}ustar\x0000.{64}(?:[0-7]{7}\0|\0{8}){2}.{167}",
    re.DOTALL,
)
NAME, MODE, CHECKSUM, KIND, PREFIX = (
    slice(*ends) for ends in ((0, 100), (100, 108), (148, 156), (156, 157), (345, 500))
)
UID, GID, MTIME = slice(108, 116), slice(116, 124), slice(136, 148)
_FILE_HEADER_END: Final = tarfile.TarInfo().tobuf(tarfile.PAX_FORMAT)[CHECKSUM.start :]
# Returns the new name of an entry; an empty one leaves it out. The name of a folder ends with a slash.
Rename = Callable[[bytes], bytes]


class InvalidArchiveError(ValueError):
    """An archive ends early, or is none."""


class ChunkReader(io.RawIOBase):
    """Chunks of bytes as a file that can be read once."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._buffer = memoryview(b"")

    def readable(self) -> bool:
        """Say that it can be read."""
        return True

    def readinto(self, target: bytearray | memoryview) -> int:  # type: ignore[override]
        """Fill `target` with the next bytes; return their number, 0 at the end."""
        while not self._buffer:
            chunk = next(self._chunks, None)
            if chunk is None:
                return 0
            self._buffer = memoryview(chunk)
        count = min(len(target), len(self._buffer))
        target[:count] = self._buffer[:count]
        self._buffer = self._buffer[count:]
        return count

    def close(self) -> None:
        """Let go of the source at once: an engine keeps a container locked while its archive is open."""
        if isinstance(self._chunks, Generator):
            self._chunks.close()
        super().close()


def open_chunk_stream(chunks: Iterable[bytes]) -> io.BufferedReader:
    """Return an archive that comes in chunks as a file."""
    return io.BufferedReader(ChunkReader(chunks), BUFFER_BYTES)


def open_archive_file(path: str | os.PathLike[str]) -> io.BufferedReader:
    """Open an archive on the disk."""
    return io.BufferedReader(io.FileIO(path), BUFFER_BYTES)


def coalesce_chunks(chunks: Iterable[bytes], size: int = BUFFER_BYTES) -> Iterator[bytes]:
    """Join small chunks, because each one that is passed on has a price."""
    pending: list[bytes] = []
    count = 0
    for chunk in chunks:
        pending.append(chunk)
        count += len(chunk)
        if count >= size:
            yield b"".join(pending) if len(pending) > 1 else chunk
            pending, count = [], 0
    if pending:
        yield b"".join(pending)


def set_entry_mtime(entry: tarfile.TarInfo, time: str) -> None:
    """Give an entry of a pax archive a time that matches `TIME`, with the fraction that make looks at."""
    entry.mtime = int(time.partition(".")[0])
    if "." in time:
        entry.pax_headers = {"mtime": time}


def build_entry_header(entry: BundleEntry, name: bytes, owner: tuple[int, int], default_time: str) -> bytes:
    """Return the header that a bundle's entry has in an archive."""
    if header := _build_plain_header(entry, name, owner, entry.modified or default_time):
        return header
    info = tarfile.TarInfo(name.decode("utf-8", "surrogateescape"))
    info.type, info.size, info.mode = (
        TYPES[entry.type],
        entry.size,
        0o777 if entry.type == LINK else entry.mode,
    )
    info.linkname = entry.to.decode("utf-8", "surrogateescape")
    info.uid, info.gid = owner
    set_entry_mtime(info, entry.modified or default_time)
    return info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def _build_plain_header(entry: BundleEntry, name: bytes, owner: tuple[int, int], time: str) -> bytes:
    """Return the same bytes as the slow `tarfile` for a file that needs no pax header; empty for any other entry."""
    if entry.type != FILE or len(name) > NAME.stop or not name.isascii() or "." in time:
        return b""
    numbers = b"%07o\0%07o\0%07o\0%011o\0%011o\0" % (entry.mode, *owner, entry.size, int(time))
    if len(numbers) != CHECKSUM.start - NAME.stop:
        return b""
    block = bytearray(name.ljust(NAME.stop, b"\0") + numbers + _FILE_HEADER_END)
    block[CHECKSUM] = b"%06o\0 " % _compute_checksum(block)
    return bytes(block)


def round_up_to_blocks(size: int) -> int:
    """Return the size that a file has in an archive, in whole blocks."""
    return -(-size // BLOCK) * BLOCK


@dataclass(frozen=True, slots=True)
class TarEntry:
    """An entry of an archive. `head` has its headers, `to` the first name of a hard link."""

    head: bytes
    name: bytes
    kind: bytes
    size: int
    to: bytes = b""

    def to_bundle_entry(self, path: bytes, kind: str) -> BundleEntry:
        """Return it as an entry of this path and type, still without chunks."""
        if kind != LINK and PLAIN.fullmatch(self.head):
            mode, uid, gid, seconds = (
                int(self.head[field].rstrip(b"\0"), 8) for field in (MODE, UID, GID, MTIME)
            )
            modified_ns, to = seconds * NS, b""
        else:
            info = _parse_tar_info(self.head)
            mode, uid, gid, to = info.mode, info.uid, info.gid, os.fsencode(info.linkname)
            # The number that `tarfile` makes of a fraction is rounded.
            exact_time = TIME.fullmatch(info.pax_headers.get("mtime", "") or str(info.mtime))
            modified_ns = parse_mtime_ns(exact_time[0]) if exact_time else 0
        return BundleEntry(
            path,
            kind,
            0 if kind == LINK else mode & MODE_MAX,
            self.size,
            to=to if kind == LINK else b"",
            modified=format_mtime(modified_ns),
            owner=(uid, gid) if 0 <= uid <= ID_MAX and 0 <= gid <= ID_MAX else None,
        )


class ArchiveFilter:
    """Passes on files, folders and links below the top of an archive, without setuid and setgid bits.

    `leave_out` hears what stays behind, and why.
    """

    def __init__(
        self,
        rename: Rename = lambda name: name,
        *,
        leave_out: Callable[[str], None] = lambda text: None,
        is_wanted: Callable[[TarEntry], bool] = lambda item: True,
    ) -> None:
        self._rename, self._leave_out, self._is_wanted = rename, leave_out, is_wanted
        # The files and links that went on, by their old names.
        self._passed: set[int] = set()
        self._links: set[bytes] = set()

    def filter_entries(self, archive: io.BufferedReader) -> Iterator[bytes]:
        """Yield the entries with their new names, but not the end of the archive. Raise InvalidArchiveError."""
        for item, content in iter_archive_entries(archive):
            new = self._rename(item.name) if self._is_wanted(item) else b""
            if not (header := new and self._rewrite_header(item, new)):
                continue
            self._passed.add(hash(item.name))
            if item.kind == tarfile.SYMTYPE or (
                item.to and _normalize_name(self._rename(item.to)) in self._links
            ):
                self._links.add(_normalize_name(new))
            yield header
            yield from content
            if padding := -item.size % BLOCK:
                yield bytes(padding)

    def _rewrite_header(self, item: TarEntry, new: bytes) -> bytes:
        """Return the new header, empty if the entry stays behind."""
        if reason := self._describe_unsafe_entry(item, new):
            self._leave_out(f"{quote_file_name(new)} {reason}")
            return b""
        if item.kind != tarfile.LNKTYPE:
            return _rename_plain_header(item.head, new) or _rebuild_header(item.head, new)
        if hash(item.to) in self._passed:
            return _rebuild_header(item.head, new, to=self._rename(item.to))
        self._leave_out(
            f"{quote_file_name(new)} is another name of {quote_file_name(item.to)}, which is missing"
        )
        return b""

    def _describe_unsafe_entry(self, item: TarEntry, new: bytes) -> str:
        """Say why an entry must not go on; empty if it may."""
        if item.kind not in FILES and item.kind not in WITHOUT_CONTENT:
            return "is no file, folder or link"
        steps = _normalize_name(new).split(b"/")
        if b"" in steps or b".." in steps or (b"." in steps and len(steps) > 1) or b"\0" in new:
            return "is no path inside the archive"
        if steps == [b"."] and item.kind != tarfile.DIRTYPE:
            return "is no folder"
        if self._links and any(b"/".join(steps[: n + 1]) in self._links for n in range(len(steps))):
            return "lies behind a link"
        return ""


def make_root_renamer(top: bytes) -> Rename:
    """Return what gives the one file or folder of an archive the name `top`."""
    return lambda name: top + b"".join(name.partition(b"/")[1:])


def sanitize_archive(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the harmless entries of an archive that comes in chunks, and read it to its end.

    Raise InvalidArchiveError.
    """
    yield from filter_archive(chunks, ArchiveFilter())
    yield END


def filter_archive(chunks: Iterable[bytes], entries: ArchiveFilter) -> Iterator[bytes]:
    """Yield the entries that pass, without the end. The archive is read to its end, or its sender counts as failed."""
    with open_chunk_stream(chunks) as archive:
        yield from coalesce_chunks(entries.filter_entries(archive))
        while archive.read(BUFFER_BYTES):
            continue


def select_archive_entries(
    archive: io.BufferedReader, is_wanted: Callable[[TarEntry], bool]
) -> Iterator[bytes]:
    """Yield an archive of the wanted entries as they are, also harmful ones: only for a container.

    Raise InvalidArchiveError.
    """
    while (item := _read_entry(archive)) is not None:
        if wanted := is_wanted(item):
            yield item.head
        for data in _iter_content(archive, round_up_to_blocks(item.size)):
            if wanted:
                yield data
    yield END


def iter_archive_entries(archive: io.BufferedReader) -> Iterator[tuple[TarEntry, Iterator[bytes]]]:
    """Yield all entries as they are, each with its content, which need not be read. Raise InvalidArchiveError."""
    while (item := _read_entry(archive)) is not None:
        content = _iter_content(archive, item.size)
        yield item, content
        for _ in content:
            continue
        _read_exactly(archive, -item.size % BLOCK)


def _normalize_name(name: bytes) -> bytes:
    return name.removesuffix(b"/").removeprefix(b"./")


def _read_entry(archive: io.BufferedReader) -> TarEntry | None:
    """Read the headers of the next entry; None at the end."""
    head = block = _read_exactly(archive, BLOCK)
    if not any(block):
        return None
    try:
        while block[KIND] in EXTENDED_HEADER_TYPES:
            if not 0 <= _parse_size(block) <= DESCRIPTION_MAX_BYTES - len(head):
                raise InvalidArchiveError("a header of the archive is too large")
            head += _read_exactly(archive, round_up_to_blocks(_parse_size(block)))
            head += (block := _read_exactly(archive, BLOCK))
        item = _parse_plain_header(block) if PLAIN.fullmatch(head) else _parse_extended_header(head)
    except (tarfile.TarError, ValueError, IndexError) as error:
        raise InvalidArchiveError(f"the archive has an invalid header: {error}"[:200]) from None
    # Programs disagree on whether content follows, so it could hide further entries.
    if item.size < 0 or item.size and (item.kind in WITHOUT_CONTENT or item.name.endswith(b"/")):
        raise InvalidArchiveError(f"{quote_file_name(item.name)} has the size {item.size}")
    return item


def _parse_plain_header(block: bytes) -> TarEntry:
    if int(block[CHECKSUM].strip(b"\0 "), 8) != _compute_checksum(block):
        raise ValueError("its checksum is wrong")
    name, prefix = (block[field].partition(b"\0")[0] for field in (NAME, PREFIX))
    return TarEntry(block, prefix + b"/" + name if prefix else name, block[KIND], _parse_size(block))


def _parse_extended_header(head: bytes) -> TarEntry:
    entry = _parse_tar_info(head)
    if entry.sparse is not None:
        raise ValueError("the file has holes")
    to = os.fsencode(entry.linkname) if entry.islnk() else b""
    return TarEntry(head, os.fsencode(entry.name + "/" * entry.isdir()), entry.type, entry.size, to)


def _parse_tar_info(head: bytes) -> tarfile.TarInfo:
    with tarfile.open(fileobj=io.BytesIO(head), mode="r:", encoding="utf-8", errors="surrogateescape") as tar:
        entry = tar.next()
    if entry is None:
        raise ValueError("it is empty")
    return entry


def _iter_content(archive: io.BufferedReader, size: int) -> Iterator[bytes]:
    while size:
        data = _read_exactly(archive, min(size, BUFFER_BYTES))
        size -= len(data)
        yield data


def _read_exactly(archive: io.BufferedReader, size: int) -> bytes:
    data = archive.read(size)
    if len(data) < size:
        raise InvalidArchiveError("the archive ends early")
    return data


def _compute_checksum(block: bytes | bytearray) -> int:
    # The low half of Adler-32 is one more than the sum of up to 256 bytes, and takes a tenth of the time of `sum`.
    total = (zlib.adler32(block[:256]) & 0xFFFF) + (zlib.adler32(block[256:]) & 0xFFFF) - 2
    return total - sum(block[CHECKSUM]) + 8 * ord(" ")


def _parse_size(block: bytes) -> int:
    if block[124] & 0x80:  # too large for octal digits
        return int.from_bytes(block[125:136], "big")
    return int(block[124:136].strip(b"\0 ") or b"0", 8)


def _rename_plain_header(head: bytes, name: bytes) -> bytes:
    """Return a plain header with another name; empty if it has no room for that. Nearly all headers have."""
    if not PLAIN.fullmatch(head):
        return b""
    prefix = b""
    if len(name) > NAME.stop:
        # The part before one of the slashes has a field of its own.
        at = name.find(b"/", len(name) - NAME.stop - 1)
        if at < 1 or at > PREFIX.stop - PREFIX.start or at == len(name) - 1:
            return b""
        prefix, name = name[:at], name[at + 1 :]
    block = bytearray(head)
    block[NAME], block[PREFIX] = name.ljust(NAME.stop, b"\0"), prefix.ljust(PREFIX.stop - PREFIX.start, b"\0")
    block[MODE] = b"%07o\0" % (int(head[MODE].strip(b"\0 "), 8) & MODE_MAX)
    block[CHECKSUM] = b"%06o\0 " % _compute_checksum(block)
    return bytes(block)


def _rebuild_header(head: bytes, name: bytes, *, to: bytes = b"") -> bytes:
    """Return any header with another name. A hard link gets the target `to`."""
    try:
        entry = _parse_tar_info(head)
        # Other records could give a program rights, or would go before the new name.
        entry.pax_headers = {key: text for key, text in entry.pax_headers.items() if key == "mtime"}
        entry.name, entry.mode = os.fsdecode(name), entry.mode & MODE_MAX
        if entry.islnk():
            entry.linkname = os.fsdecode(to)
        return entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
    except (tarfile.TarError, ValueError, OverflowError) as error:
        raise InvalidArchiveError(f"{quote_file_name(name)} has an invalid header: {error}"[:400]) from None
