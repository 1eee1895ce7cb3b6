"""Argon2id password hashes, made a few at once in low-priority helper processes.

A hash is expensive by design, and everybody can request one at the login page. Three limits bound the cost: a hash uses
one lane and therefore one core, only `count_hash_slots()` hashes run at once, and they run in processes of a lower
priority, so that pages do not wait for them. Threads would not help: a thread that holds Python's lock without a core
stops all others. Attempts beyond the queue are refused. `gate.py` decides earlier, at a lower cost, which attempts
get here.
"""

import json
import os
import queue
import select
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from math import ceil
from typing import Any

from django.contrib.auth.hashers import Argon2PasswordHasher

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.password import helper as hashing

# The web server uses one core at a time, so more hashes at once would only take cores from workloads.
SLOTS_MAX = 4


def count_hash_slots() -> int:
    """Return how many passwords are hashed at once: half the cores, unless a number sets it."""
    return NUMBERS.password_hashes_at_once or max(1, min(SLOTS_MAX, len(os.sched_getaffinity(0)) // 2))


class Hasher(Argon2PasswordHasher):
    """Argon2id with this site's cost. Hashes of another cost still work, and are replaced at the next login."""

    algorithm = "argon2"
    time_cost = NUMBERS.password_passes
    memory_cost = NUMBERS.password_memory_kib
    parallelism = 1

    def encode(self, password: str, salt: str) -> str:
        """Hash a password; raise Refusal `too_many_logins` if too many others wait, or it takes too long."""
        cost = {"passes": self.time_cost, "memory_kib": self.memory_cost}
        return f"{self.algorithm}{run_hash_request({'secret': password, 'salt': salt, **cost})}"

    def verify(self, password: str, encoded: str) -> bool:
        """Check a password; raise Refusal as `encode` does."""
        return run_hash_request({"secret": password, "encoded": encoded.removeprefix(self.algorithm)}) is True


class HelperExitedError(Exception):
    """The helper process has ended; the caller can start another one."""


class HashProcess:
    """One process that hashes. It starts with the first request, and again after it has ended."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None

    def send_request(self, request: dict[str, object], deadline: float) -> Any:
        """Return the answer; after the deadline (monotonic), end the process and raise TimeoutError."""
        for _ in range(2):
            try:
                return self._send_request_once(request, deadline)
            except HelperExitedError, BrokenPipeError:
                # The process had no work and ended just before this request.
                self.kill()
        raise RuntimeError("the process that hashes passwords ends at once; see the log of the web process")

    def _send_request_once(self, request: dict[str, object], deadline: float) -> Any:
        process = self._process = self._process or _start_helper_process()
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(json.dumps(request).encode() + b"\n")
        # `select` does not support the high descriptor numbers of a busy site.
        poller = select.poll()
        poller.register(process.stdout, select.POLLIN)
        if not poller.poll(max(0.0, deadline - time.monotonic()) * 1000):
            self.kill()
            raise TimeoutError
        line = process.stdout.readline()
        if not line:
            raise HelperExitedError
        return json.loads(line)

    def kill(self) -> None:
        """Kill the process, even while it works."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.communicate()


def _start_helper_process() -> subprocess.Popen[bytes]:
    arguments = [str(NUMBERS.password_helper_idle_s), str(NUMBERS.password_nice)]
    # The helper's input ends when this process ends in any way, and then the helper ends. Ctrl-C does not reach it.
    # It must stay in this session: on desktops, Linux compares nice values only within a session (autogroups).
    return subprocess.Popen(
        [sys.executable, "-I", hashing.__file__, *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
        process_group=0,
    )


_queue_slots = threading.BoundedSemaphore(NUMBERS.password_checks_at_once)


_in_process: ContextVar[bool] = ContextVar("alone", default=False)


@contextmanager
def hash_in_this_process() -> Iterator[None]:
    """Hash and check passwords in this process, however long that takes."""
    token = _in_process.set(True)
    try:
        yield
    finally:
        _in_process.reset(token)


def run_hash_request(request: dict[str, object]) -> Any:
    """Ask the next free helper and return its answer; raise Refusal if too many others wait, or it takes too long."""
    if _in_process.get():
        return hashing.hash_or_verify(request)
    if not _queue_slots.acquire(blocking=False):
        raise build_too_many_logins_refusal()
    deadline = time.monotonic() + NUMBERS.password_wait_s
    try:
        helper = _get_helper_pool().get(timeout=NUMBERS.password_wait_s)
        try:
            return helper.send_request(request, deadline)
        finally:
            _get_helper_pool().put(helper)
    except queue.Empty, TimeoutError:
        raise build_too_many_logins_refusal() from None
    finally:
        _queue_slots.release()


def build_too_many_logins_refusal() -> Refusal:
    """Return the refusal of an attempt beyond the limit, with the seconds to wait."""
    wait_s = ceil(NUMBERS.password_checks_at_once / NUMBERS.password_checks_per_s)
    return Refusal(
        "too_many_logins",
        "too many passwords are being checked at this moment",
        status=429,
        hint=f"try again in {wait_s} s",
        retry_after_s=wait_s,
    )


@cache
def _get_helper_pool() -> queue.LifoQueue[HashProcess]:
    # The helper used last is used first, so that a quiet site's other helpers end.
    pool: queue.LifoQueue[HashProcess] = queue.LifoQueue()
    for _ in range(count_hash_slots()):
        pool.put(HashProcess())
    return pool


# A forked process needs its own helpers.
os.register_at_fork(after_in_child=_get_helper_pool.cache_clear)
