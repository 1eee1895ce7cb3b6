"""What streams cost beside what they carry: pings, and messages about protocols."""

import contextlib
import threading
from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

pytest.importorskip("libp2p")

import trio
import trio.testing

from node.actors.rules.envelope import Envelope
from tests.support.node.p2p_hosts import record_results, run_hosts
from tests.support.services import wait_for

yamux = pytest.importorskip("libp2p.stream_muxer.yamux.yamux")
links = pytest.importorskip("workers.p2p.loop.links")
main = pytest.importorskip("workers.p2p.loop.main")
streams = pytest.importorskip("workers.p2p.loop.streams")
pytestmark = [pytest.mark.ci, pytest.mark.xdist_group("libp2p"), pytest.mark.usefixtures("short_intervals")]


def test_message_larger_than_the_flow_control_window_arrives() -> None:
    with run_hosts() as make:
        here = make(tcp_alone=True)
        there = make(tcp_alone=True, bootstrap=(here.addresses[0],))
        large = here.envelope(there.handle, payload={"x": "y" * 700_000})
        assert Envelope.parse(here.send_envelope(there.addresses[0], large)).sender == there.handle


def test_pings_go_over_one_stream_of_each_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "NUMBERS", replace(links.NUMBERS, p2p_ping_s=0.05))
    opened: Counter[Any] = Counter()
    pinged: list[float] = []
    ask, once = links.Pinger.measure_rtt_ms, links.Pinger._ping_once

    async def watched(own: Any, connection: Any) -> float:
        pinged.append(await ask(own, connection))
        return pinged[-1]

    async def counted(own: Any, connection: Any, stream: Any) -> float:
        opened[stream] += 1
        return float(await once(own, connection, stream))

    monkeypatch.setattr(links.Pinger, "measure_rtt_ms", watched)
    monkeypatch.setattr(links.Pinger, "_ping_once", counted)
    with run_hosts() as make:
        here = make(tcp_alone=True)
        there = make(tcp_alone=True, bootstrap=(here.addresses[0],))
        wait_for(lambda: len(pinged) > 20, what="pings")
        assert here.peers()[there.peer_id]["rtt_ms"] > 0
    assert len(opened) <= 4


def test_new_stream_sends_its_protocol_with_the_multistream_header(monkeypatch: pytest.MonkeyPatch) -> None:
    written: list[bytes] = []
    write = yamux.YamuxStream.write

    async def watched(own: Any, data: bytes) -> None:
        written.append(data)
        await write(own, data)

    monkeypatch.setattr(yamux.YamuxStream, "write", watched)
    with run_hosts() as make:
        here = make(tcp_alone=True)
        there = make(tcp_alone=True, bootstrap=(here.addresses[0],))
        assert here.send_envelope(there.addresses[0], here.envelope(there.handle))
    assert b"\x13/multistream/1.0.0\n\x1aactor/root/messages/0.0.1\n" in written


def test_cancelled_write_leaves_the_connection_usable(monkeypatch):
    made = record_results(monkeypatch, main, "build_host")
    with run_hosts() as make:
        here = make(tcp_alone=True)
        there = make(tcp_alone=True, bootstrap=(here.addresses[0],))
        wait_for(lambda: there.peer_id in here.peers() and here.peer_id in there.peers())
        before = list(made[0].host.get_network().get_connections())
        done = threading.Event()

        async def cancelled_writes():
            for steps in range(12):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(before[0].muxed_conn.open_stream)
                    for _ in range(steps):
                        await trio.lowlevel.checkpoint()
                    nursery.cancel_scope.cancel()

        async def work():
            with contextlib.suppress(Exception):
                await cancelled_writes()
            done.set()

        here.within(lambda: trio.lowlevel.spawn_system_task(work))
        assert done.wait(30)
        assert here.send_envelope(there.addresses[0], here.envelope(there.handle))
        assert made[0].host.get_network().get_connections() == before


def test_blocked_write_ends_soon_after_the_caller_timeout():
    async def stalled():
        ours, _theirs = trio.testing.lockstep_stream_pair()
        with trio.move_on_after(2) as caller:
            await streams.write_whole_frame(ours.send_all, ours.aclose, b"frame")
        assert caller.cancelled_caught
        assert trio.current_time() == 2 + streams.GRACE_S
        with pytest.raises(trio.ClosedResourceError):
            await ours.send_all(b"the next frame")

    trio.run(stalled, clock=trio.testing.MockClock(autojump_threshold=0))
