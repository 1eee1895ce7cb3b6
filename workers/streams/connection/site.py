"""Connects to an allocation on another site: a signed message gets a ticket, and each connection is a WebSocket.

The ticket is valid for a while, so that a page with a hundred files needs one signed message and not a hundred.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from weakref import WeakValueDictionary

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.access.open.rules import OPEN_SINCE, PIECE_BYTES
from deployments.access.worker_interfaces import OpenFailedError
from deployments.models import Allocation
from deployments.remote.services.routing import route_to_allocation
from deployments.rules.browsing import SSH_SINCE
from workers.streams.connection.socket import SocketCarrier
from workers.streams.connection.threads import in_thread
from workers.streams.connection.transport import carried
from workers.streams.remote_terminal import demand_release
from workers.transport.sockets import SiteSocket

PATH = "/ws/site/port/"
ALIVE_S = 20.0
TICKETS_MAX = 1_000


@dataclass(frozen=True, slots=True)
class Way:
    """A ticket for one port, the addresses at which it counts, and until when it is used."""

    ticket: str
    places: tuple[str, ...]
    until: float


_ways: dict[tuple[str, int, str], Way] = {}
_turns: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()


async def connect_at_site(
    allocation: Allocation, port: int, host: str, factory: Callable[[], asyncio.Protocol]
) -> tuple[asyncio.Transport, asyncio.Protocol]:
    """Connect to `port` of an allocation on another site; Unopened says why that is not possible."""
    key = (allocation.pk, port, host)
    kept = _ways.get(key)
    if kept is not None and kept.until > time.monotonic():
        try:
            return await _connected(kept, factory)
        except OpenFailedError as fault:
            # The other site may have restarted the job, or have another address meanwhile.
            if fault.code not in ("ticket_spent", "unreachable"):
                raise
    _ways.pop(key, None)
    way = await _way_anew(allocation, port, host)
    return await _connected(way, factory)


async def _way_anew(allocation: Allocation, port: int, host: str) -> Way:
    """Get a ticket. A node is asked for one at a time: a silent one would else hold the threads of all connections."""
    key, turn = (allocation.pk, port, host), _turns.setdefault(allocation.node_id, asyncio.Lock())
    try:
        await asyncio.wait_for(turn.acquire(), NUMBERS.open_timeout_s)
    except TimeoutError:
        raise OpenFailedError("unreachable", "the other site has not answered earlier requests yet") from None
    try:
        if key in _ways:
            return _ways[key]
        way = await in_thread(lambda: _ask(allocation, port, host))
        while len(_ways) >= TICKETS_MAX:
            _ways.pop(next(iter(_ways)))
        _ways[key] = way
        return way
    finally:
        turn.release()


def _ask(allocation: Allocation, port: int, host: str) -> Way:
    """Ask the other site for a ticket."""
    demand_release(allocation.node.site, SSH_SINCE if host else OPEN_SINCE, "connection")
    try:
        answer = route_to_allocation(allocation, "open", {"Port": port} | ({"Host": host} if host else {}))
    except Refusal as refusal:
        raise OpenFailedError.from_refusal(refusal) from refusal
    lifetime_s = float(answer.payload.get("LifetimeS") or 0)
    return Way(str(answer.payload.get("Ticket", "")), answer.places, time.monotonic() + 0.8 * lifetime_s)


async def _connected(
    way: Way, factory: Callable[[], asyncio.Protocol]
) -> tuple[asyncio.Transport, asyncio.Protocol]:
    socket = await SiteSocket(
        way.places,
        PATH,
        timeout_s=NUMBERS.open_timeout_s,
        alive_s=ALIVE_S,
        max_size=2 * PIECE_BYTES,
        ticket=way.ticket,
    ).aopen()
    protocol = factory()
    return await carried(SocketCarrier(socket), protocol), protocol
