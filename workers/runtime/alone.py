"""Keeps a task from running twice at once with the same arguments, in all workers of a home.

The lock is a `flock` in the home. The kernel frees it when its process ends, so a killed worker blocks nothing.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable
from contextlib import ExitStack
from typing import ParamSpec

from celery import current_task
from django.conf import settings

from node.workers.locks import locked_if_free

P = ParamSpec("P")


def alone(work: Callable[P, None]) -> Callable[P, None]:
    """Return at once while another run has not ended, so that a slow engine does not occupy every thread.

    If a wake-up was turned away, the other run is repeated: it may have read the rows before they changed. What beat
    has sent is only skipped, because the next message follows.
    """

    @functools.wraps(work)
    def turn(*args: P.args, **kwargs: P.kwargs) -> None:
        digest = hashlib.sha256(repr((args, kwargs)).encode()).hexdigest()[:32]
        lock = settings.DMS_HOME.path("run", "tasks", f"{work.__module__}.{work.__name__}.{digest}")
        wanted = lock.with_name(f"{lock.name}.wanted")
        woken = not (current_task and (current_task.request.headers or {}).get("celery_beat_task"))
        while True:
            with ExitStack() as held:
                try:
                    if woken:
                        # This comes before the try to lock: the other run looks for the file after it has unlocked.
                        lock.parent.mkdir(mode=0o700, exist_ok=True)
                        wanted.touch()
                    if not held.enter_context(locked_if_free(lock)):
                        return
                except OSError:
                    work(*args, **kwargs)  # the disk is full, and this task may be the one that frees it
                    return
                wanted.unlink(missing_ok=True)
                work(*args, **kwargs)
            if not wanted.exists():
                return
            woken = False

    return turn
