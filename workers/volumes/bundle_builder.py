"""Makes a bundle of tar archives, such as that of a volume."""

import os
import tarfile
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import IO

from capabilities.config.numbers import NUMBERS
from deployments.formats.archives import open_chunk_stream
from deployments.formats.bundle import Bundle, split_into_chunks
from deployments.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    LINK,
    MODE_MAX,
    NS,
    ROOT,
    BundleEntry,
    InvalidBundleError,
    format_mtime,
)
from deployments.formats.repository import Repository
from workers.browse.tree import FileOperationError
from workers.browse.unpacker import open_tar_stream
from workers.uploads.store import BundleStore


def store_folder_bundle(
    store: BundleStore,
    entries: list[BundleEntry],
    origin: Repository | None = None,
    credentials: tuple[str, ...] = (),
) -> Bundle:
    """Store the list of a folder's entries, which are in order, and return its bundle."""
    names = tuple(store.add(chunk) for chunk in split_into_chunks(entry.to_json_line() for entry in entries))
    bundle = Bundle(FOLDER, len(entries), sum(entry.size for entry in entries), names, origin, credentials)
    store.add(bundle.document())
    return bundle


class BundleBuilder:
    """Gathers one folder. `on_growth` hears the size so far, and may raise. `left_out` says what cannot travel."""

    def __init__(self, store: BundleStore, on_growth: Callable[[int], None] = lambda size: None) -> None:
        self.left_out: list[str] = []
        self._store, self._on_growth, self._size = store, on_growth, 0
        self._entries = {ROOT: BundleEntry(ROOT, FOLDER, 0o755)}

    def add(self, archive: Iterable[bytes]) -> None:
        """Store what an archive has. Raise InvalidBundleError if it is broken, or too large."""
        try:
            with open_chunk_stream(archive) as file, open_tar_stream(file) as tar:
                while info := tar.next():
                    self._add_entry(info, tar.extractfile(info) if info.isreg() else None)
                    tar.pax_headers = {}  # global headers would pile up
        except (tarfile.TarError, FileOperationError) as error:
            raise InvalidBundleError(f"the files have not come whole: {error}") from None

    def _add_entry(self, info: tarfile.TarInfo, content: IO[bytes] | None) -> None:
        path = normalize_entry_path(info.name)
        # The site's own user has to read the files, and whoever mounts them reads them anyway.
        mode, modified = info.mode & MODE_MAX | 0o400, format_mtime(int(info.mtime) * NS)
        if content:
            chunks = self.store_content(iter(partial(content.read, BUNDLE_CHUNK_BYTES), b""))
            entry = BundleEntry(path, FILE, mode, info.size, chunks, modified=modified)
        elif info.isdir():
            entry = BundleEntry(path, FOLDER, mode | 0o100, modified=modified)
        elif info.islnk() and (first := self._entries.get(normalize_entry_path(info.linkname))):
            entry, self._size = replace(first, path=path), self._size + first.size
        else:
            entry = BundleEntry(path, LINK if info.issym() else "other", to=os.fsencode(info.linkname))
        self.add_entry(entry)

    def add_entry(self, entry: BundleEntry) -> None:
        """Add an entry whose chunks are in the store, unless there is one with its path already."""
        try:
            entry.validate()
        except InvalidBundleError as unfit:
            self.left_out.append(unfit.detail)
            return
        for depth in range(1, len(entry.path_segments)):
            above = b"/".join(entry.path_segments[:depth])
            self._entries.setdefault(above, BundleEntry(above, FOLDER, 0o755))
        self._entries.setdefault(entry.path, entry)
        if len(self._entries) > NUMBERS.files_max_count:
            raise InvalidBundleError(f"there are more than {NUMBERS.files_max_count:,} files and folders")

    def store_content(self, blocks: Iterable[bytes]) -> tuple[str, ...]:
        """Store the content of a file, and return the `chunks` of its entry."""
        return tuple(map(self._store_chunk, split_into_chunks(blocks)))

    def _store_chunk(self, chunk: bytes) -> str:
        self._size += len(chunk)
        self._on_growth(self._size)
        return self._store.add(chunk)

    def finish(self) -> Bundle:
        """Return the complete bundle. Raise InvalidBundleError if it breaks a rule."""
        entries = sorted(self._entries.values(), key=lambda entry: entry.path_segments)
        bundle = store_folder_bundle(self._store, entries, credentials=self._list_credentials(entries))
        return self._store.commit_bundle(bundle.digest)

    def _list_credentials(self, entries: list[BundleEntry]) -> tuple[str, ...]:
        """Return the `credentials` of the bundle. Whoever publishes a volume has chosen its files."""
        return ()


def normalize_entry_path(name: str) -> bytes:
    """Return the path in a bundle for the name of an entry of an archive."""
    return b"/".join(step for step in os.fsencode(name).split(b"/") if step not in (b"", b".")) or ROOT
