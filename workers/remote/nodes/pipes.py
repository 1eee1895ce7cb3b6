"""Pipes between two processes of one site: bounded lists in its Redis, which expire when nobody uses them.

A message is one letter for its kind, followed by bytes. Each side renews a key to show that it is there, and the other
side stops when this key has expired. Nothing permanent depends on pipes: when one breaks, a log or a terminal ends and
says so.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cache

import redis

from node.broker import broker
from node.workers.stopping import leave_if_stopping, pause

PREFIX = "dms-pipe"
LAPSE_S = 15
RENEW_S = 3.0
WAIT_S = 1.0
PAUSE_S = 0.02
MESSAGES_MAX = 32

Message = tuple[str, bytes]


class Broken(Exception):
    """The other side of the pipe is gone."""


@cache
def client() -> redis.Redis:
    """Return the Redis client of this process."""
    # A blocking read lasts WAIT_S. Redis is gone when it has not answered long after that.
    return broker(WAIT_S + 5.0)


class Pipe:
    """One direction of a connection. Both sides use the same name."""

    def __init__(self, name: str) -> None:
        self.key = f"{PREFIX}:{name}"

    def put(self, kind: str, data: bytes = b"", *, wanted: Callable[[], bool]) -> None:
        """Append a message as soon as there is room; Broken when the reader is gone."""
        while client().llen(self.key) >= MESSAGES_MAX:
            if not wanted():
                raise Broken
            pause(PAUSE_S)
        with client().pipeline(transaction=False) as together:
            together.rpush(self.key, kind.encode() + data)
            together.expire(self.key, 4 * LAPSE_S)
            together.execute()

    def take(self, timeout_s: float = WAIT_S) -> Message | None:
        """Return the next message; None when there is none in time."""
        leave_if_stopping()
        found = client().blpop([self.key], timeout=timeout_s)
        if found is None:
            return None
        data = found[1] if isinstance(found[1], bytes) else found[1].encode()
        return chr(data[0]), data[1:]

    def clear(self) -> None:
        """Delete the remaining messages."""
        client().delete(self.key)


class Heartbeat:
    """Shows that one side is there: a key that expires unless it is renewed."""

    def __init__(self, name: str) -> None:
        self.key = f"{PREFIX}:{name}"
        self._renewed = self._looked = 0.0
        self._there = True

    def give(self) -> None:
        """Renew the key if it is time to."""
        now = time.monotonic()
        if now - self._renewed >= RENEW_S:
            client().set(self.key, b"1", ex=LAPSE_S)
            self._renewed = now

    def there(self) -> bool:
        """Say whether the other side is there. Redis is asked about once a second."""
        now = time.monotonic()
        if now - self._looked >= WAIT_S:
            self._there = bool(client().exists(self.key))
            self._looked = now
        return self._there

    def end(self) -> None:
        """Delete the key, so that the other side notices at once."""
        client().delete(self.key)
