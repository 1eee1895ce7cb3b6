"""Thread pools of the worker for slow work, such as starts with their image pulls, stops, and storing logs.

Celery's threads only hand work over to them, so that a slow registry never delays a shutdown or a deadline. If such a
thread dies, nothing is lost: the rows say what remains to be done, and the sweep hands it over again.
"""

from __future__ import annotations

import contextvars
import functools
import heapq
import itertools
import logging
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable
from contextlib import suppress

from django.db import close_old_connections, connections

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.supplies import Holder, Holdings

logger = logging.getLogger(__name__)
IDLE_S = 60.0
# For short work in bursts. Each thread has a connection to the database, and PostgreSQL accepts only a hundred.
BURST_IDLE_S = 2.0

Work = Callable[[], object]


class ThreadPool:
    """Runs work in at most `limit` daemon threads. They start on demand, and end after `idle_s` without work.

    Work of a holder waits while they have their part of the threads (`capabilities.rules.supplies`).
    """

    def __init__(self, name: str, *, limit: int, idle_s: float = IDLE_S, again: bool = False) -> None:
        """With `again`, work that arrives while work with the same key runs is done afterwards, once."""
        self._name = name
        self._again: dict[Hashable, Work] | None = {} if again else None
        self._limit = limit
        self._idle_s = idle_s
        self._condition = threading.Condition()
        self._waiting: OrderedDict[Hashable, Work] = OrderedDict()
        self._running: set[Hashable] = set()
        self._holders: dict[Hashable, Holder] = {}  # of the work that waits or runs
        self._busy = Holdings()
        self._threads = 0

    def take(self, key: Hashable, work: Work, holder: Holder = ()) -> bool:
        """Do `work` soon and return at once; False when work with the same key is already waiting or running."""
        with self._condition:
            if key in self._waiting or key in self._running:
                if self._again is not None and key in self._running:
                    self._again[key] = functools.partial(contextvars.copy_context().run, work)
                return False
            # The thread inherits the caller's context, such as the ids in log lines.
            self._waiting[key] = functools.partial(contextvars.copy_context().run, work)
            self._holders[key] = holder
            self._staff()
            if not self._threads:
                del self._waiting[key], self._holders[key]
                return False
        return True

    def _due(self) -> Hashable | None:
        """Return the key of the oldest waiting work whose holder may have another thread."""
        return next(
            (key for key in self._waiting if self._busy.has_room(self._holders[key], self._limit)), None
        )

    def _staff(self) -> None:
        """Find a thread for the work that is due. That thread does the same for the work after it."""
        if self._due() is None:
            return
        if self._threads > len(self._running):
            self._condition.notify()
        elif self._threads < self._limit:
            # If no more threads are possible, an existing one does the work, or the sweep.
            with suppress(RuntimeError):
                threading.Thread(target=self._run, name=f"{self._name}-thread", daemon=True).start()
                self._threads += 1

    @property
    def at_rest(self) -> bool:
        """Whether no work is waiting or running."""
        return not self._waiting and not self._running

    def _next(self) -> tuple[Hashable, Work] | None:
        with self._condition:
            if not self._condition.wait_for(lambda: self._due() is not None, self._idle_s):
                self._threads -= 1
                return None
            key = self._due()
            work = self._waiting.pop(key)
            self._running.add(key)
            self._busy.add(self._holders[key])
            self._staff()
            return key, work

    def _run(self) -> None:
        while (taken := self._next()) is not None:
            key, work = taken
            try:
                close_old_connections()
                work()
            except Exception:  # the sweep hands the work over again, and the thread must survive a bad row
                logger.exception("%s of %s", self._name, key)
            finally:
                with self._condition:
                    self._running.discard(key)
                    self._busy.add(self._holders[key], -1)
                    if self._again and key in self._again:
                        self._waiting[key] = self._again.pop(key)
                    else:
                        del self._holders[key]
                close_old_connections()
        connections.close_all()


class Later:
    """Runs short work after a pause. One daemon thread waits for all of it; it starts with the first."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._condition = threading.Condition()
        self._due: list[tuple[float, int, Work]] = []
        self._numbers = itertools.count()  # the order of work that is due at the same moment
        self._started = False

    def take(self, after_s: float, work: Work) -> None:
        """Run `work` in `after_s` seconds. It must not wait for anything."""
        with self._condition:
            heapq.heappush(self._due, (time.monotonic() + after_s, next(self._numbers), work))
            if not self._started:
                threading.Thread(target=self._run, name=self._name, daemon=True).start()
                self._started = True
            self._condition.notify()

    def _next(self) -> Work:
        with self._condition:
            while not self._due or (left := self._due[0][0] - time.monotonic()) > 0:
                self._condition.wait(left if self._due else None)
            return heapq.heappop(self._due)[-1]

    def _run(self) -> None:
        while True:
            work = self._next()
            try:
                work()
            except Exception:  # the thread must survive
                logger.exception("%s", self._name)


STARTS = ThreadPool("start", limit=NUMBERS.starts_at_once)
ENDS = ThreadPool("end", limit=NUMBERS.ends_at_once)
