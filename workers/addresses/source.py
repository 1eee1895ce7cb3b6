"""Connects to a port of a running allocation: on this node, on another node, or on another site.

For another site, a signed message gets a ticket, and each connection is a WebSocket. The ticket is valid for a while,
so that a page with a hundred files needs one signed message and not a hundred.
"""

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from weakref import WeakValueDictionary

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.single_flight import SingleFlight
from deployments.addresses.rules import PIECE_BYTES
from deployments.models import Allocation
from deployments.remote.services.routing import load_allocation_site, route_to_allocation
from deployments.worker_interfaces import OpenFailedError
from workers.addresses.socket import SocketCarrier
from workers.addresses.threads import run_in_connection_thread
from workers.addresses.transport import open_carried_transport
from workers.exec.terminals import load_allocation_with_node, require_local_execution
from workers.executors.base import Execution, ExecutionState, Executor, ExecutorError
from workers.runner.health.checks import describe_loopback_listener
from workers.runner.health.connection import ForeignAddressError, find_execution_bridge, open_bridge_socket
from workers.streams.channel import AsyncChannel
from workers.streams.node import Port, is_sibling_node, open_node_stream
from workers.transport.sockets import SiteSocket

Factory = Callable[[], asyncio.Protocol]
Connected = tuple[asyncio.Transport, asyncio.Protocol]
Connect = Callable[[int, str, Factory], Awaitable[Connected]]
# Each request with a body needs a new connection, and a look-up asks both the database and the engine.
_lookups = SingleFlight[Connect]()

PATH = "/ws/site/port/"
ALIVE_S = 20.0
TICKETS_MAX = 1_000


class AllocationConnections:
    """The `ConnectionSource` of this site."""

    async def open(self, allocation_id: str, port: int, factory: Factory, host: str = "") -> Connected:
        """Connect to a port of the allocation; see `deployments.worker_interfaces.ConnectionSource`."""
        connect = await _lookups.run(
            allocation_id, lambda: run_in_connection_thread(lambda: _resolve_connector(allocation_id))
        )
        return await connect(port, host, factory)


def _resolve_connector(allocation_id: str) -> Connect:
    """Return the function that connects to the allocation, or raise OpenFailedError.

    The engine tells the address each time: after a restart another container may have the former one.
    """
    allocation = load_allocation_with_node(allocation_id)
    if allocation.status != Allocation.Status.RUNNING:
        raise OpenFailedError("allocation_not_running", f"{allocation.name} is {allocation.status}")
    if load_allocation_site(allocation):
        return partial(connect_at_site, allocation)
    if not allocation.abilities.accepts_connections:
        raise OpenFailedError("no_network", f"{allocation.name} runs in a sandbox, which has no network")
    if is_sibling_node(allocation.node):
        return partial(_connect_at_node, allocation)
    try:
        executor, execution_id = require_local_execution(allocation)
        execution = executor.inspect(execution_id)
    except ExecutorError as error:
        raise OpenFailedError(
            "allocation_not_running", f"{allocation.name} does not run: {error.detail}"
        ) from None
    if execution.state is not ExecutionState.RUNNING:
        raise OpenFailedError("allocation_not_running", f"{allocation.name} does not run at the moment")
    return partial(connect_to_local_container, allocation, executor, execution)


async def _connect_at_node(allocation: Allocation, port: int, host: str, factory: Factory) -> Connected:
    try:
        channel = await run_in_connection_thread(
            lambda: open_node_stream(allocation.node, Port(allocation.pk, port, host))
        )
    except Refusal as refusal:
        raise OpenFailedError.from_refusal(refusal) from None
    protocol = factory()
    return await open_carried_transport(AsyncChannel(channel), protocol), protocol


async def connect_to_local_container(
    allocation: Allocation,
    executor: Executor,
    execution: Execution,
    port: int,
    host: str,
    factory: Callable[[], asyncio.Protocol],
) -> tuple[asyncio.Transport, asyncio.Protocol]:
    """Connect to `port` at the container's address, or from it to `host`, or raise OpenFailedError."""
    if host:
        link = await _dial_from_container(allocation, executor, execution, host, port)
    else:
        link = await _connect_to_port(allocation, executor, execution, port)
    try:
        return await asyncio.get_running_loop().create_connection(factory, sock=link)
    except BaseException:
        link.close()
        raise


async def _dial_from_container(
    allocation: Allocation, executor: Executor, execution: Execution, host: str, port: int
) -> socket.socket:
    if not allocation.abilities.dials_from_inside:
        raise OpenFailedError(
            "no_network", f"{allocation.name} is no container, so nothing can connect from inside it"
        )
    try:
        return await asyncio.to_thread(
            executor.dial, execution.execution_id, host, port, NUMBERS.open_timeout_s
        )
    except (ExecutorError, OSError) as error:
        reason = error.detail if isinstance(error, ExecutorError) else error.strerror
        raise OpenFailedError(
            "no_answer", f"{allocation.name} cannot reach port {port} of {host}: {reason}"
        ) from None


async def _connect_to_port(
    allocation: Allocation, executor: Executor, execution: Execution, port: int
) -> socket.socket:
    try:
        return await _open_socket(executor, execution, port)
    except ForeignAddressError:
        text = f"{allocation.name} has no network of its own on this machine, so its ports cannot be reached"
        raise OpenFailedError("no_network", text) from None
    except ConnectionRefusedError:
        if advice := await asyncio.to_thread(
            describe_loopback_listener, executor, execution.execution_id, port
        ):
            raise OpenFailedError("only_loopback", f"port {port} of {allocation.name} {advice}") from None
        raise OpenFailedError("port_closed", f"nothing listens on port {port} of {allocation.name}") from None
    except ExecutorError as error:
        raise OpenFailedError(
            "no_answer", f"port {port} of {allocation.name} cannot be reached: {error.detail}"
        ) from None
    except OSError as error:  # also TimeoutError
        reason = error.strerror or f"no answer within {NUMBERS.open_timeout_s:g} s"
        raise OpenFailedError(
            "no_answer", f"port {port} of {allocation.name} does not answer: {reason}"
        ) from None


async def _open_socket(executor: Executor, execution: Execution, port: int) -> socket.socket:
    address, timeout_s = execution.priv_addr, NUMBERS.open_timeout_s
    bridge = find_execution_bridge(executor, address)
    if bridge is None:
        return await asyncio.to_thread(executor.open_tunnel, execution.execution_id, address, port, timeout_s)
    link = open_bridge_socket(bridge)
    try:
        link.setblocking(False)
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # A service that has vanished without a word ends the connection after some minutes.
        link.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        async with asyncio.timeout(timeout_s):
            await asyncio.get_running_loop().sock_connect(link, (address, port))
    except BaseException:
        link.close()
        raise
    return link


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
