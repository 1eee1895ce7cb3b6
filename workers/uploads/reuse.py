"""Finds chunks among the files that a person already has on this machine, so that they need not travel.

Only that person's files count. Otherwise the speed of a start would show what somebody else has.
"""

import itertools
import os
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from django.conf import settings

from deployments.formats.entries import BUNDLE_CHUNK_BYTES, BundleEntry
from deployments.models import Allocation
from node.volumes.person_keys import split_person_key
from workers.browse.tree import FOLDER
from workers.caches.folders import IDLE_PROJECTS
from workers.caches.results import ResultsCache, StoreWithCachedResults
from workers.datasets.copies import get_copy_store
from workers.datasets.store import TreeIndex
from workers.transfers.listing import open_regular_file, open_subfolder
from workers.uploads.small_files import iter_rebuilt_chunks
from workers.uploads.store import BundleStore, MissingChunkError
from workers.volumes.folders import get_owner_folder, list_owner_volume_names

# This limit holds separately for datasets, uploaded trees, and volumes.
SOURCES_MAX: Final = 8
SAMPLES_MAX: Final = 32


def iter_local_candidates(
    store: BundleStore, digest: str, missing: Collection[str], allocation: Allocation | None
) -> Iterator[bytes]:
    """Yield guesses at the `missing` chunks of a bundle. The caller checks their hashes, and removes the right ones.

    Without an allocation, only the other trees of the store and its owner's cache count.
    """
    uploads, volumes = store, list[Path]()
    if allocation is not None:
        owner_key = allocation.storage_owner_key
        uploads = StoreWithCachedResults.for_owner(settings.DMS_HOME.root, owner_key)
        volumes = _select_similar_folders(_list_own_volumes(allocation), store.read_entries(digest))
        for tree in get_copy_store(allocation.deployment.site).list_trees_mounted_by(owner_key)[:SOURCES_MAX]:
            yield from filter(None, map(TreeIndex(tree).read_chunk, list(missing)))
    if uploads.root != store.root:
        yield from _read_chunks(uploads, missing)
    if (cache := ResultsCache.beside(uploads)).root.parent.exists():
        yield from _read_chunks(cache, missing)
        yield from iter_rebuilt_chunks(store, digest, missing, (uploads, cache))
        volumes += cache.root.parent.glob(f"{IDLE_PROJECTS}/*/files")
    # A node keeps only the tree of a mounted upload. Its next version has mostly the same chunks.
    for tree in (*uploads.list_trees()[:SOURCES_MAX], *volumes):
        if missing:
            yield from _read_same_paths(tree, store.read_entries(digest), missing.__contains__)


def _read_chunks(source: BundleStore, missing: Collection[str]) -> Iterator[bytes]:
    for chunk in list(missing) if source.root.exists() else ():
        with suppress(MissingChunkError):
            yield source.read(chunk)


def _list_own_volumes(allocation: Allocation) -> list[Path]:
    home, did, deployment = settings.DMS_HOME.root, allocation.owner.did, allocation.deployment
    names = list_owner_volume_names(home, did)
    if (
        deployment.site
    ):  # all people of that site have one folder, and a volume without a key may be anybody's
        names = [
            name for name in names if deployment.person and split_person_key(name)[1] == deployment.person
        ]
    return [get_owner_folder(home, did) / name for name in names]


def _select_similar_folders(folders: list[Path], entries: Iterable[BundleEntry]) -> list[Path]:
    """Return those that have one of the first names at the top of a bundle."""
    if not folders:
        return []
    top_names = (os.fsdecode(entry.path) for entry in entries if len(entry.path_segments) == 1)
    samples = list(itertools.islice(top_names, SAMPLES_MAX))
    similar = [folder for folder in folders if any(os.path.lexists(folder / name) for name in samples)]
    return similar[:SOURCES_MAX]


def _read_same_paths(
    tree: Path, entries: Iterable[BundleEntry], wanted: Callable[[str], bool]
) -> Iterator[bytes]:
    """Yield guesses at the `wanted` chunks of these entries, from the same paths in another tree."""
    shared, data = "", bytearray()
    for entry in entries:
        if entry.within is None:
            if any(map(wanted, entry.chunks)):
                yield from _read_file_chunks(tree, entry)
        elif wanted(entry.within[0]):
            if entry.within[0] != shared:
                yield bytes(data)
                shared, data = entry.within[0], bytearray()
            data[entry.within[1] :] = b"".join(_read_file_chunks(tree, entry))
    yield bytes(data)


def _read_file_chunks(tree: Path, entry: BundleEntry) -> Iterator[bytes]:
    """Yield a plain file of the entry's path and size. A workload may have put links or devices into its volume."""
    *above, name = (os.fsencode(tree.name), *(entry.path_segments if tree.is_dir() else ()))
    with suppress(OSError), ExitStack() as opened:
        opened.callback(os.close, root := os.open(tree.parent, FOLDER))
        opened.callback(os.close, folder := open_subfolder(root, above))
        file = opened.enter_context(open_regular_file(folder, name))
        if os.fstat(file).st_size == entry.size:
            for offset in range(0, entry.size, BUNDLE_CHUNK_BYTES):
                yield os.pread(file, BUNDLE_CHUNK_BYTES, offset)
