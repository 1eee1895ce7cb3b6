"""Connects other nodes of the site to the allocations on this one. One thread carries all of these connections."""

from __future__ import annotations

import asyncio
import json
import threading
from functools import cache

from capabilities.rules.numbers import NUMBERS
from deployments.outside import Unopened
from workers.streams.connection.node import PipeCarrier
from workers.streams.connection.source import AllocationConnections
from workers.streams.connection.streams import Unconnected, splice
from workers.streams.connection.transport import CarriedTransport


@cache
def _loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="port", daemon=True).start()
    return loop


def serve(name: str, allocation_id: str, port: int) -> None:
    """Begin to carry the connection `name` to a port of an allocation on this node."""
    asyncio.run_coroutine_threadsafe(_serve(name, allocation_id, port), _loop())


async def _serve(name: str, allocation_id: str, port: int) -> None:
    carrier, service, client = PipeCarrier(name, serves=True), Unconnected(), Unconnected()
    try:
        transport, _ = await AllocationConnections().open(allocation_id, port, lambda: service)
    except Unopened as fault:
        await carrier.send(json.dumps({"error": {"type": fault.code, "detail": fault.detail}}))
        await carrier.close()
        return
    await carrier.send(json.dumps({"opened": {"window": NUMBERS.open_window_bytes}}))
    carried = CarriedTransport(carrier, client, NUMBERS.open_window_bytes)
    await splice(service.streams(transport), client.streams(carried))
