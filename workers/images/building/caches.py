"""The folders that `RUN --mount=type=cache` keeps from one build to the next.

    DMS_HOME/work/volumes/<hash of the owner's DID>/.build-caches/
        <key>/files    what the command sees
        <key>/whole    says that it has got its owner, its mode and its first files
        <key>.lock     held while a command runs; its time is that of the last use

They lie among the owner's volumes, so that they are measured, listed and counted like one. A command gets only `files`,
so it cannot put a link in the place of the folder that the engine mounts.
"""

import logging
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from capabilities.rules.file_locks import acquire_lock
from deployments.formats.bundle import CACHES_VOLUME
from workers.docker import folders
from workers.executors.base import ExecutorError
from workers.uploads.removal import remove_folder
from workers.volumes.folders import get_owner_folder, measure_folder_bytes

logger = logging.getLogger(__name__)
FILES, WHOLE, LOCK = "files", "whole", ".lock"
WAIT_S: Final = 0.2


class BuildCaches:
    """The caches of one owner, as one build uses them. `proceed` raises an exception when it must stop waiting."""

    def __init__(self, home: Path, owner_did: str, proceed: Callable[[], None]) -> None:
        self._folder = get_owner_folder(home, owner_did) / CACHES_VOLUME
        self._proceed = proceed
        self._used: set[str] = set()

    @contextmanager
    def acquire(self, key: str, fill: Callable[[Path], None], *, shared: bool, anew: bool) -> Iterator[Path]:
        """Give the folder of a cache. `fill` makes FILES in a new one. With `anew`, its first use finds it new."""
        place = self._folder / key
        anew = anew and key not in self._used
        self._used.add(key)
        while True:
            exclusive = anew or not shared or not (place / WHOLE).exists()
            self._folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._folder.mkdir(mode=0o700, exist_ok=True)
            with _try_lock(place, exclusive=exclusive) as lock:
                if lock is not None and exclusive and (anew or not (place / WHOLE).exists()):
                    _remove(place)
                    place.mkdir(mode=0o700)
                    fill(place)
                    (place / WHOLE).touch()
                    anew = False
                    continue  # others may share it from now on
                if lock is not None and (place / WHOLE).exists():
                    os.utime(lock)
                    yield place / FILES
                    return
            self._proceed()
            time.sleep(WAIT_S)


def measure_cache_size(folder: Path) -> int:
    """Return the bytes in a cache, also of files that the site's own user may not read."""
    try:
        return measure_folder_bytes(folder, strict=True)
    except PermissionError:
        return folders.measure_folder_as_root(folder)


def delete_unused_caches(home: Path, unused_s: float) -> int:
    """Delete the caches that no command holds, and that none has used for so long. Return their size."""
    freed = 0
    for folder in (home / "work" / "volumes").glob(f"*/{CACHES_VOLUME}"):
        for file in folder.glob(f"*{LOCK}"):
            place = file.with_suffix("")
            try:
                with _try_lock(place, exclusive=True) as lock:
                    if lock is not None and os.fstat(lock).st_mtime <= time.time() - unused_s:
                        size = measure_cache_size(place)
                        _remove(place)
                        file.unlink()
                        freed += size
            except (ExecutorError, OSError) as error:
                logger.warning("the cache %s stays: %s", place, error)
        with suppress(OSError):  # it has other caches
            folder.rmdir()
    return freed


def _remove(place: Path) -> None:
    (place / WHOLE).unlink(missing_ok=True)
    if remove_folder(place):
        folders.remove_folder_as_root(place)


@contextmanager
def _try_lock(place: Path, *, exclusive: bool) -> Iterator[int | None]:
    """Give the open lock of a cache; None if somebody else has it, or has just deleted it."""
    path = place.with_suffix(LOCK)
    try:
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except FileNotFoundError:
        yield None
        return
    try:
        held = False
        if acquire_lock(file, shared=not exclusive, wait=False):
            with suppress(FileNotFoundError):
                held = os.path.samestat(os.fstat(file), path.stat())
        yield file if held else None
    finally:
        os.close(file)
