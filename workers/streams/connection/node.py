"""Connects to an allocation on another node of the site, through the site's Redis.

Each direction is a list of the messages of `workers.streams.connection.transport`, whose window limits how much waits
in it. The first byte tells the kind of a message. Each side sends a sign of life from time to time. When nothing has
come for a while, the other side is gone.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable
from contextlib import suppress

from django.conf import settings
from redis.asyncio import Redis
from redis.exceptions import RedisError

from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.outside import Unopened
from workers.remote.nodes.client import ask_node
from workers.remote.nodes.pipes import LAPSE_S, PREFIX, RENEW_S, WAIT_S
from workers.streams.connection.threads import in_thread
from workers.streams.connection.transport import CarriedTransport, carried

PORT = "workers.tasks.node_streams.port"
BYTES, TEXT, ALIVE, END = b"b", b"t", b"a", b"e"


class PipeCarrier:
    """The `Carrier` between two nodes. `name` is that of the connection; the side that `serves` is the allocation's."""

    def __init__(self, name: str, *, serves: bool) -> None:
        there, back = f"{PREFIX}:{name}:there", f"{PREFIX}:{name}:back"
        self._in, self._out = (there, back) if serves else (back, there)
        self._redis = Redis.from_url(settings.REDIS_URL, socket_timeout=LAPSE_S, socket_connect_timeout=2.0)
        self._signs = asyncio.ensure_future(self._give_signs())

    async def receive(self) -> bytes | str | None:
        """Return the next message; None when the other side has ended the connection."""
        heard = time.monotonic()
        try:
            while time.monotonic() - heard < LAPSE_S:
                found = await self._redis.blpop([self._in], timeout=WAIT_S)
                if found is None:
                    continue
                message = found[1] if isinstance(found[1], bytes) else found[1].encode()
                kind, data = message[:1], message[1:]
                if kind == ALIVE:
                    heard = time.monotonic()
                    continue
                return None if kind == END else data.decode() if kind == TEXT else data
        except RedisError as fault:
            raise ConnectionResetError(f"the site's Redis: {fault}") from None
        raise ConnectionResetError("the other node is silent")

    async def send(self, message: bytes | str) -> None:
        """Send a message."""
        await self._put(BYTES + message if isinstance(message, bytes) else TEXT + message.encode())

    async def _put(self, message: bytes) -> None:
        try:
            async with self._redis.pipeline(transaction=False) as together:
                together.rpush(self._out, message)
                together.expire(self._out, 4 * LAPSE_S)
                await together.execute()
        except RedisError as fault:
            raise ConnectionResetError(f"the site's Redis: {fault}") from None

    async def _give_signs(self) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            with suppress(OSError):  # `receive` notices when Redis stays away
                await self._put(ALIVE)

    async def close(self) -> None:
        """End the connection."""
        self._signs.cancel()
        with suppress(OSError, RedisError):
            await self._put(END)
            await self._redis.aclose()


async def connect_at_node(
    allocation: Allocation, port: int, factory: Callable[[], asyncio.Protocol]
) -> tuple[CarriedTransport, asyncio.Protocol]:
    """Connect to `port` of an allocation on another node of this site; Unopened says why that is not possible."""
    name = secrets.token_hex(16)
    try:
        await in_thread(lambda: ask_node(allocation.node, PORT, name, allocation.pk, port))
    except Refusal as refusal:
        raise Unopened("node_away", refusal.detail) from None
    protocol = factory()
    return await carried(PipeCarrier(name, serves=False), protocol), protocol
