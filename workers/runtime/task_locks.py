"""Keeps a task from running twice at once with the same arguments, in all workers of a home.

The lock is a `flock` in the home. The kernel frees it when its process ends, so a killed worker blocks nothing.
"""

import functools
import hashlib
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final

from celery import current_task
from django.conf import settings

from capabilities.rules.file_locks import hold_file_lock_if_free

LEFT_OVER_S: Final = 24 * 3600


def is_sent_by_beat() -> bool:
    """Say whether this thread runs a task that beat has sent."""
    return bool(current_task and (current_task.request.headers or {}).get("celery_beat_task"))


def run_exclusively[**P](work: Callable[P, None]) -> Callable[P, None]:
    """Return at once while another run has not ended, so that a slow engine does not occupy every thread.

    If a wake-up was turned away, the other run is repeated: it may have read the rows before they changed. What beat
    has sent is only skipped, because the next message follows.
    """

    @functools.wraps(work)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> None:
        digest = hashlib.sha256(repr((args, kwargs)).encode()).hexdigest()[:32]
        lock = settings.DMS_HOME.path("run", "tasks", f"{work.__module__}.{work.__name__}.{digest}")
        rerun_marker = lock.with_name(f"{lock.name}.wanted")
        woken = not is_sent_by_beat()
        while True:
            with ExitStack() as stack:
                try:
                    if woken:
                        # This comes before the try to lock: the other run looks for the file after it has unlocked.
                        lock.parent.mkdir(mode=0o700, exist_ok=True)
                        rerun_marker.touch()
                    if not stack.enter_context(hold_file_lock_if_free(lock)):
                        return
                except OSError:
                    work(*args, **kwargs)  # the disk is full, and this task may be the one that frees it
                    return
                rerun_marker.unlink(missing_ok=True)
                work(*args, **kwargs)
            if not rerun_marker.exists():
                return
            woken = False

    return wrapper


def remove_stale_task_locks() -> None:
    """Delete the files of runs that were killed or failed, and whose arguments have not come again."""
    for path in settings.DMS_HOME.path("run", "tasks").glob("*"):
        with suppress(FileNotFoundError):
            if path.stat().st_mtime < time.time() - LEFT_OVER_S:
                with hold_file_lock_if_free(path):
                    pass
