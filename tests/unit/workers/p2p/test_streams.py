"""What streams cost beside what they carry: pings, and messages about protocols."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from capabilities.rules.numbers import NUMBERS
from node.actors.rules.envelope import Envelope
from tests.support.services import wait_for
from tests.unit.workers.p2p.running import running

yamux = pytest.importorskip("libp2p.stream_muxer.yamux.yamux")
links = pytest.importorskip("workers.p2p.loop.connections.links")
pytestmark = pytest.mark.xdist_group("libp2p")


def test_a_message_of_three_windows_arrives() -> None:
    with running() as make:
        here = make(tcp_alone=True)
        there = make(tcp_alone=True, bootstrap=(here.addresses[0],))
        large = here.envelope(there.handle, payload={"x": "y" * 700_000})
        assert Envelope.parse(here.carry(there.addresses[0], large)).sender == there.handle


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
    write = yamux.YamuxStream.write

    async def noted(own: Any, data: bytes) -> None:
        written.append(data)
        await write(own, data)

    monkeypatch.setattr(yamux.YamuxStream, "write", noted)
    with running() as make:
        here = make(tcp_alone=True)
        there = make(tcp_alone=True, bootstrap=(here.addresses[0],))
        assert here.carry(there.addresses[0], here.envelope(there.handle))
    assert b"\x13/multistream/1.0.0\n\x1aactor/root/messages/0.0.1\n" in written
