"""Limits of the host's process: its open files, and the memory for messages that it handles."""

import logging
import resource
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal

logger = logging.getLogger(__name__)


def raise_connection_limit() -> int:
    """Raise this process's limit of open files as needed; return how many connections fit into it."""
    maximum = NUMBERS.p2p_connections_max
    wanted = maximum + NUMBERS.p2p_connections_opening_max + NUMBERS.p2p_files_beside
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return maximum
    soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    if soft == wanted:
        return maximum
    # Half is for open connections, a quarter for new ones, and the rest for everything else.
    logger.warning(
        "this process may open %d files: the libp2p host has %d connections at most", hard, soft // 2
    )
    return min(maximum, soft // 2)


Read = Callable[[int], Awaitable[bytes]]


class MessageMemory:
    """Limits the bytes of messages that are read. Unknown peers share a smaller part, because anybody can make keys."""

    def __init__(self) -> None:
        self._left = {True: NUMBERS.p2p_held_max_bytes, False: NUMBERS.p2p_held_of_strangers_max_bytes}

    @contextmanager
    def limit_reads(self, read: Read, *, is_known: bool) -> Iterator[Read]:
        """Yield a `read` that counts its bytes, and raises Refusal `busy` when they exceed the limit."""
        taken = 0

        async def read_counted(max_bytes: int) -> bytes:
            nonlocal taken
            part = await read(max_bytes)
            if len(part) > self._left[is_known]:
                raise Refusal("busy", "too many messages are being read here at the moment", status=503)
            self._left[is_known] -= len(part)
            taken += len(part)
            return part

        try:
            yield read_counted
        finally:
            self._left[is_known] += taken
