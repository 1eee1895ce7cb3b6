"""Parts of the worker's pool: each kind of slow task may take only some of Celery's threads.

So a silent registry or site never delays a stop or a sweep. A task that finds no room returns at once, and its row
still says what is due. The worker sends the task again when there is room. If the worker ends first, the sweep does.
"""

import contextvars
import functools
import threading
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from celery import current_task
from celery.signals import celeryd_after_setup, task_postrun
from django.db.models import Model, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.rules.supplies import Holder, Holdings, compute_holder_limit
from node.wake import enqueue_now
from workers.runtime.task_locks import is_sent_by_beat

SPARE_THREADS: Final = 2
# `holder` reads the database. A thousand messages at once must not open more connections than PostgreSQL accepts.
LOOKUPS: Final = threading.Semaphore(4)


@dataclass(frozen=True, slots=True)
class Lane:
    """A kind of task, of which `limit` may run at once in one worker.

    A small pool has less room: a kind gets half of what the other kinds leave. The last threads are for short tasks,
    and for the kinds that are `urgent`.
    """

    name: str
    limit: int
    urgent: bool = False

    def __call__[**P](
        self, holder: Callable[..., Holder] = lambda *_: ()
    ) -> Callable[[Callable[P, None]], Callable[P, None]]:
        """Decorate the function of a task. `holder` gets its arguments, and says whose room in the lane it takes."""

        def decorate(work: Callable[P, None]) -> Callable[P, None]:
            @functools.wraps(work)
            def task(*args: P.args, **kwargs: P.kwargs) -> None:
                if not current_task or current_task.request.called_directly:
                    return work(*args, **kwargs)
                queue = (current_task.request.delivery_info or {}).get("routing_key") or ""
                with LOOKUPS:
                    call = TaskCall(current_task.name, args, queue, self, holder(*args))
                if POOL.try_enter(call):
                    try:
                        work(*args, **kwargs)
                    finally:
                        for waiting in POOL.leave(call):
                            waiting.send()
                return None

            return task

        return decorate


@dataclass(frozen=True, slots=True)
class TaskCall:
    """A task with its arguments. `context` has the ids of the request for which it works."""

    task: str
    args: tuple[object, ...]
    queue: str
    lane: Lane
    holder: Holder
    context: contextvars.Context = field(default_factory=contextvars.copy_context)

    @property
    def key(self) -> tuple[str, str]:
        """Calls with the same key do the same work."""
        return _key(self.task, self.args)

    def send(self) -> None:
        """Send the task through the broker again."""
        self.context.run(enqueue_now, self.task, *self.args, queue=self.queue)


def _key(task: str, args: tuple[object, ...]) -> tuple[str, str]:
    return task, repr(args)


class LanePool:
    """Counts the calls that run in a pool of `size` threads, and remembers those that it has turned away."""

    def __init__(self, size: int) -> None:
        self.size = size
        self._lock = threading.Lock()
        self._running: set[tuple[str, str]] = set()
        self._waiting: dict[tuple[str, str], TaskCall] = {}
        self._held: defaultdict[Lane, Holdings] = defaultdict(Holdings)

    def try_enter(self, call: TaskCall) -> bool:
        """Return whether the call may run now. One that already runs is repeated afterwards, once."""
        with self._lock:
            if not self._has_capacity(call):
                self._waiting.setdefault(call.key, call)
                return False
            self._waiting.pop(call.key, None)
            self._add(call)
            return True

    def leave(self, call: TaskCall) -> list[TaskCall]:
        """Free the thread of a call, and return the waiting calls that now fit."""
        with self._lock:
            self._remove(call)
        return self.pop_runnable()

    def pop_runnable(self) -> list[TaskCall]:
        """Return the waiting calls that fit, oldest first. They wait no longer."""
        with self._lock:
            fitting = []
            for waiting in self._waiting.values():
                if self._has_capacity(waiting):
                    self._add(waiting)
                    fitting.append(waiting)
            # No room is kept for them, because the broker may lose them or give them to another worker.
            for waiting in fitting:
                self._remove(waiting)
                del self._waiting[waiting.key]
            return fitting

    def has_call(self, task: str, *args: object) -> bool:
        """Return whether this call runs or waits here."""
        return (key := _key(task, args)) in self._running or key in self._waiting

    def count_running(self, kind: Lane) -> int:
        """Return how many calls of a kind run."""
        with self._lock:
            return self._held[kind].count_held(())

    def _has_capacity(self, call: TaskCall) -> bool:
        held = self._held[call.lane]
        others = len(self._running) - held.count_held(())
        size = self.size if call.lane.urgent else self.size - SPARE_THREADS
        capacity = compute_holder_limit(size, others)
        if call.holder and not call.lane.urgent:
            # Two holders cannot share one thread: the hanging pull of one would stop the starts of all.
            capacity = max(capacity, min(2, size - others))
        limit = min(call.lane.limit, capacity)
        # Even the smallest pool runs one call at a time.
        return not self._running or (call.key not in self._running and held.has_capacity(call.holder, limit))

    def _add(self, call: TaskCall) -> None:
        self._running.add(call.key)
        self._held[call.lane].add(call.holder)

    def _remove(self, call: TaskCall) -> None:
        self._running.remove(call.key)
        self._held[call.lane].add(call.holder, -1)


POOL: Final = LanePool(NUMBERS.worker_threads)
# Steps of deployments wait only for the database, so more at once would not be faster.
STEPS: Final = Lane("steps", NUMBERS.steps_at_once, urgent=True)
# For short messages to other sites, each of which may be silent.
PEER_REQUESTS: Final = Lane("asks", NUMBERS.peer_hellos_at_once)


@celeryd_after_setup.connect
def record_pool_size(instance: Any, **_: object) -> None:
    """Note the size of the pool, which `--concurrency` may have changed."""
    POOL.size = instance.concurrency


@task_postrun.connect
def send_waiting(**_: object) -> None:
    """After each periodic task, send the waiting calls that have room.

    The calls before them may have gone to another worker or been lost. Then none ends here, and no sweep sends them.
    """
    if is_sent_by_beat():
        for waiting in POOL.pop_runnable():
            waiting.send()


def build_holder_lookup(
    model: type[Model], column: str = "owner_id", key: str = "pk"
) -> Callable[[object], Holder]:
    """Return the `holder` for tasks whose argument is the `key` of a row: it is the value of that row's `column`."""
    rows: QuerySet[Model] = QuerySet(model)
    return lambda value: rows.filter(**{key: value}).values_list(column).first() or ()


def send_once(task: str, *args: object, queue: str) -> None:
    """Send a task that a sweep has found due, unless this worker has it: a thousand waiting rows cost no messages."""
    if not POOL.has_call(task, *args):
        enqueue_now(task, *args, queue=queue)
