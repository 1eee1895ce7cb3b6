"""Builds the files of a manifest in a staging area. Only the chunks that this machine lacks are requested.

1. Make each folder and file. An unchanged local file is linked, and one of an interrupted download is continued.
2. Fill the gaps from local files: those at the same paths, and then other results of earlier downloads.
3. Request the remaining chunks, each once.
4. Set modes and times. The links come last, so that nothing is written through one.
"""

from __future__ import annotations

import os
import sqlite3
import stat
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.spec.formats.bundle import compute_chunk_digest
from deployments.spec.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    LINK,
    ROOT,
    BundleEntry,
    InvalidBundleError,
    parse_mtime_ns,
    quote_file_name,
)
from deployments.spec.formats.results_manifest import CHUNKS_PER_DOWNLOAD_MAX
from dmsweb.client.files.results.manifest import RemoteManifest
from dmsweb.client.files.results.staging import StagingArea
from dmsweb.client.reporting import ByteCounter
from dmsweb.client.retry import is_transient
from workers.storage.browse.tree import format_file_name
from workers.storage.browse.unpacker import require_spare_disk

# A disk is about so many times faster than a line. Beyond that, a search among other files costs more than it saves.
SEARCH_FACTOR: Final = 50
SEARCH_MIN_BYTES: Final = 256 << 20
# A gap is a part of a staged file with the content `digest`. On the site, that begins at `start` of `chunk`.
_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE gaps (path BLOB, position INTEGER, size INTEGER, digest TEXT, chunk TEXT, start INTEGER);
    CREATE INDEX gaps_by_digest ON gaps (digest);
    CREATE INDEX gaps_by_chunk ON gaps (chunk);
    CREATE INDEX gaps_by_size ON gaps (size);
    CREATE TABLE written (path BLOB PRIMARY KEY) WITHOUT ROWID;
"""
# Repeats a request while the site is away.
Retry = Callable[[Callable[[], None]], None]


@dataclass(slots=True)
class StagedResults:
    """The totals of a staged manifest. `missing` has sentences, and `uploaded` is that of `Origin`."""

    files: int = 0
    size: int = 0
    missing: list[str] = field(default_factory=list)
    uploaded: set[str] = field(default_factory=set)


class ResultsAssembler:
    """Stages one manifest, whose files are meant for `place`. Methods raise Refusal, FileOperationError and OSError."""

    def __init__(self, manifest: RemoteManifest, area: StagingArea, place: Path) -> None:
        self._manifest, self._area, self._place = manifest, area, place
        self._staged = StagedResults()
        self._missing_bytes = 0
        self._plan = sqlite3.connect("")  # a temporary file

    def assemble(self, earlier_results: Iterable[Path], retry: Retry) -> StagedResults:
        with closing(self._plan):
            try:
                self._plan.executescript(_SCHEMA)
                self._create_entries()
                name = format_file_name(self._place.name)
                require_spare_disk(os.statvfs(self._area.base), self._missing_bytes, name)
                self._fill_from_local_files(earlier_results)
                self._fill_from_site(retry)
                self._finish_entries()
            except sqlite3.Error as error:  # such as a full disk
                raise OSError(f"the list of missing chunks cannot be written: {error}") from None
        return self._staged

    def _create_entries(self) -> None:
        for entry, is_uploaded in self._manifest.iter_entries():
            path, is_linked = _decode_path(entry.path), False
            try:
                if entry.type == FOLDER:
                    (self._area.root / path).mkdir(
                        entry.mode | stat.S_IRWXU if entry.mode else 0o755, exist_ok=True
                    )
                elif entry.type == FILE:
                    is_linked = self._link_unchanged_file(entry, path)
                    if not is_linked:
                        self._create_file(entry, path)
                    self._staged.files += 1
                    self._staged.size += entry.size
            except FileExistsError:
                self._report_name_clash(entry)
            if is_uploaded and not is_linked:
                self._staged.uploaded.add(path)

    def _report_name_clash(self, entry: BundleEntry) -> None:
        self._staged.missing.append(
            f"{quote_file_name(entry.path)}: this disk takes another name for the same one"
        )

    def _link_unchanged_file(self, entry: BundleEntry, path: str) -> bool:
        local = self._place / path
        with suppress(OSError):  # it is missing, or the file system has no hard links
            status = local.lstat()
            if (
                stat.S_ISREG(status.st_mode)
                and (status.st_size, status.st_mtime_ns)
                == (entry.size, parse_mtime_ns(entry.modified or "0"))
                and all(own == wanted for own, wanted in zip_longest(_iter_digests(local), entry.chunks))
            ):
                os.link(local, self._area.root / path)
                return True
        return False

    def _create_file(self, entry: BundleEntry, path: str) -> None:
        staged = self._area.root / path
        staged.touch(0o600, exist_ok=False)
        present = _iter_digests(staged) if self._adopt_leftover(path, entry.size) else iter(())
        self._plan.execute("INSERT INTO written VALUES (?)", (entry.path,))
        for number, digest in enumerate(entry.chunks):
            if next(present, None) != digest:
                position = number * BUNDLE_CHUNK_BYTES
                size, (chunk, start) = (
                    min(BUNDLE_CHUNK_BYTES, entry.size - position),
                    entry.within or (digest, 0),
                )
                gap = (entry.path, position, size, digest, chunk, start)
                self._plan.execute("INSERT INTO gaps VALUES (?, ?, ?, ?, ?, ?)", gap)
                self._missing_bytes += size

    def _adopt_leftover(self, path: str, size: int) -> bool:
        for folder in self._area.leftovers:
            file = folder / self._area.root.name / path
            # One with a further name is a file of the person, and so may be one behind a link.
            if file.is_file() and file.lstat().st_nlink == 1 and file.resolve() == file:
                file.chmod(0o600)
                os.truncate(file, min(size, file.stat().st_size))
                file.replace(self._area.root / path)
                return True
        return False

    def _fill_from_local_files(self, earlier_results: Iterable[Path]) -> None:
        for (path,) in self._plan.execute("SELECT path FROM written"):
            self._fill_from_file(self._place / _decode_path(path))
        budget = max(SEARCH_MIN_BYTES, SEARCH_FACTOR * self._missing_bytes)
        for file in earlier_results:
            if not self._missing_bytes or budget <= 0:
                return
            path = os.fsencode(file.relative_to(self._place))
            if not self._plan.execute("SELECT 1 FROM written WHERE path = ?", (path,)).fetchone():
                budget -= self._fill_from_file(file)

    def _fill_from_file(self, file: Path) -> int:
        """Copy those chunks of a local file that fill a gap, and return the number of bytes read."""
        try:
            status = file.lstat()
        except OSError:
            return 0
        sizes = (min(status.st_size, BUNDLE_CHUNK_BYTES), status.st_size % BUNDLE_CHUNK_BYTES)
        may_fit = self._plan.execute("SELECT 1 FROM gaps WHERE size IN (?, ?)", sizes).fetchone()
        if not (may_fit and stat.S_ISREG(status.st_mode) and os.access(file, os.R_OK)):
            return 0
        for data in _iter_blocks(file):
            self._fill_gaps(compute_chunk_digest(data), data)
        return status.st_size

    def _fill_from_site(self, retry: Retry) -> None:
        session, label = self._manifest.session, f"fetching {format_file_name(self._place.name)}"
        with session.output.track_transfer(label, self._missing_bytes) as progress:
            while self._missing_bytes:
                retry(partial(self._fetch_next_chunks, progress))

    def _fetch_next_chunks(self, progress: ByteCounter) -> None:
        query = "SELECT DISTINCT chunk FROM gaps NOT INDEXED LIMIT ?"  # in the order of the files
        digests = [chunk for (chunk,) in self._plan.execute(query, (CHUNKS_PER_DOWNLOAD_MAX,))]
        missing_at_first = self._missing_bytes
        try:
            for chunk, data in self._manifest.fetch_chunks(digests) if digests else ():
                before = self._missing_bytes
                self._store_chunk(chunk, data)
                progress.add(before - self._missing_bytes)
        except Refusal as refusal:
            # A line that often breaks gets new patience as long as something arrives.
            if self._missing_bytes == missing_at_first or not is_transient(refusal):
                raise

    def _store_chunk(self, chunk: str, data: bytes) -> None:
        query = "SELECT DISTINCT digest, start, size FROM gaps WHERE chunk = ?"
        for digest, start, size in self._plan.execute(query, (chunk,)).fetchall():
            piece = data[start : start + size]
            is_whole_chunk = digest == chunk and len(piece) == len(data)
            if len(piece) != size or not (is_whole_chunk or compute_chunk_digest(piece) == digest):
                raise InvalidBundleError(f"the chunk {chunk[:16]} does not match the manifest of the results")
            self._fill_gaps(digest, piece)

    def _fill_gaps(self, digest: str, data: bytes) -> None:
        # Without the plus sign, SQLite might search by the size, which nearly all chunks share.
        condition, values = "FROM gaps WHERE digest = ? AND +size = ?", (digest, len(data))
        for path, position in self._plan.execute(f"SELECT path, position {condition}", values):
            with (self._area.root / _decode_path(path)).open("r+b") as file:
                file.seek(position)
                file.write(data)
            self._missing_bytes -= len(data)
        self._plan.execute(f"DELETE {condition}", values)

    def _finish_entries(self) -> None:
        for entry, _ in self._manifest.iter_entries():
            if self._plan.execute("SELECT 1 FROM written WHERE path = ?", (entry.path,)).fetchone():
                staged = self._area.root / _decode_path(entry.path)
                staged.chmod(entry.mode | stat.S_IRUSR)
                _set_mtime(staged, entry)
            elif entry.type == LINK:
                staged = self._area.root / _decode_path(entry.path)
                try:
                    staged.symlink_to(os.fsdecode(entry.to))
                except FileExistsError:
                    self._report_name_clash(entry)
                else:
                    _set_mtime(staged, entry)
                    self._staged.files += 1


def _decode_path(path: bytes) -> str:
    return "" if path == ROOT else os.fsdecode(path)


def _set_mtime(path: Path, entry: BundleEntry) -> None:
    if entry.modified:
        os.utime(path, ns=(parse_mtime_ns(entry.modified),) * 2, follow_symlinks=False)


def _iter_blocks(file: Path) -> Iterator[bytes]:
    with file.open("rb") as content:
        yield from iter(partial(content.read, BUNDLE_CHUNK_BYTES), b"")


def _iter_digests(file: Path) -> Iterator[str]:
    return map(compute_chunk_digest, _iter_blocks(file))
