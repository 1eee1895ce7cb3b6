"""What streams cost beside what they carry: messages about windows, and about protocols."""

from __future__ import annotations

import struct
from collections import Counter
from dataclasses import replace
from typing import Any

import pytest
import trio
import trio.testing

from capabilities.rules.numbers import NUMBERS
from node.actors.rules.envelope import Envelope
from tests.support.services import wait_for
from tests.unit.workers.p2p.running import running

yamux = pytest.importorskip("libp2p.stream_muxer.yamux.yamux")
basic_host = pytest.importorskip("libp2p.host.basic_host")
links = pytest.importorskip("workers.p2p.loop.connections.links")
locks = pytest.importorskip("workers.p2p.loop.connections.locks")
peer_limits = pytest.importorskip("workers.p2p.loop.connections.peer_limits")
streams = pytest.importorskip("workers.p2p.loop.connections.streams")
pytestmark = pytest.mark.xdist_group("libp2p")


def test_a_sender_hears_of_more_room_only_when_it_needs_that(monkeypatch: pytest.MonkeyPatch) -> None:
    room: list[int] = []
    write = peer_limits.LimitedYamux._write_frame

    async def noted(own: Any, frame: bytes) -> None:
        _, kind, flags, _, more = struct.unpack(yamux.YAMUX_HEADER_FORMAT, frame[: yamux.HEADER_SIZE])
        if kind == yamux.TYPE_WINDOW_UPDATE and not flags:
            room.append(more)
        await write(own, frame)

    monkeypatch.setattr(peer_limits.LimitedYamux, "_write_frame", noted)
    with running() as make:
        here = make(tcp_alone=True)
        there = make(tcp_alone=True, bootstrap=(here.addresses[0],))
        for _ in range(20):
            assert here.carry(there.addresses[0], here.envelope(there.handle))
        assert room == []
        # Three times what fits into a window at first, and it arrives.
        large = here.envelope(there.handle, payload={"x": "y" * 700_000})
        assert Envelope.parse(here.carry(there.addresses[0], large)).sender == there.handle
        assert room
        assert min(room) >= yamux.DEFAULT_WINDOW_SIZE // 2


def test_pings_go_over_one_stream_of_each_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "NUMBERS", replace(NUMBERS, p2p_ping_s=0.05))
    opened: Counter[Any] = Counter()
    pinged: list[float] = []
    ask, once = links.Pings.rtt_ms, links.Pings._once

    async def noted(own: Any, connection: Any) -> float:
        pinged.append(await ask(own, connection))
        return pinged[-1]

    async def counted(own: Any, connection: Any, stream: Any) -> float:
        opened[stream] += 1
        return float(await once(own, connection, stream))

    monkeypatch.setattr(links.Pings, "rtt_ms", noted)
    monkeypatch.setattr(links.Pings, "_once", counted)
    with running() as make:
        here = make(tcp_alone=True)
        there = make(tcp_alone=True, bootstrap=(here.addresses[0],))
        wait_for(lambda: len(pinged) > 20, what="pings")
        assert here.peers()[there.peer_id]["rtt_ms"] > 0
    assert len(opened) <= 4


def test_a_new_stream_names_its_protocol_with_the_greeting(monkeypatch: pytest.MonkeyPatch) -> None:
    written: list[bytes] = []
    write = streams.Stream.write

    async def noted(own: Any, data: bytes) -> None:
        written.append(data)
        await write(own, data)

    monkeypatch.setattr(streams.Stream, "write", noted)
    with running() as make:
        here = make(tcp_alone=True)
        there = make(tcp_alone=True, bootstrap=(here.addresses[0],))
        assert here.carry(there.addresses[0], here.envelope(there.handle))
    assert b"\x13/multistream/1.0.0\n\x1aactor/root/messages/0.0.1\n" in written


def test_a_lock_goes_to_its_waiters_in_order_and_skips_those_who_gave_up() -> None:
    lock, held = locks.EagerLock(), []

    async def hold(name: str, scope: trio.CancelScope) -> None:
        with scope:
            async with lock:
                held.append(name)
                await trio.lowlevel.checkpoint()
                assert held[-1] == name

    async def scenario() -> None:
        scopes = {name: trio.CancelScope() for name in ("first", "impatient", "second")}
        async with trio.open_nursery() as nursery:
            async with lock:
                for name, scope in scopes.items():
                    nursery.start_soon(hold, name, scope)
                    await trio.testing.wait_all_tasks_blocked()
                scopes["impatient"].cancel()
            await hold("newcomer", trio.CancelScope())
            # A free lock is taken before any other task has its turn.
            nursery.start_soon(hold, "later", trio.CancelScope())
            async with lock:
                held.append("at once")

    trio.run(scenario)
    assert held == ["first", "second", "newcomer", "at once", "later"]
