"""The gate that lets one writer at a time use a SQLite file, in a fair order for all threads and processes.

SQLite itself lets waiting writers in by chance: if the threads of one process write without a pause, another process
gets only a few writes a second. Here a writer waits in two queues: first among the threads of its process, in the order
of their requests, and then among the processes, with two lock files. A process holds `.turn` only while it waits for
`.gate`. So the waiting process is next, and the one that has just finished cannot get in before it.

Processes share the time and not the number of writes. A process with short writes may do several of them in its turn
(`TURN_S`), so that requests of people do not wait for a long step of the worker each time.

Both locks end with the process that holds them, so a killed writer blocks nobody.
"""

import fcntl
import itertools
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Final

from capabilities.rules.backoff import compute_backoff_s

# The pause between two tries to get a lock that another process holds. It grows from the first value to the last.
PAUSE_FIRST_S: Final = 0.0001
PAUSE_LAST_S: Final = 0.001
# For so long after a process got the gate, its next thread may write without a new turn. No write is interrupted.
TURN_S: Final = 0.03


class GateTimeoutError(Exception):
    """The writer did not get the gate in time."""


class FairLock:
    """A lock that threads get in the order of their requests.

    When a thread releases the lock, `leave` is called before the next thread gets it. Its argument says whether another
    thread is waiting.
    """

    def __init__(self, leave: Callable[[bool], None] = lambda _: None) -> None:
        self._leave = leave
        self._mutex = threading.Lock()
        self._busy = False
        self._waiting: deque[threading.Lock] = deque()

    def acquire(self, timeout_s: float) -> bool:
        """Wait for the lock, at most `timeout_s`; return whether the thread got it."""
        with self._mutex:
            if not self._busy:
                self._busy = True
                return True
            ticket = threading.Lock()
            ticket.acquire()
            self._waiting.append(ticket)
        try:
            served = ticket.acquire(timeout=timeout_s)
        except BaseException:
            # The wait was interrupted. If the thread has just got the lock, release it, because nobody else would.
            if not self._leave_queue(ticket):
                self.release()
            raise
        # After a timeout, the thread may still have got the lock just before this check.
        return served or not self._leave_queue(ticket)

    def _leave_queue(self, ticket: threading.Lock) -> bool:
        """Leave the queue; return False if the thread has already got the lock."""
        with self._mutex:
            if ticket not in self._waiting:
                return False
            self._waiting.remove(ticket)
            return True

    def release(self) -> None:
        """Pass the lock to the thread that has waited longest."""
        with self._mutex:
            self._leave(bool(self._waiting))
            if self._waiting:
                self._waiting.popleft().release()
            else:
                self._busy = False


class WriteGate:
    """The gate of the database file `path`. The lock files are beside it."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._reset()

    def _reset(self) -> None:
        """Reset the state, at the start and after a fork: the parent's locks do not belong to the child."""
        self._threads = FairLock(self._on_thread_release)
        self._gate_fd = -1
        self._turn_fd = -1
        self._held = (
            False  # whether this process holds the gate; only the thread that holds the lock may read it
        )
        self._turn_until = 0.0

    def acquire(self, timeout_s: float) -> None:
        """Take the gate. Raises `GateTimeoutError` if that takes longer than `timeout_s`."""
        deadline = time.monotonic() + timeout_s
        if not self._threads.acquire(timeout_s):
            raise GateTimeoutError(f"{self.path}: other threads have been writing for {timeout_s:g} s")
        if self._held:
            return
        try:
            if self._gate_fd < 0:
                self._turn_fd = _open(f"{self.path}.turn")
                self._gate_fd = _open(f"{self.path}.gate")
            _flock(
                self._turn_fd, deadline, f"{self.path}: other processes have been waiting for {timeout_s:g} s"
            )
            try:
                _flock(
                    self._gate_fd,
                    deadline,
                    f"{self.path}: another process has been writing for {timeout_s:g} s",
                )
            finally:
                fcntl.flock(self._turn_fd, fcntl.LOCK_UN)
            self._held, self._turn_until = True, time.monotonic() + TURN_S
        except BaseException:
            self._threads.release()
            raise

    def release(self) -> None:
        """Give the gate back: to this process's next thread if its turn is not over, else to other processes."""
        self._threads.release()

    def _on_thread_release(self, waited_for: bool) -> None:
        if self._held and (not waited_for or time.monotonic() >= self._turn_until):
            self._held = False
            fcntl.flock(self._gate_fd, fcntl.LOCK_UN)

    def close_inherited(self) -> None:
        """Close the parent's lock files in a forked child without unlocking them, and reset the state."""
        for descriptor in (self._gate_fd, self._turn_fd):
            if descriptor >= 0:
                os.close(descriptor)
        self._reset()


_GATES: dict[str, WriteGate] = {}
_mutex = threading.Lock()


def get_write_gate(path: str) -> WriteGate:
    """Return the process's only gate for the database file `path`."""
    real = os.path.realpath(path)
    with _mutex:
        return _GATES.setdefault(real, WriteGate(real))


def _open(path: str) -> int:
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)


def _flock(descriptor: int, deadline: float, timeout_message: str) -> None:
    # flock has no timeout, so try again and again. Only one thread of each process does this.
    for retries in itertools.count():
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() >= deadline:
                raise GateTimeoutError(timeout_message) from None
            time.sleep(compute_backoff_s(retries, PAUSE_FIRST_S, PAUSE_LAST_S))
        else:
            return


def _after_fork() -> None:
    global _mutex
    _mutex = threading.Lock()
    for gate in _GATES.values():
        gate.close_inherited()


os.register_at_fork(after_in_child=_after_fork)
