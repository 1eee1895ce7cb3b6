"""Moves the site's files to the storage that it has chosen, or back into the home, and looks after that storage.

The rows say where each file is, so a move that was killed goes on with the next turn, and readers never wait for it.
"""

from __future__ import annotations

import io
import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from datetime import datetime, timedelta
from functools import partial
from typing import TypeVar

from django.conf import settings
from django.db import IntegrityError, transaction
from django.db.models import ProtectedError, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation, AllocationAttempt, DatasetVersion
from deployments.storage.dataset.services import TEND as TEND_DATASETS
from node.models import SiteStorage, StoredFile
from node.storage.rules import DATASETS, DEPLOYMENTS, UPLOADS
from node.storage.selectors import find_current_storage, is_storage_in_use, list_stored_files
from node.storage.services import drop_stored_files
from node.wake import NETWORK_QUEUE, enqueue_now
from node.workers.stopping import raise_if_stopping
from workers.storage.dataset.store import DatasetStore
from workers.storage.files.store import Absent, Store, stores
from workers.storage.site import attempts, ended, objects
from workers.storage.site.access import MARK, Unavailable, call, demand_mark
from workers.storage.site.chunks import BUNDLES, CHUNKS_AT_ONCE, PARTS, root_of
from workers.storage.site.objects import COPY_BYTES, Item
from workers.storage.site.templates import StoredTemplates
from workers.streams.log.storage import root
from workers.streams.node import NodeAway

logger = logging.getLogger(__name__)
TELL_EVERY_S = 0.5
Thing = TypeVar("Thing")


def tend() -> None:
    """Do what is due: delete dropped files, store what the storage lacks, and empty former storages."""
    if not is_storage_in_use():
        return
    try:
        if storage := find_current_storage():
            call(storage, [demand_mark])  # operators see that it is away before an upload fails
            _fill(storage, timezone.now())
            objects.purge(storage)
        for former in SiteStorage.objects.filter(current=False):
            _leave(former)
    except (Refusal, OSError) as fault:
        logger.warning("looking after the site's storage: %s", fault)
        SiteStorage.objects.update(fault=str(fault))
    else:
        SiteStorage.objects.exclude(fault="").update(fault="")


def _fill(storage: SiteStorage, now: datetime) -> None:
    """Store what only the home has. Writers do that themselves, so between moves this finds little."""
    # Somebody may choose another storage meanwhile.
    row = SiteStorage.objects.filter(pk=storage.pk, current=True)
    whole = not storage.filled or _is_due(storage.compared_at, NUMBERS.storage_compare_s, now)
    if not (whole or storage.fault or _is_due(storage.tended_at, NUMBERS.log_sweep_s, now)):
        return
    if whole and (lost := objects.compare(storage)):
        logger.warning("%s has lost %d files; those that the home has are stored again", storage, lost)
    StoredTemplates().store()
    uploads = [
        (store, digest) for store in map(Store, stores(settings.DMS_HOME.root)) for digest in store.digests()
    ]
    for store, digest in _counted("uploads", uploads):
        _bundle_store(store, digest, whole=whole)
    versions = list(
        DatasetVersion.objects.filter(state=DatasetVersion.State.READY).select_related("dataset__owner")
    )
    for version in _counted("datasets", versions):
        _bundle_store(DatasetStore.originals(version.dataset.owner.did), version.digest, whole=whole)
    # A version may have been withdrawn meanwhile, or while the storage was away.
    for owner_id in {version.dataset.owner_id for version in versions if whole or storage.fault}:
        enqueue_now(TEND_DATASETS, owner_id, queue=NETWORK_QUEUE)
    for allocation in _counted("logs and results", _allocations(now, whole=whole)):
        attempts.attempts_store(allocation)
    if not storage.filled:
        AllocationAttempt.objects.filter(stored=True).update(stored=False)  # they were in another storage
        for key in _counted("logs of all nodes", ended.due(now, None)):
            with suppress(NodeAway):  # the sweep asks it when it is back
                ended.store(key)
    row.update(tended_at=now, **({"compared_at": now, "filled": True} if whole else {}))


def _is_due(last: datetime | None, every_s: float, now: datetime) -> bool:
    return last is None or last < now - timedelta(seconds=every_s)


def _bundle_store(store: Store, digest: str, *, whole: bool) -> None:
    try:
        store.share(digest, again=whole)
    except Absent as fault:
        logger.warning("the files %s cannot be stored: %s", digest[:16], fault)


def _allocations(now: datetime, *, whole: bool) -> list[Allocation]:
    """Return all allocations with files in the home, or only those that have lately ended on other sites."""
    rows = Allocation.objects.filter(deployment__delete_wanted=False, attempt__gt=0)
    if not whole:
        recent = now - timedelta(seconds=NUMBERS.results_late_s)
        rows = rows.filter(ended_at__gt=recent).exclude(node__site="")
    here = {path.name for path in root().glob("*")}
    rows = rows.only("deployment", "ensemble_node", "name", "attempt")
    return [row for row in rows.iterator() if row.deployment_id in here]


def _counted(what: str, things: Sequence[Thing]) -> Iterator[Thing]:
    tell = _teller()
    for number, thing in enumerate(things):
        tell(f"{what}: {number:,} of {len(things):,}")
        yield thing


def _teller() -> Callable[[str], None]:
    """Return a function that notes the step of a move, but not too often."""
    told_at = -TELL_EVERY_S

    def tell(step: str) -> None:
        nonlocal told_at
        raise_if_stopping()
        if time.monotonic() - told_at > TELL_EVERY_S:
            told_at = time.monotonic()
            SiteStorage.objects.filter(filled=False).update(progress=step)

    return tell


def _leave(former: SiteStorage) -> None:
    """Take all files out of a storage, and forget it. Leave off if somebody chooses it again."""
    still_former = SiteStorage.objects.filter(pk=former.pk, current=False)
    rows, tell = list_stored_files().filter(storage=former).select_related("storage"), _teller()
    total = left = rows.count()
    try:
        while still_former.exists() and (some := _next(rows)):
            tell(f"files of {former.address[:150]}: {max(0, total - left):,} of {total:,}")
            require_free_disk()
            (_copy if find_current_storage() else _bring_home)(some)
            left -= len(some)
        if not still_former.exists():
            return
        objects.purge(former)
        call(former, [])
    except Unavailable as fault:
        raise Unavailable(f"the move from {former.address} has stopped: {fault.why}") from None
    try:
        with transaction.atomic():
            forgotten, _ = still_former.delete()
    except (ProtectedError, IntegrityError):
        return  # a write that began before the move has ended there; the next turn takes it
    if forgotten:
        with suppress(Unavailable):
            call(former, [partial(objects.delete, MARK)])


def _next(rows: QuerySet[StoredFile]) -> list[StoredFile]:
    """Return one large file, or some small ones of one group."""
    first = rows.order_by("pk").first()
    if first is None or first.size_bytes > COPY_BYTES:
        return [first] if first else []
    small = rows.filter(group=first.group, size_bytes__lte=COPY_BYTES)
    return list(small.order_by("name")[:CHUNKS_AT_ONCE])


def _copy(rows: list[StoredFile]) -> None:
    with ExitStack() as stack:
        files = {
            row.pk: stack.enter_context(objects.scratch()) if row.size_bytes > COPY_BYTES else io.BytesIO()
            for row in rows
        }
        came = objects.fetch_all(rows, list(files.values()))
        items = [Item(row.name, files[row.pk], row.modified_ns, row.digest) for row in came]
        objects.put(rows[0].group, items, copy_of=came)


def _bring_home(rows: list[StoredFile]) -> None:
    """Put files of one group into the home, and drop them from their storage."""
    group = rows[0].group
    kind = group.partition("/")[0]
    if kind in (UPLOADS, DATASETS):
        store = (DatasetStore if kind == DATASETS else Store)(root_of(group))
        for row in rows:
            with suppress(Absent):  # the storage has lost it
                if row.name.startswith(BUNDLES):
                    store.has_bundle(row.name.removeprefix(BUNDLES))
                else:
                    store.read(row.name.removeprefix(PARTS))
    elif kind == DEPLOYMENTS:
        for row in rows:
            attempts.fetch(row)
    else:
        StoredTemplates().fetch()
    with transaction.atomic():
        if find_current_storage() is None:
            drop_stored_files(list_stored_files().filter(pk__in=[row.pk for row in rows]))
