"""Threads beside Celery's pool, for what holds a connection open or must go on without the broker.

`docs/architecture.md` lists them. Everything else is a task.
"""

from __future__ import annotations

import contextvars
import logging
import threading
from collections.abc import Callable

from django.db import connections

logger = logging.getLogger(__name__)
Work = Callable[[], object]


def in_thread(name: str, work: Work) -> None:
    """Do `work` in a new thread, which has the caller's ids in its log lines and does not delay the process's end."""

    def run() -> None:
        try:
            work()
        except Exception:
            logger.exception("in the thread %s", name)
        finally:
            connections.close_all()

    threading.Thread(target=contextvars.copy_context().run, args=(run,), name=name, daemon=True).start()
