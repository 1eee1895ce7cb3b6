"""Members over libp2p: to whom something is sent, and what a stream that does not open means."""

from __future__ import annotations

import json
import random
import threading
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("libp2p")

import trio

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import PrivateKey
from node.network.claims import MemberClaim, MemberState
from node.network.membership import MembershipProtocol
from node.network.messages import MemberMessage, MemberMessageKind, OutboundMemberMessage
from tests.support.node.p2p_hosts import record_results, run_hosts
from tests.support.services import wait_for
from workers.p2p.loop.outside import WantedPeer

members = pytest.importorskip("workers.p2p.loop.members")
failing = pytest.importorskip("workers.p2p.loop.connections.failures")
building = pytest.importorskip("workers.p2p.loop.host")
links = pytest.importorskip("workers.p2p.loop.connections.links")
main = pytest.importorskip("workers.p2p.loop.main")
strangers = pytest.importorskip("tests.unit.workers.p2p.stranger")
pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("libp2p")]
SEED = bytes(range(32))


class Opening:
    """A host whose streams do not open at first: `faults`, one for each try."""

    def __init__(self, *faults: BaseException) -> None:
        self.faults, self.tries, self.written = list(faults), 0, list[bytes]()

    def set_stream_handler(self, *_: object) -> None:
        pass

    async def new_stream(self, *_: object) -> Any:
        self.tries += 1
        if self.faults:
            raise self.faults.pop(0)
        return SimpleNamespace(write=self.write)

    async def write(self, data: bytes) -> None:
        self.written.append(data)


def kinds(host: Opening) -> list[str]:
    return [json.loads(data[data.index(b"{") :])["kind"] for data in host.written]


def sends_twice(host: Opening) -> None:
    other = PrivateKey.generate().public.peer_id()
    own = PrivateKey.generate().public.peer_id()
    connected: Any = SimpleNamespace(
        own=own, add_connect_listener=id, get_pinned_peers=frozenset, connections=lambda _: [1]
    )
    parts: Any = SimpleNamespace(host=host)

    async def within() -> None:
        one = members.MembershipService(parts, connected, SEED, "")
        for _ in range(2):
            await one._send(OutboundMemberMessage(other, MemberMessage(MemberMessageKind.PING, 1)))

    trio.run(within)


def test_one_stream_timeout_does_not_stop_messages_to_a_member():
    host = Opening(trio.TooSlowError())
    sends_twice(host)
    assert kinds(host) == ["ping"]


def test_peer_without_the_membership_protocol_is_not_retried():
    faults: list[BaseException] = []

    async def asks(own, peer, connection):
        try:
            await own.new_stream(peer, ["/unheard/of"])
        except failing.LIBP2P_ERRORS as error:
            faults.append(error)

    with run_hosts() as make:
        strangers.stranger(make().addresses[0], asks)
    (fault,) = faults
    assert failing.is_protocol_unsupported(fault)
    assert not failing.is_protocol_unsupported(trio.TooSlowError())
    host = Opening(fault)
    sends_twice(host)
    assert (host.tries, host.written) == (1, [])


def test_all_protocols_are_registered_before_the_host_listens(monkeypatch):
    spoken: list[str] = []

    def built(plan):
        parts = building.build_host(plan)
        run = parts.host.run

        def listens(**options):
            spoken.extend(map(str, parts.host.get_mux().handlers))
            return run(**options)

        parts.host.run = listens
        return parts

    monkeypatch.setattr(main, "build_host", built)
    with run_hosts() as make:
        make()
    assert members.PROTOCOL in spoken
    assert "/libp2p/circuit/relay/0.2.0/hop" in spoken
    assert "/libp2p/dcutr" in spoken
    assert any(one.startswith("actor/") for one in spoken)


def test_a_host_ends_though_its_goodbye_fails(monkeypatch):
    async def fails(_):
        raise RuntimeError("it is broken")

    monkeypatch.setattr(members.MembershipService, "announce_leaving", fails)
    with run_hosts() as make:
        make().stop()


def test_peer_disconnected_to_free_a_slot_can_reconnect(monkeypatch):
    made = record_results(monkeypatch, main, "LinkManager")
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        wait_for(lambda: made[0].connections(there.peer_id))
        (before,) = made[0].connections(there.peer_id)
        here.within(lambda: trio.lowlevel.spawn_system_task(made[0].disconnect_member, there.peer_id))
        wait_for(lambda: before not in (found := made[0].connections(there.peer_id)) and found)
        here.wants = [WantedPeer(there.peer_id, there.addresses)]
        wait_for(lambda: made[0].is_known_site(there.peer_id))
        kept = made[0].connections(there.peer_id)
        done = threading.Event()

        async def lets_go() -> None:
            await made[0].disconnect_member(there.peer_id)
            done.set()

        here.within(lambda: trio.lowlevel.spawn_system_task(lets_go))
        assert done.wait(10.0)
        assert made[0].connections(there.peer_id) == kept


def test_only_one_of_two_newly_introduced_members_dials(monkeypatch):
    dialled: list[tuple[str, str]] = []
    dial = links.LinkManager._dial

    async def noted(own: Any, peer_id: str, address: str) -> None:
        dialled.append((own.own, peer_id))
        await dial(own, peer_id, address)

    monkeypatch.setattr(links.LinkManager, "_dial", noted)
    # However long the other one takes.
    monkeypatch.setattr(links, "NUMBERS", replace(NUMBERS, p2p_give_way_s=60.0))
    with run_hosts() as make:
        first = make()
        others = [make(bootstrap=(first.addresses[0],)) for _ in range(3)]
        names = [host.peer_id for host in others]

        def whole() -> bool:
            return all({*names, first.peer_id} - {host.peer_id} <= host.peers().keys() for host in others)

        wait_for(whole, timeout_s=30)
        # While all are there: who ends first is dialled again by the others.
        pairs = [sorted(pair) for pair in dialled]
        assert all(pairs.count(pair) == 1 for pair in pairs), dialled
        between = [(own, peer) for own, peer in dialled if peer != first.peer_id]
        assert len(between) == 3
        assert all(own < peer for own, peer in between)


def test_member_table_is_split_into_messages_within_the_size_limit():
    one = MembershipProtocol(MemberClaim("me", 1), random.Random(1), 0.0)
    for number in range(300):
        long = {"id": f'{number:"<160}', "inc": 2**53 - 1, "addr": "\\" * 512, "proof": '"' * 256}
        observers = [f'{letter:"<160}' for letter in "abcd"]
        claim = MemberClaim.parse(long | {"state": MemberState.SUSPECTED.value, "by": observers})
        assert len(json.dumps(claim.document())) + 2 <= claim.size
        one.receive("other", MemberMessage(MemberMessageKind.GOSSIP, claims=(claim,)), 0.0)
    told = [send.message for send in one.receive("new", MemberMessage(MemberMessageKind.JOIN), 0.0)]
    assert sum(len(message.claims) for message in told) == 301
    for message in told:
        assert len(json.dumps(message.document())) < members.MESSAGE_MAX_BYTES
        assert MemberMessage.parse(message.document()) == message
