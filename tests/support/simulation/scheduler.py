"""The simulated clock, and threads that take turns on it.

A thread is a greenlet. It runs until it waits, and the clock jumps to the next timer once all threads wait. The test
is a thread too: while it waits, it runs the others.
"""

import heapq
import itertools
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from greenlet import GreenletExit, getcurrent, greenlet

NS = 1_000_000_000
# As on a real clock, no two readings are equal.
READING_NS = 1_000
# Shorter waits, such as a message's way, keep their length when the clock moves in coarse steps.
SHORT_WAIT_NS = NS // 10


class Killed(GreenletExit):
    """Unwinds a thread whose process has been killed."""


class Process:
    """Threads that are frozen and killed together. A subclass gives them memory of their own."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_dead = False
        self.is_frozen = False
        self.clock_offset_s = 0.0
        self.threads: dict[Thread, None] = {}
        self.postponed: list[Thread] = []

    def enter(self) -> None:
        """Prepare for a thread of this process to run."""

    def leave(self) -> None:
        """Undo `enter`."""

    def check_wait(self) -> None:
        """Raise if the running thread must not let others run now."""

    def raise_if_dead(self) -> None:
        """Keep the `finally` blocks of a killed process from having an effect."""
        if self.is_dead:
            raise Killed


class Thread(greenlet):
    process: Process
    name: str


@dataclass(order=True, slots=True)
class Timer:
    due_ns: int
    number: int
    action: Callable[[], object] | None = field(compare=False)

    def cancel(self) -> None:
        self.action = None


class Scheduler:
    def __init__(self) -> None:
        self.now_ns = 0
        # If set, the clock moves in multiples of this, and timers fire late.
        self.step_ns = 0
        self.outside = self.process = Process("the test")
        self.errors: list[BaseException] = []
        self._timers: list[Timer] = []
        self._numbers = itertools.count()
        self._main = getcurrent()

    @property
    def now_s(self) -> float:
        return self.now_ns / NS

    def read_clock_ns(self) -> int:
        self.now_ns += READING_NS
        return self.now_ns

    def switch_process(self, process: Process) -> Process:
        """Let the running code belong to `process`, and return the previous one."""
        previous = self.process
        if process is not previous:
            previous.leave()
            self.process = process
            process.enter()
        return previous

    def call_later(self, delay_s: float, action: Callable[[], object]) -> Timer:
        """Call `action` between two turns. It must not wait."""
        timer = Timer(self.now_ns + math.ceil(max(0.0, delay_s) * NS), next(self._numbers), action)
        heapq.heappush(self._timers, timer)
        return timer

    def spawn(self, process: Process, name: str, work: Callable[[], object]) -> None:
        """Run `work` in a new thread of the process."""
        thread = Thread(partial(self._run_thread, process, work), self._main)
        thread.process, thread.name = process, name
        process.threads[thread] = None
        self._wake(thread)

    def sleep(self, seconds: float) -> None:
        Signal(self).wait(seconds)

    def kill(self, process: Process) -> None:
        """End all threads of the process. If the caller is one, it goes on until it has its next effect."""
        process.is_dead, process.is_frozen = True, False
        for thread in process.threads:
            self._wake(thread)

    def thaw(self, process: Process) -> None:
        process.is_frozen = False
        for thread in process.postponed:
            self._wake(thread)
        process.postponed.clear()

    def get_next_due_ns(self) -> float:
        """Return when the next timer fires."""
        while self._timers and self._timers[0].action is None:
            heapq.heappop(self._timers)
        return self._timers[0].due_ns if self._timers else math.inf

    def wait_for(self, is_over: Callable[[], bool]) -> None:
        """Let other threads run. Whoever makes `is_over` true must `wake` the caller."""
        process = self.process
        process.raise_if_dead()
        process.check_wait()
        try:
            while not is_over():
                if getcurrent() is self._main:
                    self._fire_next_timer()
                else:
                    self._main.switch()
                    process.raise_if_dead()
        finally:
            self.switch_process(process)

    def wake(self, thread: greenlet) -> None:
        if isinstance(thread, Thread):
            self._wake(thread)

    def _wake(self, thread: Thread) -> None:
        self.call_later(0, partial(self._resume, thread))

    def _resume(self, thread: Thread) -> None:
        if thread.process.is_frozen:
            thread.process.postponed.append(thread)
        elif not thread.dead:
            self.switch_process(thread.process)
            thread.switch()

    def _run_thread(self, process: Process, work: Callable[[], object]) -> None:
        try:
            process.raise_if_dead()
            work()
        except Killed, SystemExit:
            pass
        except Exception as error:  # noqa: BLE001 - the test raises it
            if not process.is_dead:
                self.errors.append(error)
        finally:
            del process.threads[getcurrent()]

    def _fire_next_timer(self) -> None:
        assert self.get_next_due_ns() < math.inf, "deadlock: every thread waits, and no timer is set"
        timer = heapq.heappop(self._timers)
        if self.step_ns and timer.due_ns > self.now_ns + SHORT_WAIT_NS:
            self.now_ns = math.ceil(timer.due_ns / self.step_ns) * self.step_ns
        self.now_ns = max(self.now_ns, timer.due_ns)
        assert timer.action
        timer.action()


class Signal:
    """Something that happens once, and for which one thread waits."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._waiter: greenlet | None = None
        self._is_over = False
        self.is_set = False

    def set(self) -> None:
        self.is_set = True
        self._end_wait()

    def wait(self, timeout_s: float = math.inf) -> bool:
        """Return whether the signal was set in time."""
        self._waiter = getcurrent()
        timer = self._scheduler.call_later(timeout_s, self._end_wait) if timeout_s < math.inf else None
        try:
            self._scheduler.wait_for(lambda: self._is_over)
        finally:
            self._waiter = None
            if timer:
                timer.cancel()
        return self.is_set

    def _end_wait(self) -> None:
        if self._waiter is not None and not self._is_over:
            self._scheduler.wake(self._waiter)
        self._is_over = True
