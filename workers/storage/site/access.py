"""Calls a storage, and refuses in time if it is silent. A call into a folder whose server is gone never returns."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeAlias

from django.core.files.base import ContentFile

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.storage.models import SiteStorage
from node.storage.rules import UNAVAILABLE, StorageKind, parse_storage_address
from node.storage.selectors import unseal_storage_credentials
from node.workers.stopping import raise_if_stopping
from workers.storage.site.folder import FolderStorage

if TYPE_CHECKING:
    from workers.storage.site.s3 import S3Storage

Backend: TypeAlias = "FolderStorage | S3Storage"
Job: TypeAlias = Callable[[Backend], object]
# A mount point without its share lacks this file, and must not get files in the share's place.
MARK: Final = "in-use"
LOOK_S: Final = 0.2
# Threads that hang in a folder cannot be ended, so their number has a limit.
_THREADS: Final = threading.BoundedSemaphore(16 * NUMBERS.storage_calls_at_once)


class Unavailable(Refusal):
    """The storage is silent, or refuses."""

    def __init__(self, why: str) -> None:
        hint = f"try again later; an operator sees its state with {DMS} site storage"
        super().__init__(UNAVAILABLE, f"the site's storage cannot be used: {why}", status=503, hint=hint)
        self.why = why


def call(storage: SiteStorage, jobs: Sequence[Job], *, size_bytes: int = 0) -> None:
    """Run jobs on a storage, several at a time. `size_bytes`: how much they move. Raise Unavailable."""
    backend = _backend(storage.address, storage.folder, bytes(storage.sealed))
    if isinstance(backend, FolderStorage):
        _run(backend, [demand_mark], NUMBERS.storage_answer_s)
    _run(backend, jobs, NUMBERS.storage_answer_s * 2 + size_bytes / NUMBERS.storage_least_bytes_per_s)


def demand_mark(backend: Backend) -> None:
    """Raise OSError unless this is the place to which the site has written."""
    if not backend.exists(MARK):
        raise OSError("the site's files are not there; a folder may not be mounted")


def storage_try(storage: SiteStorage) -> None:
    """Write, read and delete a file in a storage, and mark a new one. Raise Refusal if any of that fails."""

    def attempt(backend: Backend) -> None:
        if storage.pk:
            demand_mark(backend)
        name = backend.save(f"{MARK}-trial", ContentFile(b"trial"))
        with backend.open(name) as file:
            if file.read() != b"trial":
                raise OSError("it returns other bytes than it was given")
        backend.delete(name)
        if not storage.pk:
            backend.save(MARK, ContentFile(b"A dmsweb site keeps its files here.\n"))

    try:
        backend = _backend(storage.address, storage.folder, bytes(storage.sealed))
        _run(backend, [attempt], NUMBERS.storage_answer_s * 2)
    except Unavailable as fault:
        hint = "the folder or the bucket must exist, and the site must be allowed to write, read and delete there"
        raise Refusal(
            fault.code, f"{storage.address} cannot be used: {fault.why}", status=409, hint=hint
        ) from None


@lru_cache(maxsize=4)
def _backend(address: str, folder: str, sealed: bytes) -> Backend:
    """Return the client of a storage, which keeps its connections."""
    place = parse_storage_address(address)
    if place.kind is StorageKind.FOLDER:
        return FolderStorage(Path(place.path, folder))
    from workers.storage.site.s3 import S3Storage

    return S3Storage(unseal_storage_credentials(SiteStorage(sealed=sealed)), folder)


def _run(backend: Backend, jobs: Sequence[Job], patience_s: float) -> None:
    """Wait for the jobs, until one fails or none has ended for `patience_s`."""
    waiting, ended = deque(jobs), threading.Semaphore(0)
    faults: list[Exception] = []

    def work() -> None:
        try:
            while not faults:
                try:
                    job = waiting.popleft()
                except IndexError:
                    return
                try:
                    job(backend)
                except Exception as fault:  # noqa: BLE001 - the waiting thread raises it
                    faults.append(fault)
                ended.release()
        finally:
            _THREADS.release()

    try:
        for number in range(min(len(jobs), NUMBERS.storage_calls_at_once)):
            if _THREADS.acquire(timeout=0 if number else NUMBERS.storage_answer_s):
                threading.Thread(target=work, name="storage", daemon=True).start()
            elif not number:
                raise Unavailable("it does not answer")
        for _ in jobs:
            until = time.monotonic() + patience_s
            while not ended.acquire(timeout=LOOK_S):
                raise_if_stopping()
                if time.monotonic() > until:
                    raise Unavailable("it does not answer")
            for fault in faults:
                raise Unavailable(fault.strerror or str(fault)) if isinstance(fault, OSError) else fault
    finally:
        waiting.clear()
