"""Requests and silence on a connection of the endpoint. The connection is a stand-in, so no test binds an endpoint."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from node.peers.rules.endpoint import ConnectionStatus, EndpointAddress
from workers.iroh import connections
from workers.iroh.connections import SILENT_MARGIN_S, ConnectionManager, UnconfirmedRequestError
from workers.iroh.control import UNKNOWN_SENDER, format_computer_sender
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


@dataclass
class JoiningComputer(OtherMachine):
    """An incoming connection, on which the test opens streams."""

    streams: asyncio.Queue[SimpleNamespace] = field(default_factory=asyncio.Queue)
    closed: asyncio.Event = field(default_factory=asyncio.Event)
    accepted_as_known: asyncio.Event = field(default_factory=asyncio.Event)

    async def accept_stream(self) -> SimpleNamespace:
        return await self.streams.get()

    def allow_streams(self, count: int) -> None:
        self.accepted_as_known.set()

    def close(self) -> None:
        self.closed.set()


def test_computer_is_known_on_its_first_connection_until_it_is_revoked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connections, "NUMBERS", replace(connections.NUMBERS, iroh_check_s=0.01))
    monkeypatch.setattr(connections, "REVOKED_GRACE_S", 0)
    computer, senders, greeted = JoiningComputer(), asyncio.Queue[str](), list[str]()
    handshakes = asyncio.Queue[SimpleNamespace]()
    handshakes.put_nowait(SimpleNamespace(complete=AsyncMock(return_value=computer)))
    endpoint = SimpleNamespace(accept=handshakes.get, connect=AsyncMock())

    async def open_stream() -> str:
        computer.streams.put_nowait(await computer.open_stream())
        return await senders.get()

    async def join_and_revoke() -> None:
        loop = asyncio.get_running_loop()
        manager = ConnectionManager(endpoint, loop, lambda _, sender: senders.put(sender), greeted.append)
        accepting = loop.create_task(manager.accept_connections())
        assert await open_stream() == UNKNOWN_SENDER
        manager.set_computer_keys([computer.key])
        assert await open_stream() == format_computer_sender(computer.key)
        await computer.accepted_as_known.wait()
        assert (manager.read_statuses(), greeted, endpoint.connect.called) == ({}, [], False)
        manager.set_computer_keys([])
        assert await open_stream() == UNKNOWN_SENDER
        await computer.closed.wait()
        accepting.cancel()

    asyncio.run(asyncio.wait_for(join_and_revoke(), PATIENCE_S))
