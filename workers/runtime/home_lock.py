"""Locks for the work that only one worker of a home may do. The kernel frees a lock when its holder ends."""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress

from django.conf import settings


class HomeLock:
    """The lock `run/NAME.lock`. Its holder keeps it until the process ends, and the file has the holder's pid."""

    def __init__(self, name: str) -> None:
        path = settings.DMS_HOME.path("run", f"{name}.lock")
        self._file = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)

    def take(self, *, wait: bool) -> bool:
        """Take the lock. Without `wait`, return False if another process holds it."""
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
        except BlockingIOError:
            return False
        with suppress(OSError):  # a full disk
            os.pwrite(self._file, f"{os.getpid():<10}\n".encode(), 0)
        return True
