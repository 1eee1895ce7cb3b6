"""Brings the files of an allocation to this node before it starts, and says how its container gets them.

A bundle is mounted read-only from a folder that all containers share. With `read_only: false` each container gets a
copy of its own. Where the allocation mounts a volume at the same place, the files are the beginning of a new volume.
An older volume gets them by a merge.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import TypeVar

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.spec.ensemble.fields.volumes import iter_required_folders
from deployments.spec.formats.bundle import batch_chunk_digests, iter_chunk_sizes
from deployments.spec.formats.entries import BUNDLE_CHUNK_BYTES
from node.workers.locks import hold_file_lock_if_free
from node.workers.rules import is_on_worker_node
from node.workers.stopping import sleep_unless_stopping
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest, Mount
from workers.storage.dataset.copies import store_for
from workers.storage.files.checkpoints import list_checkpoint_copies
from workers.storage.files.context import Folder
from workers.storage.files.downloads import downloaded
from workers.storage.files.merging import folder_made
from workers.storage.files.mounted import merge_due, merge_for
from workers.storage.files.sources import HostSource, OrchestratorSource, Source
from workers.storage.files.store import Absent, Store
from workers.storage.files.trees import archive, beginning, chunks_in, tree_of
from workers.storage.groups import in_groups
from workers.storage.volume.first_user import add_volume_claims

MIB = 1 << 20
PAUSE_S = 1.0
TURN_PAUSE_S = 0.1
# Damaged chunks are found one by one.
DAMAGED_MAX = 100
TREES_MAX = 8
Result = TypeVar("Result")


def with_files(request: ExecutionRequest, allocation: Allocation) -> ExecutionRequest:
    """Return the request with the allocation's bundles, datasets and downloads. Raise ExecutorError."""
    request = _with_downloads(request)
    if request.workload.bundles:
        request = _with_bundles(request, allocation)
    if request.workload.datasets:
        request = _with_datasets(request, allocation)
    if allocation.checkpoint:
        request = _add_checkpoint(request, allocation, allocation.checkpoint)
    volumes = {mount.destination: mount.source for mount in request.mounts}
    folders = [
        partial(folder_made, volumes[place], path, request.cancelled)
        for place, path in iter_required_folders(allocation.parsed_spec.volumes)
        if place in volumes
    ]
    return add_volume_claims(replace(request, merges=(*request.merges, *folders)))


def _with_bundles(request: ExecutionRequest, allocation: Allocation) -> ExecutionRequest:
    items = [item for item in request.workload.files if item.bundle]
    store = Store.of(settings.DMS_HOME.root, allocation.storage_owner_key)
    source = source_of(allocation)
    volumes = {mount.destination: mount for mount in request.mounts}
    # A node that can fetch parts again drops them after their use, but not those that the start still has to copy.
    copied = {item.bundle for item in items if item.path in volumes or not item.read_only}
    if build := request.workload.build:
        digest = build.context
        # Only an image that does not exist yet needs its folder.
        fetch = partial(_obtained, request, store, digest, source, partial(store.verify, digest))
        folder = Folder(
            store, digest, fetch, again=source is not None and digest not in copied, dockerfile=build.path
        )
        request = replace(request, context=folder)
    mounts, copies, beginnings, merges = list(request.mounts), [], [], []
    for item in items:
        digest, place = item.bundle, item.path
        store = Store.having(settings.DMS_HOME.root, allocation.storage_owner_key, digest, request.node_did)
        volume = volumes.get(place)
        if volume is None and item.read_only:
            tree = _obtained(request, store, digest, source, partial(tree_of, store, digest))
            mounts.append(Mount(tree, place, read_only=True))
            if source is not None and digest not in copied:
                store.drop_chunks(digest)
        elif volume is None:
            _obtained(request, store, digest, source, partial(store.verify, digest))
            # The command must be able to write to the folder in which it works.
            own = place == request.workload.working_directory
            copies.append((place, partial(archive, store, digest, place, own=own)))
        elif volume.new:
            _obtained(request, store, digest, source, partial(store.verify, digest))
            beginnings.append((volume.source, partial(beginning, store, digest, volume.source)))
        elif merge_due(allocation, volume.source, digest):
            _obtained(request, store, digest, source, partial(store.verify, digest))
            merges.append(partial(merge_for, allocation, volume.source, store, request.cancelled))
    return replace(
        request,
        mounts=tuple(mounts),
        copies=tuple(copies),
        beginnings=tuple(beginnings),
        merges=tuple(merges),
    )


def _add_checkpoint(request: ExecutionRequest, allocation: Allocation, digest: str) -> ExecutionRequest:
    store = Store.of(settings.DMS_HOME.root, allocation.storage_owner_key)
    _obtained(request, store, digest, source_of(allocation), partial(store.verify, digest))
    # They come after the uploaded folder, whose files of the same names are older.
    copies = list_checkpoint_copies(request, store, digest, allocation.parsed_spec.results)
    return replace(request, copies=(*request.copies, *copies))


def _with_datasets(request: ExecutionRequest, allocation: Allocation) -> ExecutionRequest:
    mounts, source = list(request.mounts), source_of(allocation)
    for file in request.workload.datasets:
        try:
            store = store_for(allocation, file.digest)
        except Refusal as refusal:
            raise ExecutorError(Cause.START_FAILED, f"{file.dataset}: {refusal.detail_with_hint}") from None
        tree = _obtained(request, store, file.digest, source, partial(store.tree, file.digest))
        mounts.append(Mount(tree, file.path, read_only=True))
    return replace(request, mounts=tuple(mounts))


def _with_downloads(request: ExecutionRequest) -> ExecutionRequest:
    """Return the request with the files that the node downloads, which all workloads of the machine share."""
    asked = [file for file in request.workload.files if file.url]
    mounts = []
    for file in asked:
        try:
            place = downloaded(
                Store.of(settings.DMS_HOME.root, request.node_did),
                file.url,
                file.checksum,
                say=request.progress,
                stopped=request.cancelled,
                too_large=request.too_large,
            )
        except Refusal as refusal:
            cause = Cause.STOPPED if refusal.code == "stopped" else Cause.START_FAILED
            raise ExecutorError(cause, refusal.detail_with_hint) from None
        mounts.append(Mount(place, file.path, read_only=True))
    return replace(request, mounts=(*request.mounts, *mounts)) if mounts else request


def source_of(allocation: Allocation) -> Source | None:
    """Return where this node gets missing chunks; None on the node to which they were uploaded."""
    if is_on_worker_node():
        return HostSource(allocation)
    return OrchestratorSource(allocation) if allocation.deployment.site else None


def _obtained(
    request: ExecutionRequest,
    store: Store,
    digest: str,
    source: Source | None,
    use: Callable[[], Result],
) -> Result:
    try:
        return obtain(store, digest, source, use, say=request.progress, stopped=request.cancelled)
    except Refusal as refusal:
        raise ExecutorError(
            Cause.START_FAILED, f"its files are not available: {refusal.detail_with_hint}"
        ) from None


def obtain(
    store: Store,
    digest: str,
    source: Source | None,
    use: Callable[[], Result],
    *,
    say: Callable[[str], None] = lambda text: None,
    stopped: Callable[[], bool] = lambda: False,
) -> Result:
    """Return the result of `use`, which needs a complete bundle. Get the chunks that it finds missing or damaged.

    Raise Refusal if that is impossible.
    """
    for _ in range(DAMAGED_MAX):
        try:
            if not store.has_bundle(digest):
                store.commit_bundle(digest)
            return use()
        except Absent:
            if source is None:
                raise
            with _turn_to_fetch(store, digest, say, stopped) as waited:
                if not waited:
                    _fetch(store, digest, source, say, stopped)
                    # The tree of another version may have taken shared chunks. The next round finds them there.
                    with suppress(Absent):
                        store.commit_bundle(digest)
    raise Refusal("files_missing", "too many chunks are damaged: the disk of this node may be faulty")


@contextmanager
def _turn_to_fetch(
    store: Store, digest: str, say: Callable[[str], None], stopped: Callable[[], bool]
) -> Iterator[bool]:
    """Let one start at a time fetch a bundle, so that it travels once however many begin together.

    Yield whether another start had the turn before: then the bundle is probably here.
    """
    name = hashlib.sha256(f"{store.root}:{digest}".encode()).hexdigest()[:32]
    waited = False
    while True:
        with hold_file_lock_if_free(settings.DMS_HOME.path("run", "tasks", f"fetch.{name}")) as free:
            if free:
                yield waited
                return
        if stopped():
            raise Refusal("stopped", "it was stopped before they had arrived")
        if not waited:
            say("waiting for its files, which another start fetches")
        waited = True
        sleep_unless_stopping(TURN_PAUSE_S)


def _fetch(
    store: Store, digest: str, source: Source, say: Callable[[str], None], stopped: Callable[[], bool]
) -> None:
    """Get all missing chunks: first the bundle, then its list, then the files."""
    get, at_once = partial(_get, store, digest, source, stopped), NUMBERS.files_asks_at_once
    get([[digest]])
    bundle = store.bundle(digest)
    for some in in_groups(batch_chunk_digests((chunk, BUNDLE_CHUNK_BYTES) for chunk in bundle.list), at_once):
        get(some)
    # A node keeps only the tree of a mounted bundle. Its next version has mostly the same chunks.
    for tree in store.trees()[:TREES_MAX]:
        lacking = set(
            store.list_missing_chunks(chunk for chunk, _ in iter_chunk_sizes(store.read_entries(digest)))
        )
        for data in chunks_in(tree, store.read_entries(digest), lacking.__contains__):
            store.add(data, lacking)
    seen = 0

    def wanted() -> Iterator[tuple[str, int]]:
        nonlocal seen
        for chunk, size in iter_chunk_sizes(store.read_entries(digest)):
            seen += size
            if store.list_missing_chunks([chunk]):
                yield chunk, size

    for some in in_groups(batch_chunk_digests(wanted()), at_once):
        say(f"fetching files: {seen // MIB} of {bundle.size // MIB} MiB")
        get(some)


def _get(
    store: Store, digest: str, source: Source, stopped: Callable[[], bool], groups: Sequence[Sequence[str]]
) -> None:
    """Get these chunks. A source that does not answer is asked again for a while."""
    until = time.monotonic() + NUMBERS.files_lost_s
    while left := [some for group in groups if (some := store.list_missing_chunks(group))]:
        if stopped():
            raise Refusal("stopped", "it was stopped before they had arrived")
        refused: Refusal | None = None
        names = {chunk for group in left for chunk in group}
        came = 0
        try:
            for data in source.fetch(digest, left):
                came += bool(store.add(data, names))
        except Refusal as refusal:
            refused = refusal
        if came:
            until = time.monotonic() + NUMBERS.files_lost_s
        elif time.monotonic() > until or (refused is not None and refused.status in (403, 404, 409)):
            raise refused or Refusal("files_missing", f"{source.name} does not have all of them")
        else:
            sleep_unless_stopping(PAUSE_S)
