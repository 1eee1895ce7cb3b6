"""Sites that do not reach each other are connected by a third one, and without it as soon as they can be."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

pytest.importorskip("libp2p")

import dns.resolver
import trio
from google.protobuf.message import DecodeError

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from node.actors.rules.envelope import Envelope
from node.peers.rules.delivery import Unreachable
from tests.support.node.p2p_hosts import RunningHost, is_gossiping, run_hosts
from tests.support.services import PATIENCE_S, find_free_port, wait_for
from workers.p2p.loop.outside import WantedPeer

dialer = pytest.importorskip("workers.p2p.loop.connections.dialer")
reader = pytest.importorskip("workers.p2p.loop.broadcasts.reader")
links = pytest.importorskip("workers.p2p.loop.connections.links")
pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("libp2p")]
NOWHERE = "/ip4/127.0.0.1/tcp/1"


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (dialer, links):
        monkeypatch.setattr(
            module, "NUMBERS", replace(NUMBERS, p2p_wanted_look_s=0.2, p2p_direct_again_s=1.0)
        )


def walled(make: Any, relay: RunningHost) -> RunningHost:
    """A host that tells an address at which nobody answers: others reach it over what it opens itself."""
    host: RunningHost = make(announce=(NOWHERE,), bootstrap=(relay.addresses[0],))
    relay.wants.append(WantedPeer(host.peer_id, ()))
    wait_for(lambda: relay.peer_id in host.peers())
    return host


def sees(here: RunningHost, there: RunningHost) -> bool:
    return there.peer_id in here.peers()


def reach(here: RunningHost, there: RunningHost, **more: Any) -> Envelope:
    return Envelope.parse(
        here.send_envelope(f"{NOWHERE}/p2p/{there.peer_id}", here.envelope(there.handle), **more)
    )


def reached(here: RunningHost, there: RunningHost) -> bool:
    try:
        # Not for long: it is asked again.
        return reach(here, there, connect_s=3.0).sender == there.handle
    except Unreachable:
        return False


def straight(here: RunningHost, there: RunningHost) -> bool:
    row = here.peers().get(there.peer_id, {"relay": "", "topics": []})
    return not row["relay"] and len(row["topics"]) == 4


def test_unreachable_hosts_communicate_through_a_relay() -> None:
    with run_hosts() as make:
        relay = make()
        here, there = walled(make, relay), walled(make, relay)
        wait_for(lambda: reached(here, there), what="a way through the relay")
        row = here.peers()[there.peer_id]
        assert row["relay"] == relay.peer_id
        assert row["addresses"] == [f"/p2p/{relay.peer_id}/p2p-circuit"]
        assert there.peers()[here.peer_id]["relay"] == relay.peer_id
        # Both ways, large things, refusals, and many at once.
        assert there.send_envelope(f"/p2p/{here.peer_id}", there.envelope(here.handle))
        large = here.envelope(there.handle, payload={"x": "y" * 700_000})
        assert Envelope.parse(here.send_envelope(f"/p2p/{there.peer_id}", large)).sender == there.handle
        there.refuse["/no"] = Refusal("not_today", "come tomorrow", status=409)
        with pytest.raises(Refusal, match="come tomorrow"):
            here.send_envelope(f"/p2p/{there.peer_id}", here.envelope(there.handle, "/no"))
        # A second circuit of the same peer ends, and the first one goes on.
        third = walled(make, relay)
        wait_for(lambda: reached(third, there), what="a second circuit")
        third.stop()
        wait_for(lambda: third.peer_id not in there.peers(), what="its end", timeout_s=30)
        assert reach(here, there)


@pytest.mark.long
def test_relay_refuses_unknown_peers_and_can_be_disabled() -> None:
    with run_hosts() as make:
        relay, other = make(), make(relay=False)
        here = walled(make, relay)
        # The relay is connected with this one, and does not know it.
        there = make(announce=(NOWHERE,), bootstrap=(relay.addresses[0],))
        wait_for(partial(sees, there, relay))
        for host in (here, there):
            other.wants.append(WantedPeer(host.peer_id, ()))
            host.wants.append(WantedPeer(other.peer_id, (other.addresses[0],)))
            wait_for(partial(sees, host, other))
        assert not reached(here, there)
        assert not reached(there, here)
        assert there.peer_id not in here.peers()


@pytest.mark.long
def test_direct_connection_replaces_the_relay_when_available() -> None:
    with run_hosts() as make:
        relay = make()
        here, there = walled(make, relay), walled(make, relay)
        wait_for(lambda: reached(here, there), what="a way through the relay")
        assert here.peers()[there.peer_id]["relay"]
        # The wall is gone: it is known now where it listens.
        assert there.plan is not None
        listens = there.plan.listen[0]
        here.wants.append(WantedPeer(there.peer_id, (listens,)))
        wait_for(lambda: here.peers().get(there.peer_id, {}).get("addresses") == [listens], timeout_s=30)
        # It is dialled once more: gossip holds on to the connection that it had first.
        wait_for(lambda: reached(here, there), what="an answer by it")
        wait_for(partial(straight, here, there), what="gossip over the new way")


@pytest.mark.long
def test_relayed_connection_opened_during_the_upgrade_is_closed_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    close = dialer.Dialer._close

    async def slow(self: Any, peer: Any) -> None:
        """Go on only when the other host has noticed the loss, and is back through the relay."""
        await close(self, peer)
        with trio.fail_after(PATIENCE_S):
            while not self.connections(str(peer)):  # noqa: ASYNC110 - the library has no event for it
                await trio.sleep(0.05)
        came_back.set()

    came_back = threading.Event()
    with run_hosts() as make:
        relay = make()
        here, there = walled(make, relay), walled(make, relay)
        wait_for(lambda: reached(here, there), what="a way through the relay")
        monkeypatch.setattr(dialer.Dialer, "_close", slow)
        assert there.plan is not None
        listens = there.plan.listen[0]
        here.wants.append(WantedPeer(there.peer_id, (listens,)))
        assert came_back.wait(PATIENCE_S)
        wait_for(lambda: here.peers().get(there.peer_id, {}).get("addresses") == [listens], what="one way")
        wait_for(partial(straight, here, there), what="gossip over the new way")
        wait_for(partial(is_gossiping, here, there), what="gossip in both directions")


def test_gossip_continues_if_a_disconnect_is_noticed_after_the_reconnect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    handle_losses = reader.PacedPubsub.handle_dead_peer_queue

    async def late(self: Any) -> None:
        losses = self.dead_peer_receive_channel
        delayed, self.dead_peer_receive_channel = trio.open_memory_channel(0)

        async def pass_on(peer: Any) -> None:
            while not self.host.get_network().get_connections(peer):  # noqa: ASYNC110 - it has no event
                await trio.sleep(0.05)
            await delayed.send(peer)

        async with losses, trio.open_nursery() as tasks:
            tasks.start_soon(handle_losses, self)
            async for peer in losses:
                tasks.start_soon(pass_on, peer)

    monkeypatch.setattr(reader.PacedPubsub, "handle_dead_peer_queue", late)
    with run_hosts() as make:
        relay = make()
        here, there = walled(make, relay), walled(make, relay)
        wait_for(lambda: reached(here, there), what="a way through the relay")
        wait_for(partial(is_gossiping, here, there), what="gossip through the relay")
        assert there.plan is not None
        here.wants.append(WantedPeer(there.peer_id, there.plan.listen[:1]))
        wait_for(partial(straight, here, there), what="gossip over the new way")
        wait_for(partial(is_gossiping, here, there), what="gossip in both directions")


@pytest.fixture
def nameless(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[bytes]]:
    """The only name server there is fails at every name; what it was asked."""
    asked: list[bytes] = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", find_free_port(socket.SOCK_DGRAM)))

        def fails() -> None:
            question, who = server.recvfrom(512)
            while question:
                asked.append(question)
                # What it does not know it says it does not know: `nobody`. At all else it fails.
                code = b"\x81\x83" if b"nobody" in question else b"\x81\x82"
                server.sendto(question[:2] + code + question[4:], who)
                question, who = server.recvfrom(512)

        def configured(resolver: Any, _: object) -> None:
            resolver.port = server.getsockname()[1]
            resolver.nameservers = ["127.0.0.1"]

        monkeypatch.setattr(dns.resolver.BaseResolver, "read_resolv_conf", configured)
        answering = threading.Thread(target=fails, daemon=True)
        answering.start()
        yield asked
        server.sendto(b"", server.getsockname())
        answering.join(10.0)


@pytest.mark.long
def test_unresolvable_name_breaks_neither_the_host_nor_relaying(
    nameless: list[bytes],
) -> None:
    named = "/dns4/two.example/tcp/1"
    with run_hosts() as make:
        relay = make()
        here = walled(make, relay)
        for place in (named, "/dns4/nobody.example/tcp/1"):
            with pytest.raises(Unreachable, match="the name does not resolve") as fault:
                here.send_envelope(
                    f"{place}/p2p/{PrivateKey.generate().public.peer_id()}", here.envelope(relay.handle)
                )
            assert fault.value.step == "resolve"
        there = make(announce=(named,), bootstrap=(relay.addresses[0],))
        relay.wants.append(WantedPeer(there.peer_id, ()))
        wait_for(lambda: reached(here, there), what="a way through the relay")
        # The straight way is tried now and then.
        before = len(nameless)
        wait_for(lambda: len(nameless) > before + 4, what="further questions for its address")
        assert reach(here, there)
        assert not here.ended


@pytest.mark.long
def test_malformed_relay_response_does_not_hide_other_relays(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []
    through = dialer.connect_through_relay

    async def first_is_mad(host: Any, relay: str, peer: str) -> None:
        asked.append(relay)
        if relay == asked[0]:
            raise DecodeError("no message")
        await through(host, relay, peer)

    monkeypatch.setattr(dialer, "connect_through_relay", first_is_mad)
    with run_hosts() as make:
        relays = make(), make()
        here, there = (
            make(announce=(NOWHERE,), bootstrap=[one.addresses[0] for one in relays]) for _ in "ab"
        )
        for relay in relays:
            relay.wants += [WantedPeer(host.peer_id, ()) for host in (here, there)]
        wait_for(lambda: reached(here, there), what="a way through the other relay")
        assert here.peers()[there.peer_id]["relay"] != asked[0]
