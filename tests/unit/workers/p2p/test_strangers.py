"""What no site would do ends neither the host nor what it can do for others."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("libp2p")

import multiaddr
import trio
import trio.testing

from capabilities.config.numbers import NUMBERS
from node.actors.rules.envelope import Envelope
from node.peers.rules.delivery import Unreachable
from tests.support.node.p2p_hosts import record_results, run_hosts
from tests.support.services import wait_for

kademlia = pytest.importorskip("libp2p.kad_dht.pb.kademlia_pb2")
varint = pytest.importorskip("libp2p.utils.varint")
actors = pytest.importorskip("workers.p2p.loop.actor_protocol")
bounding = pytest.importorskip("workers.p2p.loop.peer_limits")
building = pytest.importorskip("workers.p2p.loop.host")
failures = pytest.importorskip("workers.p2p.loop.streams")
files = pytest.importorskip("workers.p2p.loop.limits")
guarding = pytest.importorskip("workers.p2p.loop.gossip_reader")
main = pytest.importorskip("workers.p2p.loop.main")
routing = pytest.importorskip("workers.p2p.loop.dht")
strangers = pytest.importorskip("tests.unit.workers.p2p.stranger")
pytestmark = [pytest.mark.ci, pytest.mark.xdist_group("libp2p"), pytest.mark.usefixtures("short_intervals")]


def answers(host, other):
    reply = Envelope.parse(other.send_envelope(host.addresses[0], other.envelope(host.handle)))
    reply.verify()
    return reply.sender == host.handle


# A QUIC connection takes two seconds to close.
@pytest.mark.parametrize("way", [0, pytest.param(1, marks=pytest.mark.release)])
def test_closed_connections_free_their_slots(monkeypatch, way):
    async def leaves(host, peer, connection):
        await connection.close()

    few = replace(NUMBERS, p2p_connections_max=3, p2p_connections_high=3)
    monkeypatch.setattr(files, "NUMBERS", few)
    with run_hosts() as make:
        host = make()
        for _ in range(5):
            strangers.stranger(host.addresses[way], leaves)
            wait_for(lambda: not host.peers())
        monkeypatch.undo()
        assert answers(host, make())


def test_outbound_dial_succeeds_when_inbound_slots_are_full(monkeypatch):
    monkeypatch.setattr(building, "NUMBERS", replace(NUMBERS, p2p_connections_in_max=2))
    with run_hosts() as make:
        host = make()
        for _ in range(2):
            make(bootstrap=(host.addresses[0],))
        wait_for(lambda: len(host.peers()) == 2)
        late = make()
        with pytest.raises(Unreachable):
            late.send_envelope(host.addresses[0], late.envelope(host.handle), timeout_s=3.0)
        assert len(host.peers()) == 2
        assert answers(late, host)


def test_connections_are_limited_per_public_address_but_not_for_loopback(monkeypatch):
    monkeypatch.setattr(bounding, "NUMBERS", replace(NUMBERS, p2p_connections_of_address=2))
    closed: list[str] = []

    def link(host):
        async def close():
            closed.append(host)

        return SimpleNamespace(get_remote_address=lambda: (host, 9000), close=close)

    async def upgraded(raw, address):
        await trio.sleep_forever()

    network: Any = SimpleNamespace(
        common_stream_handler=None, set_stream_handler=lambda _: None, upgrade_inbound_raw_conn=upgraded
    )
    bounding.install_peer_limits(network)

    async def come():
        async with trio.open_nursery() as nursery:
            for host in ("127.0.0.1", "10.0.0.1", "9.9.9.9", "2620:fe::9", "2620:fe::10"):
                for _ in range(2 if ":" in host else 3):
                    nursery.start_soon(network._do_handle_inbound_connection, link(host), "", None)
                    await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    trio.run(come)
    assert closed == ["9.9.9.9", "2620:fe::10", "2620:fe::10"]


def test_non_text_protocol_name_closes_only_its_stream():
    async def asks(host, peer, connection):
        stream = await connection.new_stream()
        for said in (b"/multistream/1.0.0\n", b"\xff\xfe\n"):
            await stream.write(bytes([len(said)]) + said)
        await strangers.ended(stream)

    with run_hosts() as make:
        host = make()
        strangers.stranger(host.addresses[0], asks)
        assert answers(host, make())
        assert not host.ended


def test_error_while_closing_a_stream_or_connection_is_contained():
    async def fails(*_):
        raise RuntimeError("it is broken")

    handlers: list[Any] = []
    broken = SimpleNamespace(muxed_conn=SimpleNamespace(peer_id="x"), reset=fails, close=fails)
    network = SimpleNamespace(
        common_stream_handler=fails, set_stream_handler=handlers.append, upgrade_inbound_raw_conn=fails
    )
    bounding.install_peer_limits(network)
    trio.run(handlers[0], broken)
    trio.run(network._do_handle_inbound_connection, broken, "/ip4/127.0.0.1/tcp/1", None)


def test_silent_streams_are_limited_per_peer(monkeypatch):
    few = replace(NUMBERS, p2p_streams_of_peer=2, p2p_streams_in_max=3)
    monkeypatch.setattr(bounding, "NUMBERS", few)
    ended: list[str] = []
    handlers: list[Any] = []

    def opened(who):
        async def reset():
            ended.append(who)

        return SimpleNamespace(muxed_conn=SimpleNamespace(peer_id=who), reset=reset)

    async def silent(stream):
        await trio.sleep_forever()

    bounding.install_peer_limits(
        SimpleNamespace(common_stream_handler=silent, set_stream_handler=handlers.append)
    )

    async def streams():
        async with trio.open_nursery() as nursery:
            for who in ("one", "one", "one", "two", "three"):
                nursery.start_soon(handlers[0], opened(who))
                await trio.testing.wait_all_tasks_blocked()
            assert ended == ["one", "three"]
            nursery.cancel_scope.cancel()
        await trio.to_thread.run_sync(ended.clear)
        with trio.move_on_after(0):
            await handlers[0](opened("three"))
        assert not ended

    trio.run(streams)


def test_unsupported_protocol_is_told_apart_from_a_timeout():
    async def ask(own, peer, connection):
        with pytest.raises(failures.LIBP2P_ERRORS) as refused:
            await own.new_stream(peer, ["/unheard/of"])
        assert failures.is_protocol_unsupported(refused.value)

    with run_hosts() as make:
        strangers.stranger(make().addresses[0], ask)
    assert not failures.is_protocol_unsupported(trio.TooSlowError())


def test_peer_that_keeps_sending_unread_data_is_disconnected():
    with run_hosts() as make:
        host = make()

        async def floods(own, peer, connection):
            def banned():
                rows = host.look("score")
                return rows.get(str(own.get_id()), {}).get("BannedFor", 0) > 0

            for _ in range(3):
                wrong = await own.new_stream(peer, [strangers.GOSSIP])
                await wrong.write(b"\x08" + b"\xff" * 8)
            await trio.to_thread.run_sync(wait_for, banned)
            unread = (await own.new_stream(peer, [strangers.GOSSIP])).muxed_stream
            # Beyond the window that it was given: a header of the muxer, and what it announces.
            numbers = unread.stream_id.to_bytes(4, "big") + (1 << 20).to_bytes(4, "big")
            while not connection.is_closed:
                await connection.muxed_conn._write_frame(bytes(4) + numbers + bytes(1 << 20))

        strangers.stranger(host.addresses[0], floods)
        assert answers(host, make())


def test_gossip_control_about_other_topics_and_hosts_is_ignored(monkeypatch):
    made = record_results(monkeypatch, main, "build_host")

    async def prunes(own, peer, connection):
        stream = await own.new_stream(peer, [strangers.GOSSIP])
        await stream.write(strangers.pruning(["/nunet/hello"], strangers.named(seed, third.addresses[0])))
        await stream.write(strangers.pruning([f"/invented/{number}" for number in range(500)]))
        # What comes after it has been read: so has it.
        await stream.write(b"\x08" + b"\xff" * 8)
        await strangers.ended(stream)

    with run_hosts() as make:
        third, host = make(), make()
        assert third.plan
        seed = third.plan.seed
        strangers.stranger(host.addresses[0], prunes)
        assert set(made[1].router.back_off) == {"/nunet/hello"}
        assert third.peer_id not in host.peers()


def test_peer_cannot_store_values_in_the_dht_or_exhaust_its_slots(monkeypatch):
    monkeypatch.setattr(routing, "NUMBERS", replace(NUMBERS, p2p_dht_streams_max=3))
    made = record_results(monkeypatch, main, "build_host")
    answered = []

    async def says(own, peer, message):
        stream = await own.new_stream(peer, [routing.PROTOCOL])
        await stream.write(varint.encode_varint_prefixed(message.SerializeToString()))
        return stream

    async def asks(own, peer, connection):
        me, Message = own.get_id(), kademlia.Message  # noqa: N806 - its name there
        key = b"/pk/" + me.to_bytes().hex().encode()
        record = kademlia.Record(key=key, value=own.get_public_key().serialize(), author=b"x" * 10_000)
        provider = Message.Peer(
            id=me.to_bytes(), addrs=[multiaddr.Multiaddr("/ip4/9.9.9.9/tcp/1").to_bytes()]
        )
        for message in (
            Message(type=Message.PUT_VALUE, key=key, record=record),
            Message(type=Message.ADD_PROVIDER, key=b"key", providerPeers=[provider]),
        ):
            await strangers.ended(await says(own, peer, message))
        silent = [await own.new_stream(peer, [routing.PROTOCOL]) for _ in range(3)]
        question = await says(own, peer, Message(type=Message.FIND_NODE, key=me.to_bytes()))
        answered.append(await question.read(1))
        # Its first one has made room.
        await strangers.ended(silent[0])

    with run_hosts() as make:
        host = make()
        strangers.stranger(host.addresses[0], asks)
        assert answered[0]
        (dht,) = (parts.dht for parts in made)
        assert dht.value_store.store == {}
        assert dht.provider_store.providers == {}
        assert answers(host, make())


def test_idontwant_messages_do_not_count_as_a_flood(monkeypatch):
    few = replace(NUMBERS, p2p_gossip_read_per_s=0.01, p2p_gossip_read_burst=20)
    monkeypatch.setattr(guarding, "NUMBERS", few)
    reasons = {}

    async def says(own, peer, connection):
        def found():
            rows = host.look("score")
            lines = rows.get(str(own.get_id()), {}).get("Reasons", ())
            reasons.update({line["deed"]: line["count"] for line in lines if line["count"]})
            return "invalid" in reasons

        stream = await own.new_stream(peer, [strangers.GOSSIP])
        for number in range(60):
            await stream.write(strangers.unwanted(b"%d" % number))
        # What comes after it has been read: so has it.
        await stream.write(b"\x08" + b"\xff" * 8)
        await trio.to_thread.run_sync(wait_for, found)

    with run_hosts() as make:
        host = make()
        strangers.stranger(host.addresses[0], says)
    assert "flood" not in reasons


@pytest.mark.parametrize(
    ("length", "is_invalid"), [(100, False), (2**40, True)], ids=["cut off", "too large"]
)
def test_message_lowers_a_score_only_if_its_sender_is_at_fault(length, is_invalid):
    deeds = []

    async def says(own, peer, connection):
        stream = await own.new_stream(peer, [actors.format_inbox_protocol(host.handle.inbox)])
        await stream.write(length.to_bytes(8, "little") + b"{")
        await stream.close_write()
        with pytest.raises(failures.LIBP2P_ERRORS):
            await stream.read(1)
        lines = host.look("score").get(str(own.get_id()), {}).get("Reasons", ())
        deeds.extend(line["deed"] for line in lines)

    with run_hosts() as make:
        host = make()
        strangers.stranger(host.addresses[0], says)
    assert ("invalid" in deeds) == is_invalid
