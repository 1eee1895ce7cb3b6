"""Bundles as files again: a folder that containers mount, or an archive that is unpacked inside one."""

import os
import posixpath
import shutil
import tarfile
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from capabilities.rules.file_locks import hold_file_lock_if_free
from deployments.formats.archives import build_entry_header, coalesce_chunks
from deployments.formats.entries import (
    FILE,
    FOLDER,
    LINK,
    BundleEntry,
    decode_file_name,
    parse_mtime_ns,
)
from node.workers.progress import ByteProgress, Reporter, ignore_progress, publish_progress, relay_progress
from node.workers.stopping import sleep_unless_stopping
from workers.executors.order import VOLUME_SEED_PATH, ContainerView
from workers.uploads.store import TREE, BundleStore
from workers.volumes.seeds import UidGid, record_volume_seed

LOCK_RETRY_S = 0.1


def make_mode_world_readable(mode: int) -> int:
    """Return the mode with which everybody in a container can read what its owner can read."""
    return mode | (mode >> 6 & 0o5) * 0o11


def ensure_bundle_tree(store: BundleStore, digest: str, report: Reporter = ignore_progress) -> Path:
    """Return the file or folder of a complete bundle, made when it is first needed. Raise MissingChunkError or Unfit.

    It is mounted read-only, so all containers share it. Of starts that begin together, only one unpacks it.
    """
    place = store.get_bundle_folder(digest) / TREE
    lock = place.with_name(".unpacking")
    while not place.exists():
        with hold_file_lock_if_free(lock) as free:
            if not free:
                relay_progress(lock, report)
                sleep_unless_stopping(LOCK_RETRY_S)
            elif not place.exists():
                progress = ByteProgress("unpacking files", partial(publish_progress, lock, report))
                _unpack(store, digest, place, progress)
    return place


def _unpack(store: BundleStore, digest: str, place: Path, progress: ByteProgress) -> None:
    top = Path(tempfile.mkdtemp(dir=place.parent, prefix=".new-"))
    new = top / TREE
    try:
        folders: list[tuple[Path, BundleEntry]] = []
        single = store.read_bundle(digest).type == FILE
        for entry in store.read_entries(digest):
            path = new if single or not entry.path_segments else new / decode_file_name(entry.path)
            if entry.type == FOLDER:
                path.mkdir(0o700)
                folders.append((path, entry))
                continue
            if entry.type == LINK:
                path.symlink_to(decode_file_name(entry.to))
            else:
                _write(progress.count(store.content(entry)), path)
                path.chmod(_apply_owner(path, entry))
            _set_mtime(path, entry)
        for path, entry in reversed(folders):
            # A site that is not root must be able to delete it again.
            path.chmod(_apply_owner(path, entry) | (0o700 if os.geteuid() else 0))
            _set_mtime(path, entry)
        new.rename(place)
    finally:
        shutil.rmtree(top, ignore_errors=True)


def stream_bundle_archive(
    store: BundleStore,
    digest: str,
    destination: str,
    inside: ContainerView,
    entries: Iterable[BundleEntry] | None = None,
    *,
    own: bool = False,
) -> Iterator[bytes]:
    """Return a tar archive that puts the bundle, or some `entries` of it, at the absolute path `destination`.

    The files belong to `resolve_entry_owner`, and with `own` to the container's user.
    """
    return coalesce_chunks(_stream_tar_entries(store, digest, destination, inside, entries, own=own))


def _stream_tar_entries(
    store: BundleStore,
    digest: str,
    destination: str,
    inside: ContainerView,
    entries: Iterable[BundleEntry] | None,
    *,
    own: bool,
) -> Iterator[bytes]:
    top = os.fsencode(posixpath.normpath(destination).strip("/"))
    single, now = store.read_bundle(digest).type == FILE, str(int(time.time()))
    for entry in store.read_entries(digest) if entries is None else entries:
        # A single file gets the name of the destination, not its own.
        name = top if single or not entry.path_segments else top + b"/" + entry.path
        owner = inside.user if own else resolve_entry_owner(entry, inside.user)
        yield build_entry_header(entry, name, owner, now)
        yield from store.content(entry)
        yield b"\0" * (-entry.size % tarfile.BLOCKSIZE)
    yield b"\0" * tarfile.RECORDSIZE


def resolve_entry_owner(entry: BundleEntry, user: UidGid) -> UidGid:
    """Return the owner that an entry names. Without one: root for what everybody may read, and else the `user`."""
    if entry.owner is not None:
        return entry.owner
    return (0, 0) if entry.mode & 0o004 or entry.type == LINK else user


def stream_seed_archive(
    store: BundleStore, digest: str, volume: Path, inside: ContainerView
) -> Iterator[bytes]:
    """Yield the archive for a new volume, and note which bundle the volume has."""
    yield from stream_bundle_archive(store, digest, VOLUME_SEED_PATH, inside)
    record_volume_seed(volume, store, digest, inside.user)


def _set_mtime(path: Path, entry: BundleEntry) -> None:
    if entry.modified:
        os.utime(path, ns=(parse_mtime_ns(entry.modified),) * 2, follow_symlinks=False)


def _write(chunks: Iterable[bytes], path: Path) -> None:
    with path.open("xb") as file:
        file.writelines(chunks)


def _apply_owner(path: Path, entry: BundleEntry) -> int:
    """Give a file or folder to its owner, and return its mode. If the site cannot, everybody may read it."""
    if entry.owner is not None:
        with suppress(OSError):
            os.chown(path, *entry.owner)
            return entry.mode
    return make_mode_world_readable(entry.mode)
