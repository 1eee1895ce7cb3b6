"""Opens the site's storage, such as a shared folder, and puts a time limit on every call to it."""

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

from django.core.files import File
from django.core.files.base import ContentFile
from django.core.files.storage import FileSystemStorage

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.storage.models import SiteStorage
from node.storage.rules import UNAVAILABLE, StorageKind, parse_storage_address
from node.storage.selectors import unseal_storage_credentials
from node.workers.stopping import raise_if_stopping
lazy from workers.storage.s3 import S3Storage


class FolderStorage(FileSystemStorage):
    """A private folder whose files are on the disk when `save` returns."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, file_permissions_mode=0o600, allow_overwrite=True)
        self._folder = folder

    def _save(self, name: str, content: File[bytes]) -> str:
        path = Path(self.path(name))
        self._folder.mkdir(mode=0o700, exist_ok=True)
        try:
            saved: str = super()._save(name, content)  # type: ignore[misc]
        except FileNotFoundError:  # `delete` has just removed the empty folder
            saved = super()._save(name, content)  # type: ignore[misc]
        for written in (path, path.parent):
            handle = os.open(written, os.O_RDONLY)
            try:
                os.fsync(handle)
            finally:
                os.close(handle)
        return saved

    def delete(self, name: str) -> None:
        """Delete a file, and the folders that are empty then."""
        super().delete(name)
        with suppress(OSError):
            for above in Path(name).parents:
                (self._folder / above).rmdir()

    def list_names(self) -> Iterator[str]:
        """Yield the names of all files. A folder that cannot be read raises OSError, and does not look empty."""
        waiting = [""]
        while waiting:
            above = waiting.pop()
            with suppress(FileNotFoundError):
                folders, files = self.listdir(above)
                waiting += (f"{above}{name}/" for name in folders)
                yield from (f"{above}{name}" for name in files)


type Backend = FolderStorage | S3Storage
type StorageOperation = Callable[[Backend], object]
# A mount point without its share lacks this file, and must not get files in the share's place.
MARKER_FILE: Final = "in-use"
POLL_S: Final = 0.2
# Threads that hang in a folder cannot be ended, so their number has a limit.
_THREADS: Final = threading.BoundedSemaphore(16 * NUMBERS.storage_calls_at_once)


class StorageUnavailableError(Refusal):
    """The storage is silent, or refuses."""

    def __init__(self, reason: str) -> None:
        hint = f"try again later; an operator sees its state with {DMS} site storage"
        super().__init__(UNAVAILABLE, f"the site's storage cannot be used: {reason}", status=503, hint=hint)
        self.reason = reason


def run_storage_operations(
    storage: SiteStorage, operations: Sequence[StorageOperation], *, size_bytes: int = 0
) -> None:
    """Run jobs on a storage, several at a time. `size_bytes`: how much they move. Raise StorageUnavailableError."""
    backend = _get_backend(storage.address, storage.folder, bytes(storage.sealed))
    if isinstance(backend, FolderStorage):
        _run(backend, [require_storage_marker], NUMBERS.storage_answer_s)
    _run(backend, operations, NUMBERS.storage_answer_s * 2 + size_bytes / NUMBERS.storage_least_bytes_per_s)


def require_storage_marker(backend: Backend) -> None:
    """Raise OSError unless this is the place to which the site has written."""
    if not backend.exists(MARKER_FILE):
        raise OSError("the site's files are not there; a folder may not be mounted")


def verify_storage_access(storage: SiteStorage) -> None:
    """Write, read and delete a file in a storage, and mark a new one. Raise Refusal if any of that fails."""

    def attempt(backend: Backend) -> None:
        if storage.pk:
            require_storage_marker(backend)
        name = backend.save(f"{MARKER_FILE}-trial", ContentFile(b"trial"))
        with backend.open(name) as file:
            if file.read() != b"trial":
                raise OSError("it returns other bytes than it was given")
        backend.delete(name)
        if not storage.pk:
            backend.save(MARKER_FILE, ContentFile(b"A dmsweb site keeps its files here.\n"))

    try:
        backend = _get_backend(storage.address, storage.folder, bytes(storage.sealed))
        _run(backend, [attempt], NUMBERS.storage_answer_s * 2)
    except StorageUnavailableError as error:
        hint = "the folder or the bucket must exist, and the site must be allowed to write, read and delete there"
        raise Refusal(
            error.code, f"{storage.address} cannot be used: {error.reason}", status=409, hint=hint
        ) from None


@lru_cache(maxsize=4)
def _get_backend(address: str, folder: str, sealed: bytes) -> Backend:
    """Return the client of a storage, which keeps its connections."""
    place = parse_storage_address(address)
    if place.kind is StorageKind.FOLDER:
        return FolderStorage(Path(place.path, folder))
    return S3Storage(unseal_storage_credentials(SiteStorage(sealed=sealed)), folder)


def _run(backend: Backend, operations: Sequence[StorageOperation], timeout_s: float) -> None:
    """Wait for the jobs, until one fails or none has ended for `timeout_s`."""
    waiting, ended = deque(operations), threading.Semaphore(0)
    errors: list[Exception] = []

    def work() -> None:
        try:
            while not errors:
                try:
                    operation = waiting.popleft()
                except IndexError:
                    return
                try:
                    operation(backend)
                except Exception as error:  # noqa: BLE001 - the waiting thread raises it
                    errors.append(error)
                ended.release()
        finally:
            _THREADS.release()

    try:
        for number in range(min(len(operations), NUMBERS.storage_calls_at_once)):
            if _THREADS.acquire(timeout=0 if number else NUMBERS.storage_answer_s):
                threading.Thread(target=work, name="storage", daemon=True).start()
            elif not number:
                raise StorageUnavailableError("it does not answer")
        for _ in operations:
            deadline = time.monotonic() + timeout_s
            while not ended.acquire(timeout=POLL_S):
                raise_if_stopping()
                if time.monotonic() > deadline:
                    raise StorageUnavailableError("it does not answer")
            for error in errors:
                raise (
                    StorageUnavailableError(error.strerror or str(error))
                    if isinstance(error, OSError)
                    else error
                )
    finally:
        waiting.clear()
