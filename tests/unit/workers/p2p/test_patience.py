"""Time in which the host does not get to run does not count against those who answer it."""

import socket
from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("libp2p")

import trio
from trio.testing import MockClock

from capabilities.key.rules.keys import PrivateKey
from node.peers.rules.delivery import Unreachable

links = pytest.importorskip("workers.p2p.loop.links")
patience = pytest.importorskip("workers.p2p.loop.dialer")


def passes_until_over(seconds: float, *, each_s: float) -> int:
    """Return after how many turns of the loop a limit is over, when each turn takes so long."""
    clock, turns = MockClock(), 0

    async def within() -> None:
        nonlocal turns
        async with trio.open_nursery() as nursery:
            made = patience.LoadAwareTimeouts()
            nursery.start_soon(made.run)
            await trio.testing.wait_all_tasks_blocked()
            with pytest.raises(trio.TooSlowError), made.fail_after(seconds):
                while True:
                    clock.jump(each_s)
                    turns += 1
                    await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    trio.run(within, clock=clock)
    return turns


def test_timeout_is_not_extended_on_an_idle_host() -> None:
    assert passes_until_over(5.0, each_s=0.25) == pytest.approx(20, abs=1)


def test_timeout_is_extended_up_to_a_limit_on_an_overloaded_host() -> None:
    assert passes_until_over(5.0, each_s=1.0) == pytest.approx(5 * patience.LONGEST, abs=2)


def test_operation_that_finishes_in_time_is_not_cancelled() -> None:
    async def within() -> None:
        with patience.LoadAwareTimeouts().fail_after(1.0) as scope:
            await trio.lowlevel.checkpoint()
        assert not scope.cancelled_caught

    trio.run(within)


def test_overloaded_host_still_detects_a_protocol_mismatch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock, peer_id = MockClock(), PrivateKey.generate().public.peer_id()
    network = SimpleNamespace(get_connections=lambda _: [], get_connections_map=dict)
    host = SimpleNamespace(
        get_network=lambda: network,
        get_id=lambda: "own",
        get_peerstore=lambda: None,
        set_stream_handler=lambda *_: None,
    )
    parts: Any = SimpleNamespace(host=host, dht=None)

    async def silence(*_: object) -> None:
        clock.jump(60.0)
        await trio.sleep_forever()

    monkeypatch.setattr(links.LinkManager, "_dial", silence)

    async def within(address: str) -> None:
        with pytest.raises(Unreachable) as fault:
            await links.LinkManager(parts, None, ()).connect(peer_id, [address], timeout_s=3.0)
        assert fault.value.step == "tls"

    with socket.create_server(("127.0.0.1", 0)) as other:
        trio.run(within, f"/ip4/127.0.0.1/tcp/{other.getsockname()[1]}", clock=clock)
