"""Stores a tar archive that somebody uploads, plain or gzipped, as a bundle while it arrives."""

import gzip
import io
import posixpath
import tarfile
import zlib
from collections.abc import Iterable
from functools import partial
from itertools import chain, islice
from typing import IO, Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Refusal
from deployments.formats.archives import BUFFER_BYTES, open_chunk_stream
from deployments.formats.bundle import Bundle
from deployments.formats.entries import ROOT, BundleEntry, InvalidBundleError
from deployments.uploads.committed_folder import list_archive_credentials
from workers.uploads.store import BundleStore
from workers.volumes.bundle_builder import BundleBuilder, normalize_entry_path

GZIP_MAGIC: Final = b"\x1f\x8b"
# macOS's tar puts the extended attributes of `NAME` into an entry `._NAME` that begins with these bytes.
APPLE_DOUBLE_MAGIC: Final = b"\x00\x05\x16\x07"
# Headers and names stay in memory, and a small gzip stream can have any amount of them.
HEADERS_MAX_BYTES: Final = 8 << 20
NAMES_MAX_BYTES: Final = 64 << 20
LEFT_OUT_MAX: Final = 100
FORMAT_HINT: Final = "send a whole tar archive, plain or gzipped, such as that of `tar -czf - .`"


class TarUpload(BundleBuilder):
    """Builds the bundle of one archive, under the limits of uploads."""

    def __init__(self, store: BundleStore) -> None:
        super().__init__(store, self._require_space)
        self._entry_count = self._name_bytes = self._bytes_since_progress = 0

    def store_archive(self, body: Iterable[bytes]) -> Bundle:
        """Read the body to its end and return the bundle. Raise Refusal if it is broken or too large."""
        try:
            with _open_decompressed(map(self._count_input, body)) as archive:
                blocks = map(self._count_input, iter(partial(archive.read, BUFFER_BYTES), b""))
                self.add(blocks)
                for _ in blocks:  # the checksum of gzip comes after the end of the tar archive
                    continue
        except InvalidBundleError as error:
            error.hint = FORMAT_HINT
            raise
        # For malformed extended headers, `tarfile` raises built-in errors.
        except (
            gzip.BadGzipFile,
            zlib.error,
            EOFError,
            ValueError,
            IndexError,
            OverflowError,
            RecursionError,
        ) as error:
            raise Refusal("unfit_files", f"the archive is damaged: {error}"[:200], hint=FORMAT_HINT) from None
        return self.finish()

    def _list_credentials(self, entries: list[BundleEntry]) -> tuple[str, ...]:
        return list_archive_credentials(self._store, entries)

    def _count_input(self, block: bytes) -> bytes:
        self._bytes_since_progress += len(block)
        if self._bytes_since_progress > HEADERS_MAX_BYTES:
            raise InvalidBundleError("the archive has too much data that belongs to no file")
        return block

    def _require_space(self, size: int) -> None:
        self._bytes_since_progress = 0
        if size > NUMBERS.files_max_bytes:
            raise _build_limit_refusal(f"the files have more than {NUMBERS.files_max_bytes} bytes together")
        require_free_disk()

    def _add_entry(self, info: tarfile.TarInfo, content: IO[bytes] | None) -> None:
        self._bytes_since_progress = 0
        self._entry_count += 1
        # Entries that are not stored count, too. On macOS that may be every second one.
        if self._entry_count > 2 * NUMBERS.files_max_count:
            raise _build_limit_refusal(f"there are more than {NUMBERS.files_max_count:,} files and folders")
        if _is_apple_double(info, content):
            return
        path = normalize_entry_path(info.name)
        if info.islnk() and normalize_entry_path(info.linkname) == path:
            return  # GNU tar writes this for a file that was named twice
        if path != ROOT:
            self._entries.pop(path, None)  # as in tar, the last entry of a name wins
        count_before = len(self._entries)
        super()._add_entry(info, content)
        del self.left_out[LEFT_OUT_MAX:]
        added = islice(reversed(self._entries.values()), len(self._entries) - count_before)
        self._name_bytes += sum(len(entry.path) + len(entry.to) for entry in added)
        if self._name_bytes > NAMES_MAX_BYTES:
            raise _build_limit_refusal(f"the paths have more than {NAMES_MAX_BYTES} bytes together")


def _open_decompressed(body: Iterable[bytes]) -> io.BufferedIOBase:
    blocks, head = iter(body), b""
    while len(head) < len(GZIP_MAGIC) and (block := next(blocks, None)) is not None:
        head += block
    stream = open_chunk_stream(chain([head], blocks))
    return gzip.GzipFile(fileobj=stream, mode="rb") if head.startswith(GZIP_MAGIC) else stream


def _is_apple_double(info: tarfile.TarInfo, content: object) -> bool:
    return (
        posixpath.basename(info.name).startswith("._")
        and isinstance(content, io.BufferedReader)
        and content.peek(len(APPLE_DOUBLE_MAGIC)).startswith(APPLE_DOUBLE_MAGIC)
    )


def _build_limit_refusal(detail: str) -> Refusal:
    return Refusal("files_too_large", detail, status=413, hint="leave files out, as with `tar --exclude`")
