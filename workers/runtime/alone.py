"""Keeps a task from running twice at once, in all workers of a home.

The lock is a `flock` in the home. The kernel frees it when its process ends, so a killed worker blocks nothing.
"""

from __future__ import annotations

import fcntl
import functools
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from celery import current_task
from django.conf import settings


def alone(work: Callable[[], None]) -> Callable[[], None]:
    """Return at once while another run has not ended, so that a slow engine does not occupy every thread.

    If a wake-up was turned away, the other run is repeated: it may have read the rows before they changed. What beat
    has sent is only skipped, because the next message follows.
    """

    @functools.wraps(work)
    def turn() -> None:
        lock = settings.DMS_HOME.path("run", "tasks", f"{work.__module__}.{work.__name__}")
        wanted = lock.with_name(f"{lock.name}.wanted")
        try:
            file = _opened(lock)
        except OSError:
            work()  # the disk is full, and this task may be the one that frees it
            return
        try:
            if not (current_task and (current_task.request.headers or {}).get("celery_beat_task")):
                # This comes before the try to lock: the other run looks for the file after it has unlocked.
                with suppress(OSError):
                    wanted.touch()
            while _locked(file):
                wanted.unlink(missing_ok=True)
                work()
                fcntl.flock(file, fcntl.LOCK_UN)
                if not wanted.exists():
                    return
        finally:
            os.close(file)

    return turn


def _opened(lock: Path) -> int:
    lock.parent.mkdir(mode=0o700, exist_ok=True)
    return os.open(lock, os.O_RDONLY | os.O_CREAT, 0o600)


def _locked(file: int) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
