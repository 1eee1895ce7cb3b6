"""File locks, by which the processes of a home divide work. The kernel frees a lock when its process ends."""

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO


def lock_file_until_exit(path: Path, *, wait: bool = False) -> bool:
    """Lock a file until this process ends, and write the pid into it. Return False if another process has the lock."""
    file = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(file, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
    except BlockingIOError:
        os.close(file)
        return False
    with suppress(OSError):  # a full disk
        os.pwrite(file, f"{os.getpid():<10}\n".encode(), 0)
    return True


@contextmanager
def hold_file_lock(path: Path, *, shared: bool = False) -> Iterator[None]:
    """Wait for the lock of a file, and hold it. Several may hold it `shared` at once."""
    path.parent.mkdir(parents=True, exist_ok=True)
    handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        fcntl.flock(handle, fcntl.LOCK_SH if shared else fcntl.LOCK_EX)
        yield
    finally:
        os.close(handle)


@contextmanager
def hold_file_lock_if_free(path: Path) -> Iterator[bool]:
    """Hold the lock of a file if it is free, and delete the file afterwards."""
    file = try_lock_file(path)
    if file is None:
        yield False
        return
    with file:
        try:
            yield True
        finally:
            path.unlink(missing_ok=True)


@contextmanager
def hold_file_lock_when_free(path: Path, wait: Callable[[], object]) -> Iterator[None]:
    """Hold the lock of a file, and delete the file afterwards. `wait` pauses between tries, or raises to give up."""
    while True:
        with hold_file_lock_if_free(path) as is_held:
            if is_held:
                yield
                return
        wait()


def is_file_locked(path: Path) -> bool:
    """Say whether somebody holds the exclusive lock of a file. Two who ask at once do not see each other."""
    with suppress(FileNotFoundError), path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def try_lock_file(path: Path) -> IO[bytes] | None:
    """Return the file, created if need be, with its lock; None if somebody else has the lock."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    while True:
        file = path.open("ab")
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            file.close()
            return None
        with suppress(FileNotFoundError):  # the holder before has deleted it since it was opened
            if os.path.samestat(os.fstat(file.fileno()), path.stat()):
                return file
        file.close()
