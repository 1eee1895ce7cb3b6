"""The lease of the one beat that sends the periodic tasks.

It is a lock in Redis, without which beat cannot send anyway. Redis counts its time, so no clocks are compared, and a
full disk does not end it.
"""

import os
import secrets
import socket
from contextlib import suppress
from typing import Final

from redis import Redis, RedisError
from redis.exceptions import LockError

from capabilities.config.numbers import NUMBERS
from node.broker import create_redis_client

KEY: Final = "dms:beat"


def read_beat_lease_holder() -> str:
    """Return the process and machine of the beat that has the lease; empty if none has, or if Redis is away."""
    with suppress(RedisError), create_redis_client(NUMBERS.beat_look_s) as client:
        if isinstance(owner := client.get(KEY), bytes):
            return owner.decode(errors="replace").rpartition("/")[0]
    return ""


class BeatLease:
    """One beat's claim to the lease."""

    def __init__(self, client: Redis) -> None:
        self._lock = client.lock(KEY, timeout=NUMBERS.beat_lease_s, blocking=False, thread_local=False)
        # Processes of two containers may have the same number and the same host name.
        self._owner = f"process {os.getpid()} on {socket.gethostname()}/{secrets.token_hex(8)}"

    def acquire(self) -> bool:
        """Renew or take the lease; return False while another beat has it. Raise RedisError if Redis is away."""
        try:
            return bool(self._lock.reacquire())
        except LockError:
            return bool(self._lock.acquire(token=self._owner))

    def release(self) -> None:
        """Give the lease up if this beat has it, so that another one takes it at its next look."""
        with suppress(RedisError):
            self._lock.release()
