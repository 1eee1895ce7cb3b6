"""Makes a bundle of tar archives, such as that of a volume, or the results of a task."""

from __future__ import annotations

import os
import tarfile
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import IO

from capabilities.config.numbers import NUMBERS
from deployments.spec.formats.archives import opened
from deployments.spec.formats.bundle import Bundle, pieces
from deployments.spec.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    LINK,
    MODE_MAX,
    NS,
    ROOT,
    Entry,
    Unfit,
    time_of,
)
from deployments.spec.formats.repository import Repository
from workers.storage.browse.tree import Fault
from workers.storage.browse.unpacker import Header
from workers.storage.files.store import Store


def bundle_of(store: Store, entries: list[Entry], origin: Repository | None = None) -> Bundle:
    """Store the list of a folder's entries, which are in order, and return its bundle."""
    names = tuple(store.add(chunk) for chunk in pieces(entry.line() for entry in entries))
    bundle = Bundle(FOLDER, len(entries), sum(entry.size for entry in entries), names, origin)
    store.add(bundle.document())
    return bundle


class Packing:
    """Gathers one folder. `grown` hears the size so far, and may raise. `left_out` says what cannot travel."""

    def __init__(self, store: Store, grown: Callable[[int], None] = lambda size: None) -> None:
        self.left_out: list[str] = []
        self._store, self._grown, self._size = store, grown, 0
        self._entries = {ROOT: Entry(ROOT, FOLDER, 0o755)}

    def add(self, archive: Iterable[bytes]) -> None:
        """Store what an archive has. Raise Unfit if it is broken, or too large."""
        try:
            with opened(archive) as file, tarfile.open(fileobj=file, mode="r|", tarinfo=Header) as tar:
                while info := tar.next():
                    self._add(info, tar.extractfile(info) if info.isreg() else None)
                    tar.members.clear()  # type: ignore[attr-defined]
        except (tarfile.TarError, Fault) as fault:
            raise Unfit(f"the files have not come whole: {fault}") from None

    def _add(self, info: tarfile.TarInfo, content: IO[bytes] | None) -> None:
        path = _path(info.name)
        # The site's own user has to read the files, and whoever mounts them reads them anyway.
        mode, modified = info.mode & MODE_MAX | 0o400, time_of(int(info.mtime) * NS)
        if content:
            chunks = tuple(map(self._stored, iter(partial(content.read, BUNDLE_CHUNK_BYTES), b"")))
            entry = Entry(path, FILE, mode, info.size, chunks, modified=modified)
        elif info.isdir():
            entry = Entry(path, FOLDER, mode | 0o100, modified=modified)
        elif info.islnk() and (first := self._entries.get(_path(info.linkname))):
            entry, self._size = replace(first, path=path), self._size + first.size
        else:
            entry = Entry(path, LINK if info.issym() else "other", to=os.fsencode(info.linkname))
        try:
            entry.check()
        except Unfit as unfit:
            self.left_out.append(unfit.detail)
            return
        for depth in range(1, len(entry.steps)):
            above = b"/".join(entry.steps[:depth])
            self._entries.setdefault(above, Entry(above, FOLDER, 0o755))
        self._entries.setdefault(path, entry)
        if len(self._entries) > NUMBERS.files_max_count:
            raise Unfit(f"there are more than {NUMBERS.files_max_count:,} files and folders")

    def _stored(self, chunk: bytes) -> str:
        self._size += len(chunk)
        self._grown(self._size)
        return self._store.add(chunk)

    def finish(self) -> Bundle:
        """Return the complete bundle. Raise Unfit if it breaks a rule."""
        entries = sorted(self._entries.values(), key=lambda entry: entry.steps)
        return self._store.complete(bundle_of(self._store, entries).digest)


def _path(name: str) -> bytes:
    return b"/".join(step for step in os.fsencode(name).split(b"/") if step not in (b"", b".")) or ROOT
