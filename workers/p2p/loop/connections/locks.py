"""A lock that costs no turn of the loop while it is free, and the library's connections and streams with it.

The library takes several of trio's locks for one message, and each lets all other tasks run first. These turns were the
larger part of a message's cost. Tasks still take turns at each read and write of a socket.
"""

from __future__ import annotations

from typing import Any

import trio
from libp2p.io.trio import TrioTCPStream
from libp2p.network.stream.net_stream import NetStream

from workers.p2p.rules.framing import PART_BYTES, ReadAhead


class EagerLock:
    """A lock for `async with` that lets other tasks run only if it must wait. Waiters keep their order."""

    __slots__ = ("_held", "_waiters")

    def __init__(self) -> None:
        self._held = False
        self._waiters = trio.lowlevel.ParkingLot()

    async def __aenter__(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._held:
            await self._waiters.park()
        self._held = True

    async def __aexit__(self, *_: object) -> None:
        # The lock goes straight to the first waiter, so that no newcomer takes it in between.
        self._held = bool(self._waiters.unpark())


class EagerTcp(TrioTCPStream):  # type: ignore[misc]  # the library's types are loose
    """A TCP connection with eager locks, which reads ahead."""

    def __init__(self, stream: Any) -> None:
        super().__init__(stream)
        self.read_lock: Any = EagerLock()
        self.write_lock: Any = EagerLock()
        self._reader = ReadAhead(super().read)

    async def read(self, n: int | None = None) -> bytes:
        """Return up to `n` bytes; no bytes at the end."""
        return await self._reader.read(PART_BYTES if n is None else n)


class EagerNetStream(NetStream):  # type: ignore[misc]  # the library's types are loose
    """A stream as protocols see it, with an eager lock around its state."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._state_lock: Any = EagerLock()
