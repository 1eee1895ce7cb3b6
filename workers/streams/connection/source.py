"""Connects to a port of a running allocation, wherever it runs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from capabilities.rules.refusal import Refusal
from capabilities.rules.single_flight import SingleFlight
from deployments.access.worker_interfaces import OpenFailedError
from deployments.models import Allocation
from deployments.remote.services.routing import load_allocation_site
from workers.executors.base import ExecutorError, State
from workers.streams.channel import AsyncChannel
from workers.streams.connection.here import connect_here
from workers.streams.connection.site import connect_at_site
from workers.streams.connection.threads import in_thread
from workers.streams.connection.transport import carried
from workers.streams.node import on_other_node, open_stream
from workers.streams.questions import Port
from workers.streams.terminals import allocation_row, execution_here

Factory = Callable[[], asyncio.Protocol]
Connected = tuple[asyncio.Transport, asyncio.Protocol]
Connect = Callable[[int, str, Factory], Awaitable[Connected]]
# Each request with a body needs a new connection, and a look-up asks both the database and the engine.
_lookups = SingleFlight[Connect]()


class AllocationConnections:
    """The `ConnectionSource` of this site."""

    async def open(self, allocation_id: str, port: int, factory: Factory, host: str = "") -> Connected:
        """Connect to a port of the allocation; see `deployments.access.worker_interfaces.ConnectionSource`."""
        connect = await _lookups.run(allocation_id, lambda: in_thread(lambda: _way(allocation_id)))
        return await connect(port, host, factory)


def _way(allocation_id: str) -> Connect:
    """Return the function that connects to the allocation; Unopened if it cannot be reached.

    The engine tells the address each time: after a restart another container may have the former one.
    """
    allocation = allocation_row(allocation_id)
    if allocation.status != Allocation.Status.RUNNING:
        raise OpenFailedError("allocation_not_running", f"allocation {allocation} is {allocation.status}")
    if load_allocation_site(allocation):
        return partial(connect_at_site, allocation)
    if allocation.executor not in ("docker", "vm"):
        raise OpenFailedError("no_network", f"{allocation} runs in a sandbox, which has no network")
    if on_other_node(allocation.node):
        return partial(_connect_at_node, allocation)
    try:
        executor, execution_id = execution_here(allocation)
        found = executor.inspect(execution_id)
    except ExecutorError as fault:
        raise OpenFailedError(
            "allocation_not_running", f"{allocation} does not run: {fault.detail}"
        ) from None
    if found.state is not State.RUNNING:
        raise OpenFailedError("allocation_not_running", f"{allocation} does not run at the moment")
    return partial(connect_here, allocation, executor, found)


async def _connect_at_node(allocation: Allocation, port: int, host: str, factory: Factory) -> Connected:
    try:
        channel = await in_thread(lambda: open_stream(allocation.node, Port(allocation.pk, port, host)))
    except Refusal as refusal:
        raise OpenFailedError.from_refusal(refusal) from None
    protocol = factory()
    return await carried(AsyncChannel(channel), protocol), protocol
