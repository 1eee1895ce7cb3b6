"""Moves the site's files to the storage that it has chosen, or back into the home, and looks after that storage.

The rows say where each file is, so a move that was killed goes on with the next turn, and readers never wait for it.
"""

import io
import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from datetime import datetime, timedelta
from functools import partial

from django.conf import settings
from django.db import IntegrityError, transaction
from django.db.models import ProtectedError, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Refusal
from deployments.datasets.services import TEND as TEND_DATASETS
from deployments.models import Allocation, AllocationAttempt, DatasetVersion
from node.models import SiteStorage, StoredFile
from node.storage.rules import DATASETS, DEPLOYMENTS, UPLOADS
from node.storage.selectors import find_current_storage, is_storage_in_use, list_stored_files
from node.storage.services import drop_stored_files
from node.wake import NETWORK_QUEUE, enqueue_now
from node.workers.stopping import raise_if_stopping
from workers.datasets.store import DatasetStore
from workers.logs.storage import get_logs_root
from workers.storage import attempts, ended_attempts, objects
from workers.storage.access import (
    MARKER_FILE,
    StorageUnavailableError,
    require_storage_marker,
    run_storage_operations,
)
from workers.storage.chunks import BUNDLES, CHUNKS_AT_ONCE, PARTS, get_group_cache_folder
from workers.storage.objects import COPY_BYTES, ObjectUpload
from workers.storage.templates import StoredTemplates
from workers.streams.node import NodeAwayError
from workers.uploads.store import BundleStore, MissingChunkError, list_store_folders

logger = logging.getLogger(__name__)
REPORT_EVERY_S = 0.5


def maintain_site_storage() -> None:
    """Do what is due: delete dropped files, store what the storage lacks, and empty former storages."""
    if not is_storage_in_use():
        return
    try:
        if storage := find_current_storage():
            run_storage_operations(
                storage, [require_storage_marker]
            )  # operators see that it is away before an upload fails
            _upload_missing_files(storage, timezone.now())
            objects.purge_dropped_objects(storage)
        for former in SiteStorage.objects.filter(current=False):
            _drain_former_storage(former)
    except (Refusal, OSError) as error:
        logger.warning("looking after the site's storage: %s", error)
        SiteStorage.objects.update(fault=str(error))
    else:
        SiteStorage.objects.exclude(fault="").update(fault="")


def _upload_missing_files(storage: SiteStorage, now: datetime) -> None:
    """Store what only the home has. Writers do that themselves, so between moves this finds little."""
    # Somebody may choose another storage meanwhile.
    row = SiteStorage.objects.filter(pk=storage.pk, current=True)
    full_scan = not storage.filled or _is_due(storage.compared_at, NUMBERS.storage_compare_s, now)
    if not (full_scan or storage.fault or _is_due(storage.tended_at, NUMBERS.log_sweep_s, now)):
        return
    if full_scan and (lost := objects.reconcile_stored_objects(storage)):
        logger.warning("%s has lost %d files; those that the home has are stored again", storage, lost)
    StoredTemplates().store()
    uploads = [
        (store, digest)
        for store in map(BundleStore, list_store_folders(settings.DMS_HOME.root))
        for digest in store.list_bundle_digests()
    ]
    for store, digest in _iterate_with_progress("uploads", uploads):
        _upload_bundle(store, digest, full_scan=full_scan)
    versions = list(
        DatasetVersion.objects.filter(state=DatasetVersion.State.READY).select_related("dataset__owner")
    )
    for version in _iterate_with_progress("datasets", versions):
        _upload_bundle(
            DatasetStore.for_originals(version.dataset.owner.did), version.digest, full_scan=full_scan
        )
    # A version may have been withdrawn meanwhile, or while the storage was away.
    for owner_id in {version.dataset.owner_id for version in versions if full_scan or storage.fault}:
        enqueue_now(TEND_DATASETS, owner_id, queue=NETWORK_QUEUE)
    for allocation in _iterate_with_progress(
        "logs and results", _list_allocations_with_files(now, full_scan=full_scan)
    ):
        attempts.upload_attempt_files(allocation)
    if not storage.filled:
        AllocationAttempt.objects.filter(stored=True).update(stored=False)  # they were in another storage
        for key in _iterate_with_progress(
            "logs of all nodes", ended_attempts.list_allocations_to_store(now, None)
        ):
            with suppress(NodeAwayError):  # the sweep asks it when it is back
                ended_attempts.store_ended_attempts(key)
    row.update(tended_at=now, **({"compared_at": now, "filled": True} if full_scan else {}))


def _is_due(last: datetime | None, every_s: float, now: datetime) -> bool:
    return last is None or last < now - timedelta(seconds=every_s)


def _upload_bundle(store: BundleStore, digest: str, *, full_scan: bool) -> None:
    try:
        store.upload_to_site_storage(digest, again=full_scan)
    except MissingChunkError as error:
        logger.warning("the files %s cannot be stored: %s", digest[:16], error)


def _list_allocations_with_files(now: datetime, *, full_scan: bool) -> list[Allocation]:
    """Return all allocations with files in the home, or only those that have lately ended on other sites."""
    rows = Allocation.objects.filter(deployment__delete_wanted=False, attempt__gt=0)
    if not full_scan:
        recent = now - timedelta(seconds=NUMBERS.results_late_s)
        rows = rows.filter(ended_at__gt=recent).exclude(node__site="")
    local_ids = {path.name for path in get_logs_root().glob("*")}
    rows = rows.only("deployment", "ensemble_node", "name", "attempt")
    return [row for row in rows.iterator() if row.deployment_id in local_ids]


def _iterate_with_progress[Thing](label: str, things: Sequence[Thing]) -> Iterator[Thing]:
    report = _build_progress_reporter()
    for number, thing in enumerate(things):
        report(f"{label}: {number:,} of {len(things):,}")
        yield thing


def _build_progress_reporter() -> Callable[[str], None]:
    """Return a function that notes the step of a move, but not too often."""
    reported_at = -REPORT_EVERY_S

    def report(step: str) -> None:
        nonlocal reported_at
        raise_if_stopping()
        if time.monotonic() - reported_at > REPORT_EVERY_S:
            reported_at = time.monotonic()
            SiteStorage.objects.filter(filled=False).update(progress=step)

    return report


def _drain_former_storage(former: SiteStorage) -> None:
    """Take all files out of a storage, and forget it. Leave off if somebody chooses it again."""
    still_former = SiteStorage.objects.filter(pk=former.pk, current=False)
    rows, report = (
        list_stored_files().filter(storage=former).select_related("storage"),
        _build_progress_reporter(),
    )
    total = left = rows.count()
    try:
        while still_former.exists() and (batch := _load_next_batch(rows)):
            report(f"files of {former.address[:150]}: {max(0, total - left):,} of {total:,}")
            require_free_disk()
            (_copy_to_current_storage if find_current_storage() else _move_to_home)(batch)
            left -= len(batch)
        if not still_former.exists():
            return
        objects.purge_dropped_objects(former)
        run_storage_operations(former, [])
    except StorageUnavailableError as error:
        raise StorageUnavailableError(f"the move from {former.address} has stopped: {error.reason}") from None
    try:
        with transaction.atomic():
            forgotten, _ = still_former.delete()
    except ProtectedError, IntegrityError:
        return  # a write that began before the move has ended there; the next turn takes it
    if forgotten:
        with suppress(StorageUnavailableError):
            run_storage_operations(former, [partial(objects.delete_object, MARKER_FILE)])


def _load_next_batch(rows: QuerySet[StoredFile]) -> list[StoredFile]:
    """Return one large file, or some small ones of one group."""
    first = rows.order_by("pk").first()
    if first is None or first.size_bytes > COPY_BYTES:
        return [first] if first else []
    small = rows.filter(group=first.group, size_bytes__lte=COPY_BYTES)
    return list(small.order_by("name")[:CHUNKS_AT_ONCE])


def _copy_to_current_storage(rows: list[StoredFile]) -> None:
    with ExitStack() as stack:
        files = {
            row.pk: stack.enter_context(objects.open_scratch_file())
            if row.size_bytes > COPY_BYTES
            else io.BytesIO()
            for row in rows
        }
        fetched_rows = objects.download_objects(rows, list(files.values()))
        items = [ObjectUpload(row.name, files[row.pk], row.modified_ns, row.digest) for row in fetched_rows]
        objects.upload_objects(rows[0].group, items, copy_of=fetched_rows)


def _move_to_home(rows: list[StoredFile]) -> None:
    """Put files of one group into the home, and drop them from their storage."""
    group = rows[0].group
    kind = group.partition("/")[0]
    if kind in (UPLOADS, DATASETS):
        store = (DatasetStore if kind == DATASETS else BundleStore)(get_group_cache_folder(group))
        for row in rows:
            with suppress(MissingChunkError):  # the storage has lost it
                if row.name.startswith(BUNDLES):
                    store.has_bundle(row.name.removeprefix(BUNDLES))
                else:
                    store.read(row.name.removeprefix(PARTS))
    elif kind == DEPLOYMENTS:
        for row in rows:
            attempts.fetch_attempt_file(row)
    else:
        StoredTemplates().fetch()
    with transaction.atomic():
        if find_current_storage() is None:
            drop_stored_files(list_stored_files().filter(pk__in=[row.pk for row in rows]))
