"""Reads a file or folder of this machine as a bundle, in one pass and without holding it in memory."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.spec.formats.bundle import Bundle, compute_chunk_digest
from deployments.spec.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    ID_MAX,
    LINK,
    ROOT,
    SMALL_BYTES,
    BundleEntry,
    describe_link_escape,
    format_mtime,
    is_target,
    quote_file_name,
    validate_entry_stream,
)
from deployments.spec.formats.ignore import IgnoreRules, PathFilter
from deployments.spec.formats.shared_chunks import ChunkSink, EntryWithContent, pack_small_files


@dataclass(frozen=True, slots=True)
class ScannedBundle:
    """A file or folder that was read. `left_out` names what cannot travel, each with the reason."""

    path: Path
    bundle: Bundle
    left_out: list[str]

    @property
    def digest(self) -> str:
        """The name of the bundle."""
        return self.bundle.digest


def scan_into_bundle(
    path: Path,
    sink: ChunkSink = lambda digest, data: None,
    *,
    ignored: PathFilter | None = None,
    max_bytes: int = NUMBERS.files_max_bytes,
    dated: bool = False,
    owned: bool = False,
    for_image: bool = False,
) -> ScannedBundle:
    """Read a file or folder, and give all its chunks to `sink`. Raise Refusal if it cannot be read, or is too large.

    With `dated`, the files keep their times, which then count for the digest. With `owned`, so do their owners.
    Links that lead out of the folder travel only `for_image`.
    """
    reader = TreeScanner(path, sink, ignored or IgnoreRules(), dated=dated, owned=owned, for_image=for_image)
    listing, names = bytearray(), list[str]()

    def write(size: int) -> None:
        data = bytes(listing[:size])
        del listing[:size]
        names.append(compute_chunk_digest(data))
        sink(names[-1], data)

    count = size = 0
    try:
        for entry in validate_entry_stream(
            reader.iter_entries(), most=NUMBERS.files_max_count, most_bytes=max_bytes
        ):
            listing += entry.to_json_line()
            count, size = count + 1, size + entry.size
            while len(listing) >= BUNDLE_CHUNK_BYTES:
                write(BUNDLE_CHUNK_BYTES)
    except OSError as error:
        failed_path = quote_file_name(os.fsencode(error.filename)) if error.filename else path
        raise Refusal("unreadable_file", f"{failed_path}: {error.strerror}") from None
    if listing:
        write(BUNDLE_CHUNK_BYTES)
    bundle = Bundle(FOLDER if path.is_dir() else FILE, count, size, tuple(names))
    sink(bundle.digest, bundle.document())
    return ScannedBundle(path, bundle, reader.left_out)


class TreeScanner:
    """Reads the entries of one file or folder."""

    def __init__(
        self,
        top: Path,
        sink: ChunkSink,
        ignored: PathFilter,
        *,
        dated: bool = False,
        owned: bool = False,
        for_image: bool = False,
    ) -> None:
        self._dated, self._owned, self._for_image = dated, owned, for_image
        self.left_out: list[str] = []
        self._top = os.fsencode(top)
        self._sink = sink
        self._ignored = ignored

    def iter_entries(self) -> Iterator[BundleEntry]:
        """Yield the entries in the order of their paths. The chunks of each have reached the sink by then."""
        return pack_small_files(self._walk(), self._sink)

    def _walk(self) -> Iterator[EntryWithContent]:
        """Yield all entries, the small files among them with their content."""
        status = os.stat(self._top)  # noqa: PTH116 - names are bytes
        if stat.S_ISREG(status.st_mode):
            yield self._read_file(self._top, os.path.basename(self._top))  # noqa: PTH119
            return
        yield (
            replace(self._build_entry(ROOT, FOLDER, status), links=self._list_outward_links(self._top, b"")),
            b"",
        )
        yield from self._walk_folder(self._top, b"")

    def _list_outward_links(self, folder: bytes, path: bytes) -> tuple[tuple[bytes, bytes], ...]:
        """Return the links of a folder that lead out, if they travel."""
        if not self._for_image:
            return ()
        with os.scandir(folder) as children:
            links = sorted((place.name, os.readlink(place.path)) for place in children if place.is_symlink())  # noqa: PTH115
        return tuple(
            (name, to)
            for name, to in links
            if is_target(to)
            and describe_link_escape(to, path.count(b"/"))
            and not self._ignored.matches(path + name)
        )

    def _walk_folder(self, folder: bytes, path: bytes) -> Iterator[EntryWithContent]:
        with os.scandir(folder) as children:
            places = sorted(children, key=lambda place: place.name)
        for place in places:
            inside = path + place.name
            is_ignored = self._ignored.matches(inside)
            if place.is_dir(follow_symlinks=False):
                if is_ignored and self._ignored.matches_all(inside):
                    continue
                below = self._walk_folder(place.path, inside + b"/")
                first = next(below, None)
                links = self._list_outward_links(place.path, inside + b"/")
                if is_ignored and first is None and not links:
                    continue
                yield (
                    replace(
                        self._build_entry(inside, FOLDER, place.stat(follow_symlinks=False)), links=links
                    ),
                    b"",
                )
                if first is not None:
                    yield first
                yield from below
            elif is_ignored:
                continue
            elif place.is_symlink():
                to = os.readlink(place.path)  # noqa: PTH115 - a Path would lose "./"
                if reason := describe_link_escape(to, inside.count(b"/")):
                    if not (self._for_image and is_target(to)):
                        self.left_out.append(f"{quote_file_name(inside)} {reason}")
                else:
                    yield (
                        BundleEntry(
                            inside,
                            LINK,
                            to=to,
                            modified=self._format_mtime(place.stat(follow_symlinks=False)),
                        ),
                        b"",
                    )
            elif place.is_file(follow_symlinks=False):
                yield self._read_file(place.path, inside)
            else:
                self.left_out.append(f"{quote_file_name(inside)} is no file, folder or link")

    def _read_file(self, place: bytes, path: bytes) -> EntryWithContent:
        with open(place, "rb", buffering=0) as file:  # noqa: PTH123 - names are bytes
            status = os.fstat(file.fileno())
            data = file.read(SMALL_BYTES + 1) or b""
            if len(data) <= SMALL_BYTES:
                return self._build_entry(
                    path, FILE, status, len(data), (compute_chunk_digest(data),) if data else ()
                ), data
            chunks, size = list[str](), 0
            while data:
                while len(data) < BUNDLE_CHUNK_BYTES and (more := file.read(BUNDLE_CHUNK_BYTES - len(data))):
                    data += more
                chunks.append(compute_chunk_digest(data))
                self._sink(chunks[-1], data)
                size += len(data)
                data = file.read(BUNDLE_CHUNK_BYTES) or b""
        return self._build_entry(path, FILE, status, size, tuple(chunks)), b""

    def _build_entry(
        self, path: bytes, kind: str, status: os.stat_result, size: int = 0, chunks: tuple[str, ...] = ()
    ) -> BundleEntry:
        ids = (status.st_uid, status.st_gid)
        owner = ids if self._owned and max(ids) <= ID_MAX else None
        return BundleEntry(
            path, kind, status.st_mode & 0o777, size, chunks, modified=self._format_mtime(status), owner=owner
        )

    def _format_mtime(self, status: os.stat_result) -> str:
        return format_mtime(status.st_mtime_ns) if self._dated else ""
