"""Requests and silence on a connection of the endpoint. The connection is a stand-in, so no test binds an endpoint."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from node.peers.rules.endpoint import ConnectionStatus, EndpointAddress
from workers.iroh.connections import SILENT_MARGIN_S, ConnectionManager, UnconfirmedRequestError
from workers.iroh.streams import READY

pytestmark = pytest.mark.ci
ADDRESS = EndpointAddress("b" * 64)
PATIENCE_S = 60.0


@dataclass
class OtherMachine:
    """A connection and its streams in one. `writes` has what was sent on it."""

    key: str = ADDRESS.key
    is_open: bool = True
    is_on: bool = True
    received_bytes: int = 0
    writes: list[bytes] = field(default_factory=list)

    async def open_stream(self) -> SimpleNamespace:
        return SimpleNamespace(write=self._write, read=self._read, close=AsyncMock())

    async def accept_stream(self) -> None:
        await asyncio.Event().wait()

    def allow_streams(self, count: int) -> None:
        pass

    def count_received_bytes(self) -> int:
        return self.received_bytes

    def read_status(self) -> ConnectionStatus:
        return ConnectionStatus(is_direct=True, rtt_ms=0)

    async def _write(self, data: bytes) -> None:
        self.writes.append(data)

    async def _read(self, max_bytes: int) -> bytes:
        if not self.is_on:
            await asyncio.Event().wait()
        self.received_bytes += 1
        return READY


def run_async(test: Callable[[], Coroutine[None, None, None]]) -> Callable[[], None]:
    return lambda: asyncio.run(test())


async def connect_to(machine: OtherMachine) -> ConnectionManager:
    endpoint = SimpleNamespace(connect=AsyncMock(side_effect=[machine, OSError(), OSError()]))
    manager = ConnectionManager(endpoint, asyncio.get_running_loop(), AsyncMock(), lambda key: None)
    manager.set_known_sites([ADDRESS])
    await send(manager, b"first")
    return manager


async def send(manager: ConnectionManager, request: bytes, timeout_s: float = PATIENCE_S) -> None:
    async with manager.open_stream(ADDRESS, timeout_s, request):
        pass


@run_async
async def test_request_on_a_proven_connection_takes_one_round_trip() -> None:
    manager = await connect_to(machine := OtherMachine())
    await send(manager, b"second")
    assert machine.writes == [READY, b"first", READY + b"second"]


@run_async
async def test_only_a_request_that_was_never_sent_may_be_repeated() -> None:
    manager = await connect_to(machine := OtherMachine())
    machine.is_on = False
    with pytest.raises(UnconfirmedRequestError):
        await send(manager, b"second", SILENT_MARGIN_S)
    with pytest.raises(TimeoutError):
        await send(manager, b"third", SILENT_MARGIN_S)
    assert machine.writes[2:] == [READY + b"second", READY]


@run_async
async def test_machine_is_silent_until_it_acknowledges_something() -> None:
    manager = await connect_to(machine := OtherMachine())
    assert not manager.list_silent_keys()
    machine.is_on = False
    with pytest.raises(UnconfirmedRequestError):
        await send(manager, b"second", 2 * SILENT_MARGIN_S)
    assert manager.list_silent_keys() == {ADDRESS.key}
    machine.received_bytes += 1
    assert not manager.list_silent_keys()
    machine.is_open = False
    assert manager.list_silent_keys() == {ADDRESS.key}
