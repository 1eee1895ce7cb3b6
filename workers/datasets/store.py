"""A store that keeps each byte once. When a bundle has its tree, the chunks of its files are read from there.

    DMS_HOME/work/volumes/<owner>/.datasets/            the originals, on the host node
    DMS_HOME/work/volumes/<site>/.dataset-copies/       what a node has fetched for the work of one site

`bundles/<digest>/places` says where in the tree each chunk lies. Only the site decides who mounts a bundle here.
"""

import os
import shutil
import sqlite3
import threading
import uuid
import weakref
from collections.abc import Mapping
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path
from typing import BinaryIO, Final

from django.conf import settings

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import (
    COPIES_VOLUME,
    DATASETS_VOLUME,
    Bundle,
    compute_chunk_digest,
    iter_chunk_sizes,
)
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, decode_file_name
from deployments.models import DatasetVersion
from node.volumes.person_keys import derive_keeper_folder
from node.workers.progress import Reporter, ignore_progress
from workers.browse.flush import flush_folder
from workers.uploads.store import INDEX, BundleStore
from workers.uploads.trees import ensure_bundle_tree
from workers.volumes.folders import get_owner_folder

PLACES: Final = "places"


class TreeIndex:
    """Reads chunks from the tree of one version, with one connection to its `places`. Threads may share it."""

    def __init__(self, tree: Path) -> None:
        self._tree, self._lock = tree, threading.Lock()

    @cached_property
    def _database(self) -> sqlite3.Connection:
        address = f"{self._tree.with_name(PLACES).as_uri()}?immutable=1"
        database = sqlite3.connect(address, uri=True, check_same_thread=False)
        weakref.finalize(self, database.close)
        return database

    def read_chunk(self, digest: str) -> bytes | None:
        """Return a chunk; None if the tree lacks it, is damaged there, or is gone."""
        with suppress(OSError, sqlite3.Error):
            with self._lock:
                rows = self._database.execute(
                    "SELECT path, at FROM place WHERE chunk = ?", (digest,)
                ).fetchall()
            for path, at in rows:
                with (self._tree / decode_file_name(path)).open("rb", buffering=0) as file:
                    data = os.pread(file.fileno(), BUNDLE_CHUNK_BYTES, at)
                if compute_chunk_digest(data) == digest:
                    return data
        return None


class DatasetStore(BundleStore):
    """The datasets in one folder."""

    # The tree that had the last chunk most likely has the next one, too.
    _last_index: TreeIndex | None = None

    @classmethod
    def for_originals(cls, owner_did: str, home: Path | None = None) -> DatasetStore:
        """Return the store of what an owner has published."""
        return cls(get_owner_folder(home or settings.DMS_HOME.root, owner_did) / DATASETS_VOLUME)

    @classmethod
    def for_copies(cls, site_did: str) -> DatasetStore:
        """Return the store of this machine's copies for a site."""
        return cls(get_owner_folder(settings.DMS_HOME.root, site_did) / COPIES_VOLUME)

    def ensure_tree(self, digest: str, report: Reporter = ignore_progress) -> Path:
        """Return the folder of a complete bundle, and keep nothing else of its files.

        Raise MissingChunkError or Unfit.
        """
        tree, places = ensure_bundle_tree(self, digest, report), self.get_bundle_folder(digest) / PLACES
        if not places.exists():
            new = places.with_name(f".new-{uuid.uuid4().hex}")
            with closing(sqlite3.connect(new)) as database:
                database.execute(
                    "CREATE TABLE place (chunk TEXT PRIMARY KEY, path BLOB, at INTEGER) WITHOUT ROWID"
                )
                rows = (
                    (chunk, entry.path, number * BUNDLE_CHUNK_BYTES)
                    for entry in self.read_entries(digest)
                    for number, chunk in enumerate(entry.chunks)
                )
                with database:
                    database.executemany("INSERT OR IGNORE INTO place VALUES (?, ?, ?)", rows)
            new.replace(places)
            self._drop_unpacked_chunks(digest)
        return tree

    def _drop_unpacked_chunks(self, digest: str) -> None:
        """Delete the chunks that the tree of a bundle has, too."""
        for entry in self.read_entries(digest):
            for chunk in entry.chunks:
                self._get_chunk_path(chunk).unlink(missing_ok=True)

    def _read_local(self, digest: str) -> bytes | None:
        """Return a chunk, from its own file or from a tree."""
        if self._last_index and (data := self._last_index.read_chunk(digest)) is not None:
            return data
        if (data := super()._read_local(digest)) is not None:
            return data
        for index in map(TreeIndex, self.list_trees()):
            if (data := index.read_chunk(digest)) is not None:
                self._last_index = index
                return data
        return None

    def flush_bundle(self, digest: str) -> None:
        """Bring the tree of a bundle and its list to the disk."""
        chunks = map(self._get_chunk_path, (digest, *self.read_bundle(digest).list))
        flush_folder(self.get_bundle_folder(digest), chunks)

    def record_mount(self, digest: str, owner_key: str) -> None:
        """Note that a person has had the right to read a version."""
        (self.get_bundle_folder(digest) / _format_mount_marker(owner_key)).touch()

    def list_trees_mounted_by(self, owner_key: str) -> list[Path]:
        """Return the trees of the versions that a person has mounted, the last used first."""
        return [
            tree for tree in self.list_trees() if tree.with_name(_format_mount_marker(owner_key)).exists()
        ]

    def drop(self, digest: str) -> None:
        """Delete a bundle."""
        self.drop_chunks(digest)
        (self.get_bundle_folder(digest) / INDEX).unlink(missing_ok=True)
        shutil.rmtree(self.get_bundle_folder(digest), ignore_errors=True)

    def _record_size(self, size: int, *, anew: bool = False) -> None:
        """Count nothing: the quota and the disk limit these files."""


class PublishingStore(DatasetStore):
    """Makes one version. Its chunks wait in `spool`, because they need no files of their own once the tree exists."""

    def __init__(self, root: Path, spool: BinaryIO) -> None:
        super().__init__(root)
        self._spool = spool
        self._sizes_and_offsets: dict[str, tuple[int, int]] = {}

    def write_chunks(self, chunks: Mapping[str, bytes]) -> None:
        """Append the chunks that are new to the spool."""
        for digest, data in chunks.items():
            if digest not in self._sizes_and_offsets:
                self._sizes_and_offsets[digest] = (len(data), self._spool.tell())
                self._spool.write(data)

    def commit_bundle(self, digest: str, *, uploads: bool = True) -> Bundle:
        """Store the list and the tree of the bundle, and then its index. Raise Unfit."""
        self._spool.flush()
        bundle, stored = self.read_bundle(digest), self.site_storage
        names = {bytes.fromhex(chunk) for chunk, _ in iter_chunk_sizes(self.read_entries(digest))}
        for chunk in (digest, *bundle.list):
            super().write_chunks({chunk: self.read(chunk)})
            names.add(bytes.fromhex(chunk))
        self.get_bundle_folder(digest).mkdir(mode=0o700, parents=True, exist_ok=True)
        self.ensure_tree(digest)
        self._write_index(digest, names, stored, uploads=uploads)
        return bundle

    def _drop_unpacked_chunks(self, digest: str) -> None:
        """Delete nothing: they go with the spool."""

    def _read_local(self, digest: str) -> bytes | None:
        if digest not in self._sizes_and_offsets:
            return super()._read_local(digest)
        return os.pread(self._spool.fileno(), *self._sizes_and_offsets[digest])


def _format_mount_marker(owner_key: str) -> str:
    return f"mounted-by-{derive_keeper_folder(owner_key)}"


def require_original_store(digest: str) -> DatasetStore:
    """Return the store with the original of a version. Raise Refusal if its files are gone."""
    for did in DatasetVersion.objects.filter(digest=digest).values_list("dataset__owner__did", flat=True):
        if (store := DatasetStore.for_originals(did)).has_bundle(digest):
            return store
    hint = f"its owner can publish it again: {DMS} volumes publish NAME"
    raise Refusal(
        "files_missing", "the host node no longer has the files of the dataset", status=409, hint=hint
    )
