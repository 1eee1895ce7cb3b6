"""Writes, reads and deletes the objects of the site's storage, and keeps their rows true."""

import io
import os
import secrets
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from itertools import batched
from pathlib import Path
from typing import IO, Final

from django.conf import settings
from django.core.files import File
from django.db import IntegrityError, transaction
from django.db.models import Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from node.storage.models import SiteStorage, StoredFile
from node.storage.rules import build_object_key
from node.storage.selectors import find_current_storage, list_stored_files
from node.storage.services import drop_stored_files
from workers.storage.access import (
    Backend,
    StorageUnavailableError,
    require_storage_marker,
    run_storage_operations,
)

State = StoredFile.State
ROWS_AT_ONCE: Final = 500
COPY_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class ObjectUpload:
    """A file on its way to the storage. See `StoredFile` for the other members."""

    name: str
    content: bytes | IO[bytes]
    modified_ns: int = 0
    digest: str = ""

    @property
    def size_bytes(self) -> int:
        """The length of the content."""
        return len(self.content) if isinstance(self.content, bytes) else self.content.seek(0, os.SEEK_END)


def upload_objects(
    group: str, uploads: Sequence[ObjectUpload], *, copy_of: Sequence[StoredFile] = ()
) -> None:
    """Store files in the place of those with their names.

    Raise StorageUnavailableError. Without a current storage, do nothing.

    `copy_of` has the row of each item in a former storage. The copy of one that was dropped meanwhile is dropped, too.
    """
    if not uploads or (storage := find_current_storage()) is None:
        return
    token = secrets.token_hex(8)
    rows = [
        StoredFile(
            storage=storage,
            group=group,
            name=upload.name,
            token=token,
            size_bytes=upload.size_bytes,
            modified_ns=upload.modified_ns,
            digest=upload.digest,
        )
        for upload in uploads
    ]
    try:
        with transaction.atomic():
            # The rows come first, so that a killed process leaves no object that nobody knows.
            StoredFile.objects.bulk_create(rows)
    except IntegrityError:
        raise StorageUnavailableError("it has just been replaced by another") from None
    own = StoredFile.objects.filter(pk__in=[row.pk for row in rows], state=State.WRITING)
    operations = [
        partial(_write, format_object_key(row), upload) for row, upload in zip(rows, uploads, strict=True)
    ]
    size_bytes = max(row.size_bytes for row in rows)
    if size_bytes > COPY_BYTES:
        run_storage_operations(
            storage, [require_storage_marker]
        )  # a large file has much time, which a silent storage must not get
    run_storage_operations(storage, operations, size_bytes=size_bytes)
    with transaction.atomic():
        sources = list_stored_files().filter(pk__in=[row.pk for row in copy_of]).select_for_update()
        obsolete = {row.name for row in copy_of} - {row.name for row in sources} if copy_of else set()
        if own.update(state=State.STORED) != len(rows):
            raise StorageUnavailableError("it has just been replaced by another")
        named = list_stored_files(group).filter(name__in=[upload.name for upload in uploads])
        drop_stored_files(
            named.exclude(token=token).exclude(name__in=obsolete)
            | named.filter(token=token, name__in=obsolete)
        )


def _write(name: str, upload: ObjectUpload, backend: Backend) -> None:
    file = io.BytesIO(upload.content) if isinstance(upload.content, bytes) else upload.content
    content = File(file, name)
    content.size = file.seek(0, os.SEEK_END)
    file.seek(0)
    backend.save(name, content)


def format_object_key(row: StoredFile) -> str:
    """Return the name of a row's object."""
    return build_object_key(row.group, row.name, row.token)


def download_object(group: str, name: str, target: IO[bytes]) -> StoredFile | None:
    """Copy a file into `target`, and return its row.

    Return None if the storage does not have it. Raise StorageUnavailableError.
    """
    # A move may take the object away after its row was read. Then another row has it.
    while row := list_stored_files(group).filter(name=name).select_related("storage").last():
        if download_objects([row], [target]):
            return row
    return None


def download_objects(rows: Sequence[StoredFile], targets: Sequence[IO[bytes]]) -> list[StoredFile]:
    """Copy files of one storage, and return the rows of those that came. The storage has lost the others."""
    lost: list[int] = []

    def read(row: StoredFile, target: IO[bytes], backend: Backend) -> None:
        target.seek(0)
        target.truncate()
        try:
            with backend.open(format_object_key(row)) as file:
                shutil.copyfileobj(file, target, COPY_BYTES)
        except FileNotFoundError:
            require_storage_marker(backend)
            lost.append(row.pk)
        else:
            if target.tell() != row.size_bytes:
                lost.append(row.pk)
        target.flush()
        target.seek(0)

    operations = [partial(read, row, target) for row, target in zip(rows, targets, strict=True)]
    run_storage_operations(rows[0].storage, operations, size_bytes=max(row.size_bytes for row in rows))
    if lost:
        mark_objects_lost(lost)
    return [row for row in rows if row.pk not in lost]


def mark_objects_lost(keys: Sequence[int]) -> None:
    """Drop the rows of missing or damaged objects. The next comparison stores them again if the home has them."""
    if drop_stored_files(list_stored_files().filter(pk__in=keys)):
        SiteStorage.objects.update(compared_at=None)


def read_object(group: str, name: str) -> bytes | None:
    """Return a small file; None if the storage does not have it. Raise StorageUnavailableError."""
    target = io.BytesIO()
    return target.getvalue() if download_object(group, name, target) else None


@contextmanager
def open_scratch_file() -> Iterator[IO[bytes]]:
    """Give a file without a name on the home's disk. The folder for temporary files may be in memory."""
    folder: Path = settings.DMS_HOME.path("work")
    folder.mkdir(mode=0o700, exist_ok=True)
    with tempfile.TemporaryFile(dir=folder) as file:
        yield file


def purge_dropped_objects(storage: SiteStorage) -> None:
    """Delete the objects of dropped rows, and those that a failed write has left. Raise StorageUnavailableError."""
    before = timezone.now() - timedelta(seconds=NUMBERS.storage_write_max_s if storage.current else 0)
    unsettled = storage.files.exclude(state=State.STORED)
    drop_stored_files(unsettled.filter(Q(state=State.WRITING, used_at__lt=before)))
    while rows := list(unsettled.filter(state=State.DROPPED)[:ROWS_AT_ONCE]):
        run_storage_operations(storage, [partial(delete_object, format_object_key(row)) for row in rows])
        StoredFile.objects.filter(pk__in=[row.pk for row in rows]).delete()


def delete_object(name: str, backend: Backend) -> None:
    """Delete an object, which may be gone."""
    with suppress(FileNotFoundError):
        backend.delete(name)


def reconcile_stored_objects(storage: SiteStorage) -> int:
    """Drop the rows whose objects are missing, as after a restore; return their number. Raise StorageUnavailableError.

    An object without a row stays: a newer copy of the database may know it.
    """
    rows = list_stored_files().filter(storage=storage).values_list("pk", "group", "name", "token")
    expected = {build_object_key(*names): pk for pk, *names in rows.iterator()}

    def check_listing(backend: Backend) -> None:
        require_storage_marker(backend)
        for name in backend.list_names():
            expected.pop(name, None)
        require_storage_marker(backend)

    # The listing gets as much time as 4 KiB for each object would.
    run_storage_operations(storage, [check_listing], size_bytes=len(expected) << 12)
    missing = list(expected.values())
    for batch in batched(missing, ROWS_AT_ONCE, strict=False):
        mark_objects_lost(batch)
    return len(missing)
