"""Puts the standard library's clocks, threads and random numbers under the control of a scheduler."""

import fcntl
import math
import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures import wait as wait_for_futures
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from functools import partial
from typing import Any
from unittest.mock import patch
from weakref import WeakKeyDictionary

import time_machine

from tests.support.simulation.scheduler import NS, Scheduler, Signal

# The monotonic clocks begin here, because code takes 0 for "long ago".
UPTIME_NS = 100_000 * NS
FILE_LOCK_POLL_S = 0.05


@contextmanager
def simulate_standard_library(scheduler: Scheduler, start: datetime, seed: object) -> Iterator[None]:
    """Apply the replacements to the calling thread. Threads that earlier tests have left keep the originals."""
    own_thread = threading.get_ident()

    def replace(owner: object, name: str, simulated: Callable[..., Any]) -> None:
        original = getattr(owner, name)

        def choose(*args: Any, **kwargs: Any) -> Any:
            return (simulated if threading.get_ident() == own_thread else original)(*args, **kwargs)

        stack.enter_context(patch.object(owner, name, choose))

    def read_monotonic_ns() -> int:
        return UPTIME_NS + scheduler.read_clock_ns()

    def read_monotonic_s() -> float:
        return read_monotonic_ns() / NS

    def read_wall_clock_ns() -> int:
        return start_ns + scheduler.read_clock_ns() + int(scheduler.process.clock_offset_s * NS)

    with ExitStack() as stack:
        start_ns = int(start.timestamp()) * NS
        traveller = stack.enter_context(time_machine.travel(start, tick=False))
        traveller.time_ns = read_wall_clock_ns
        replace(time, "monotonic", read_monotonic_s)
        replace(time, "monotonic_ns", read_monotonic_ns)
        replace(time, "clock_gettime", lambda clock: read_monotonic_s())
        replace(time, "sleep", scheduler.sleep)

        # Events, semaphores, queues and futures all wait in `Condition.wait`, which uses these two.
        replace(threading, "_time", read_monotonic_s)
        replace(threading, "_allocate_lock", partial(_WaiterLock, scheduler))
        threads = _Threads(scheduler)
        replace(threading.Thread, "start", threads.start)
        replace(threading.Thread, "join", threads.join)
        replace(ThreadPoolExecutor, "submit", threads.submit)
        replace(ThreadPoolExecutor, "shutdown", threads.shut_down)
        replace(fcntl, "flock", partial(_lock_file, fcntl.flock))

        entropy = random.Random(f"entropy {seed}")
        replace(os, "urandom", entropy.randbytes)
        replace(random, "_urandom", entropy.randbytes)
        stack.callback(random.setstate, random.getstate())
        random.seed(f"random {seed}")
        yield


class _WaiterLock:
    """The lock that `Condition.wait` takes twice, and that `Condition.notify` releases."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._signal = Signal(scheduler)
        self._is_taken = False

    def acquire(self, blocking: bool = True, timeout: float = math.inf) -> bool:
        if not self._is_taken:
            self._is_taken = True
            return True
        return self._signal.wait(timeout) if blocking else self._signal.is_set

    def release(self) -> None:
        self._signal.set()


class _Threads:
    """Runs threads, and the calls of thread pools, in the process that starts them. A pool has no size."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._ends: WeakKeyDictionary[threading.Thread, threading.Event] = WeakKeyDictionary()
        self._futures: WeakKeyDictionary[ThreadPoolExecutor, list[Future[Any]]] = WeakKeyDictionary()

    def start(self, thread: threading.Thread) -> None:
        end = self._ends[thread] = threading.Event()

        def run() -> None:
            try:
                thread.run()
            finally:
                end.set()

        self._scheduler.spawn(self._scheduler.process, thread.name, run)

    def join(self, thread: threading.Thread, timeout: float | None = None) -> None:
        self._ends[thread].wait(timeout)

    def submit(self, pool: ThreadPoolExecutor, work: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        future: Future[Any] = Future()
        self._futures[pool] = [*(other for other in self._futures.get(pool, ()) if not other.done()), future]

        def run() -> None:
            if not future.set_running_or_notify_cancel():
                return
            try:
                future.set_result(work(*args, **kwargs))
            except (Exception, SystemExit) as error:  # noqa: BLE001 - as in a real pool, the future has it
                future.set_exception(error)

        self._scheduler.spawn(self._scheduler.process, "pool", run)
        return future

    def shut_down(self, pool: ThreadPoolExecutor, wait: bool = True, *, cancel_futures: bool = False) -> None:
        futures = self._futures.pop(pool, [])
        if cancel_futures:
            for future in futures:
                future.cancel()
        if wait:
            wait_for_futures(futures)


def _lock_file(flock: Callable[[Any, int], None], file: Any, operation: int) -> None:
    """Poll, because the holder cannot run while this thread blocks in the kernel."""
    while not operation & (fcntl.LOCK_NB | fcntl.LOCK_UN):
        with suppress(BlockingIOError):
            return flock(file, operation | fcntl.LOCK_NB)
        time.sleep(FILE_LOCK_POLL_S)
    return flock(file, operation)
