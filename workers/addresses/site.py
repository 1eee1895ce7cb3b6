"""Connects to an allocation on another site: a signed message gets a ticket, and each connection is a WebSocket.

The ticket is valid for a while, so that a page with a hundred files needs one signed message and not a hundred.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from weakref import WeakValueDictionary

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import PIECE_BYTES
from deployments.models import Allocation
from deployments.remote.services.routing import route_to_allocation
from deployments.worker_interfaces import OpenFailedError
from workers.addresses.socket import SocketCarrier
from workers.addresses.threads import run_in_connection_thread
from workers.addresses.transport import open_carried_transport
from workers.transport.sockets import SiteSocket

PATH = "/ws/site/port/"
ALIVE_S = 20.0
TICKETS_MAX = 1_000


@dataclass(frozen=True, slots=True)
class PortTicket:
    """A ticket for one port, the addresses at which it counts, and until when it is used."""

    ticket: str
    places: tuple[str, ...]
    until: float


_tickets: dict[tuple[str, int, str], PortTicket] = {}
_ticket_locks: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()


async def connect_at_site(
    allocation: Allocation, port: int, host: str, factory: Callable[[], asyncio.Protocol]
) -> tuple[asyncio.Transport, asyncio.Protocol]:
    """Connect to `port` of an allocation on another site, or raise OpenFailedError."""
    key = (allocation.pk, port, host)
    cached = _tickets.get(key)
    if cached is not None and cached.until > time.monotonic():
        try:
            return await _connect_with_ticket(cached, factory)
        except OpenFailedError as error:
            # The other site may have restarted the job, or have another address meanwhile.
            if error.code not in ("ticket_spent", "unreachable"):
                raise
    _tickets.pop(key, None)
    ticket = await _renew_ticket(allocation, port, host)
    return await _connect_with_ticket(ticket, factory)


async def _renew_ticket(allocation: Allocation, port: int, host: str) -> PortTicket:
    """Get a ticket. A node is asked for one at a time: a silent one would else hold the threads of all connections."""
    key, lock = (allocation.pk, port, host), _ticket_locks.setdefault(allocation.node_id, asyncio.Lock())
    try:
        await asyncio.wait_for(lock.acquire(), NUMBERS.open_timeout_s)
    except TimeoutError:
        raise OpenFailedError("unreachable", "the other site has not answered earlier requests yet") from None
    try:
        if key in _tickets:
            return _tickets[key]
        ticket = await run_in_connection_thread(lambda: _request_ticket(allocation, port, host))
        while len(_tickets) >= TICKETS_MAX:
            _tickets.pop(next(iter(_tickets)))
        _tickets[key] = ticket
        return ticket
    finally:
        lock.release()


def _request_ticket(allocation: Allocation, port: int, host: str) -> PortTicket:
    """Ask the other site for a ticket."""
    try:
        response = route_to_allocation(allocation, "open", {"Port": port} | ({"Host": host} if host else {}))
    except Refusal as refusal:
        raise OpenFailedError.from_refusal(refusal) from refusal
    lifetime_s = float(response.payload.get("LifetimeS") or 0)
    return PortTicket(
        str(response.payload.get("Ticket", "")), response.places, time.monotonic() + 0.8 * lifetime_s
    )


async def _connect_with_ticket(
    ticket: PortTicket, factory: Callable[[], asyncio.Protocol]
) -> tuple[asyncio.Transport, asyncio.Protocol]:
    socket = await SiteSocket(
        ticket.places,
        PATH,
        timeout_s=NUMBERS.open_timeout_s,
        alive_s=ALIVE_S,
        max_size=2 * PIECE_BYTES,
        ticket=ticket.ticket,
    ).aopen()
    protocol = factory()
    return await open_carried_transport(SocketCarrier(socket), protocol), protocol
