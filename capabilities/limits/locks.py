"""A lock in the cache, under which a process reads a count and writes it back."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from weakref import WeakValueDictionary

from django.core.cache import cache

# The lock of a killed process ends by itself after so long.
LOCK_S = 2
RETRY_S = 0.002
# Only one thread of a process at a time asks the cache for a lock.
_thread_locks: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()


@contextmanager
def hold_cache_lock(name: str) -> Iterator[None]:
    """Run a short block while no other process runs one of this name. After `LOCK_S`, run it in any case."""
    key = f"lock:{name}"
    with _thread_locks.setdefault(key, threading.Lock()):
        until = time.monotonic() + LOCK_S
        while not cache.add(key, True, LOCK_S) and time.monotonic() < until:
            time.sleep(RETRY_S)
        try:
            yield
        finally:
            cache.delete(key)
