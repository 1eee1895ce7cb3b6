"""Connects to a port of a running allocation, wherever it runs."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from capabilities.rules.refusal import Refusal
from capabilities.rules.single_flight import SingleFlight
from deployments.models import Allocation
from deployments.remote.services.routing import load_allocation_site
from deployments.worker_interfaces import OpenFailedError
from workers.addresses.local import connect_to_local_container
from workers.addresses.site import connect_at_site
from workers.addresses.threads import run_in_connection_thread
from workers.addresses.transport import open_carried_transport
from workers.exec.terminals import load_allocation_with_node, require_local_execution
from workers.executors.base import ExecutionState, ExecutorError
from workers.streams.channel import AsyncChannel
from workers.streams.node import is_sibling_node, open_node_stream
from workers.streams.stream_requests import Port

Factory = Callable[[], asyncio.Protocol]
Connected = tuple[asyncio.Transport, asyncio.Protocol]
Connect = Callable[[int, str, Factory], Awaitable[Connected]]
# Each request with a body needs a new connection, and a look-up asks both the database and the engine.
_lookups = SingleFlight[Connect]()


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
