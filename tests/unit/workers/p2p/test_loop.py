"""Real libp2p hosts over loopback: messages, answers, refusals, every step that can fail, gossip, redialling."""

import json
import os
import subprocess
import sys
import threading
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest

pytest.importorskip("libp2p")

import trio

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from node.actors.rules.envelope import Envelope
from node.peers.rules.delivery import RefusedThere, Unreachable
from tests.support.node.p2p_hosts import (
    RunningHost,
    disable_neighbour_search,
    is_gossiping,
    make_broadcast_token,
    record_results,
    run_hosts,
)
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import ROOT
from workers.p2p.loop.outside import WantedPeer

basic_host = pytest.importorskip("libp2p.host.basic_host")
StreamFailure = pytest.importorskip("libp2p.host.exceptions").StreamFailure
main = pytest.importorskip("workers.p2p.loop.main")
dialer = pytest.importorskip("workers.p2p.loop.dialer")
links = pytest.importorskip("workers.p2p.loop.links")
pytestmark = [pytest.mark.ci, pytest.mark.xdist_group("libp2p"), pytest.mark.usefixtures("short_intervals")]
QUIC, TCP = 1, 0


@pytest.fixture(scope="module")
def hosts():
    with run_hosts() as make:
        yield make(), make()


@pytest.mark.parametrize("way", [TCP, QUIC])
def test_a_message_is_answered_over_either_transport(way):
    with run_hosts() as make:
        here, there = make(), make()
        data = here.send_envelope(there.addresses[way], here.envelope(there.handle))
        reply = Envelope.parse(data)
        reply.verify()
        assert (reply.sender, reply.payload()) == (there.handle, {"of": here.peer_id})
        # The other way round over what connects them already, without an address.
        assert there.send_envelope(f"/p2p/{here.peer_id}", there.envelope(here.handle))
        assert ("udp" in here.peers()[there.peer_id]["addresses"][0]) == (way == QUIC)


def test_one_way_message_is_delivered_before_send_returns(hosts):
    here, there = hosts
    before = len(there.seen)
    assert here.send_envelope(there.addresses[0], here.envelope(there.handle, reply=False), "send") == b"{}"
    assert len(there.seen) == before + 1


def test_remote_refusal_keeps_its_code_detail_and_hint(hosts):
    here, there = hosts
    there.refuse["/no"] = Refusal("not_today", "come tomorrow", status=409, hint="at noon")
    for reply in (True, False):
        with pytest.raises(RefusedThere) as fault:
            here.send_envelope(there.addresses[0], here.envelope(there.handle, "/no", reply=reply), "invoke")
        assert (fault.value.code, fault.value.hint) == ("not_today", "at noon")
        assert "come tomorrow" in fault.value.detail


def test_envelope_from_a_sender_other_than_the_peer_is_refused(hosts):
    here, there = hosts
    document = json.loads(here.envelope(there.handle))
    document["from"]["addr"]["host"] = PrivateKey.generate().public.peer_id()
    with pytest.raises(RefusedThere, match="the message is from"):
        here.send_envelope(there.addresses[0], json.dumps(document).encode())


def test_message_under_the_size_limit_passes_and_one_above_is_refused(hosts):
    here, there = hosts
    large = here.envelope(there.handle, payload={"x": "y" * 700_000})
    assert len(large) > 900_000
    assert Envelope.parse(here.send_envelope(there.addresses[0], large))
    with pytest.raises(Refusal, match="message too large"):
        here.send_envelope(there.addresses[0], here.envelope(there.handle, payload={"x": "y" * 900_000}))


def test_each_connection_failure_names_its_step(hosts):
    here, there = hosts
    somebody = PrivateKey.generate().public.peer_id()
    address = there.addresses[0].partition("/p2p/")[0]
    nobody_there = "/ip4/127.0.0.1/tcp/1"
    for place, step in (
        (f"{nobody_there}/p2p/{somebody}", "connect"),
        (f"{address}/p2p/{somebody}", "tls"),
        (f"/p2p/{somebody}", "resolve"),
    ):
        with pytest.raises(Unreachable) as fault:
            here.send_envelope(place, here.envelope(there.handle), timeout_s=5.0)
        assert (fault.value.step, fault.value.again) == (step, True), fault.value.detail
    document = json.loads(here.envelope(there.handle))
    document["to"]["addr"]["inbox"] = "nobody"
    with pytest.raises(Unreachable) as fault:
        here.send_envelope(there.addresses[0], json.dumps(document).encode())
    assert fault.value.step == "protocol"


def test_slow_address_lookup_is_reported_as_a_resolve_failure(hosts):
    here, there = hosts
    here.send_envelope(there.addresses[0], here.envelope(there.handle))
    # Where nobody can be asked, a search is over at once.
    wait_for(lambda: here.look("dht"))
    nobody = f"/p2p/{PrivateKey.generate().public.peer_id()}"
    with pytest.raises(Unreachable, match="no address of it was found in") as fault:
        here.send_envelope(nobody, here.envelope(there.handle), connect_s=0.001)
    assert fault.value.step == "resolve"


def test_host_that_cannot_listen_fails_with_the_address():
    with run_hosts() as make, pytest.raises(AssertionError, match="cannot listen on /ip4/192.0.2.1/tcp/9000"):
        make(listen=("/ip4/192.0.2.1/tcp/9000",))


def test_new_address_is_announced_to_the_site(monkeypatch):
    monkeypatch.setattr(main, "NUMBERS", replace(NUMBERS, p2p_addresses_look_s=0.1))
    with run_hosts() as make:
        host = make()
        host.moved = (f"/ip4/192.0.2.1/tcp/9000/p2p/{host.peer_id}",)
        wait_for(lambda: host.addresses == host.moved)


def both_ready(here, there):
    wait_for(lambda: is_gossiping(here, there))


@pytest.mark.release
def test_gossip_arrives_and_is_paced_so_that_nothing_is_lost():
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        both_ready(here, there)
        # More at once than a queue of the library holds; of each author no more than it may say at once.
        authors = [RunningHost(PrivateKey.generate(), here.folder) for _ in range(9)]
        for number in range(180):
            here.publish("/nunet/hello", authors[number % 9].broadcast())
        wait_for(lambda: len(there.gossiped) >= 180)
        assert len(there.gossiped) == 180


def test_publishing_fails_rather_than_loses_a_message_while_no_peer_takes_any(monkeypatch):
    numbers = replace(NUMBERS, p2p_queue_max=16, p2p_publish_wait_s=0.3)
    for module in ("host", "gossip"):
        monkeypatch.setattr(f"workers.p2p.loop.{module}.NUMBERS", numbers)
    made = record_results(monkeypatch, main, "build_host")
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        both_ready(here, there)
        write, free = made[0].pubsub.write_msg, trio.Event()

        async def congested(*args):
            await free.wait()
            return await write(*args)

        monkeypatch.setattr(made[0].pubsub, "write_msg", congested)
        published = []
        with pytest.raises(Refusal, match="no peer takes messages"):  # noqa: PT012
            for _ in range(20):
                message = here.broadcast()
                here.publish("/nunet/hello", message)
                published.append(message)
        here.within(free.set)
        wait_for(lambda: len(there.gossiped) == len(published))
        assert published and sorted(there.gossiped) == sorted(published)


def test_routing_table_lists_peers_with_their_last_contact():
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        rows: Any = wait_for(lambda: here.look("dht"))
    (row,) = rows
    assert (row["id"], row["Id"]) == (there.peer_id, there.peer_id)
    assert any(address.startswith(row["addresses"][0]) for address in there.addresses)
    assert abs(datetime.now(UTC) - datetime.fromisoformat(row["LastUsefulAt"])) < timedelta(minutes=5)


def test_gossip_is_processed_while_all_other_threads_are_busy():
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        both_ready(here, there)
        taken = threading.Event()

        def take_all() -> None:
            limiter = trio.to_thread.current_default_thread_limiter()
            for number in range(int(limiter.available_tokens)):
                limiter.acquire_on_behalf_of_nowait(number)
            taken.set()

        there.within(take_all)
        assert taken.wait(20)
        here.publish("/nunet/hello", here.broadcast())
        wait_for(lambda: there.gossiped)


def test_broken_gossip_stream_is_reopened(monkeypatch):
    made = record_results(monkeypatch, main, "build_host")
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        both_ready(here, there)
        streams = made[0].pubsub.peers
        ((peer, before),) = streams.items()
        here.within(partial(trio.lowlevel.spawn_system_task, before.reset))

        def again():
            # What breaks is noticed by the next message.
            here.publish("/nunet/hello", here.broadcast())
            return streams.get(peer) not in (None, before)

        wait_for(again, every_s=0.6)
        both_ready(here, there)
        last = here.broadcast()
        here.publish("/nunet/hello", last)
        wait_for(lambda: last in there.gossiped)


def test_gossip_stream_that_times_out_on_opening_is_retried(monkeypatch):
    failed: list[object] = []
    opens = basic_host.BasicHost.new_stream

    async def late(host, peer, protocols):
        if "/meshsub/1.1.0" in protocols and len(failed) < 2:
            failed.append(peer)
            raise StreamFailure("failed to open a stream") from TimeoutError()
        return await opens(host, peer, protocols)

    monkeypatch.setattr(basic_host.BasicHost, "new_stream", late)
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        both_ready(here, there)
    assert len(failed) == 2


def test_idontwant_is_sent_only_for_large_messages(monkeypatch):
    told: list[bytes] = []

    async def tell(router, ids, peer):
        told.extend(router.mcache.get(one).data for one in ids)

    monkeypatch.setattr("libp2p.pubsub.gossipsub.GossipSub.emit_idontwant", tell)
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        both_ready(here, there)
        small, large = here.broadcast(), here.broadcast(payload={"x": "y" * 20_000})
        here.publish("/nunet/hello", small)
        here.publish("/nunet/hello", large)
        wait_for(lambda: len(there.gossiped) == 2)
        assert set(told) == {large}


def test_invalid_gossip_is_dropped_and_lowers_the_score_of_its_sender(monkeypatch):
    disable_neighbour_search(monkeypatch)
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        both_ready(here, there)

        def score():
            return there.look("score")[here.peer_id]

        def counted(what):
            rows = there.look("counts")
            return any(row[1] == what for row in rows)

        # To be late is no fault, and others may trust whom we do not.
        here.publish("/nunet/hello", here.broadcast(timeout_s=-5.0))
        here.publish("/nunet/hello", here.broadcast(capabilities=b""))
        here.publish("/nunet/hello", here.broadcast(capabilities=make_broadcast_token(PrivateKey.generate())))
        here.publish("/nunet/hello", here.broadcast())
        wait_for(lambda: there.gossiped)
        wait_for(lambda: counted("expired") and counted("capability"))
        assert score()["Score"] >= 0
        assert score()["Meaning"] == "it takes part"

        here.publish("/nunet/hello", here.broadcast().replace(b'"nonce":', b'"nonce":1'))
        wait_for(lambda: score()["Score"] < 0)
        # It fades, by ten in four seconds.
        assert -1000 <= score()["Score"] < -900
        (reason,) = [one for one in score()["Reasons"] if one["worth"] < 0]
        assert (reason["deed"], reason["why"][:28]) == ("invalid", "messages that are malformed,")
        for wrong in (b"no json", here.broadcast("/nunet/status")):
            here.publish("/nunet/hello", wrong)
        wait_for(lambda: score()["BannedFor"] > 0)
        assert (score()["Standing"], score()["Meaning"]) == ("graylisted", "its messages are ignored")
        assert "malformed" in score()["BanReason"]
        here.publish("/nunet/hello", here.broadcast())
        third = make(bootstrap=(there.addresses[0],))
        both_ready(third, there)
        third.publish("/nunet/hello", third.broadcast())
        wait_for(lambda: len(there.gossiped) > 1)
        assert [Envelope.parse(one).sender for one in there.gossiped] == [here.handle, third.handle]


def test_returning_peer_is_reconnected_without_the_library_backoff():
    with run_hosts() as make:
        there = make()
        here = make(bootstrap=(there.addresses[0],))
        wait_for(lambda: there.peer_id in here.peers())
        there.stop()
        wait_for(lambda: there.peer_id not in here.peers())
        with pytest.raises(Unreachable) as fault:
            here.send_envelope(there.addresses[0], here.envelope(there.handle), timeout_s=2.0)
        assert fault.value.step == "connect"
        assert there.plan
        there.start(there.plan)
        wait_for(lambda: there.peer_id in here.peers(), timeout_s=20)
        wait_for(lambda: there.peer_id in here.met_with)


def test_stopped_host_is_noticed_at_once_although_its_process_lives(monkeypatch):
    # Nor does anybody find out by asking, or because Python has closed what nobody holds any more.
    monkeypatch.setattr(links, "NUMBERS", replace(links.NUMBERS, p2p_ping_s=600.0))
    held = record_results(monkeypatch, main, "build_host")
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        wait_for(lambda: there.peer_id in here.peers())
        there.stop()
        wait_for(lambda: there.peer_id not in here.peers())
    assert len(held) == 2


def test_slow_hello_reply_blocks_nothing_else(monkeypatch):
    monkeypatch.setattr(links, "NUMBERS", replace(links.NUMBERS, p2p_wanted_look_s=0.1))
    greeting, over, looks = threading.Event(), threading.Event(), []

    def met(peer_id, addresses):
        greeting.set()
        over.wait(30.0)

    def wanted():
        looks.append(greeting.is_set())
        return []

    with run_hosts() as make:
        host = make()
        # As if as many greeted at once as there are threads.
        host.within(lambda: setattr(trio.to_thread.current_default_thread_limiter(), "total_tokens", 1))
        monkeypatch.setattr(host, "met", met)
        monkeypatch.setattr(host, "wanted", wanted)
        make(bootstrap=(host.addresses[0],))
        try:
            assert greeting.wait(30.0)
            before = len(looks)
            wait_for(lambda: len(looks) > before + 2, timeout_s=10)
        finally:
            over.set()


def test_only_connected_sites_are_kept_dialled_among_many_known_ones(
    monkeypatch,
):
    few = replace(links.NUMBERS, p2p_wanted_max=1, p2p_wanted_look_s=0.1)
    monkeypatch.setattr(links, "NUMBERS", few)
    made = record_results(monkeypatch, main, "LinkManager")
    with run_hosts() as make:
        first, second, here = make(), make(), make()
        here.wants = [WantedPeer(first.peer_id, first.addresses)]
        wait_for(lambda: first.peer_id in here.peers())
        # Now the other one has answered last.
        here.wants = [WantedPeer(second.peer_id, second.addresses), *here.wants]
        wait_for(lambda: made[2].is_known_site(second.peer_id))
        assert made[2].is_known_site(first.peer_id)
        assert second.peer_id not in made[2]._wanted
        assert first.peer_id in made[2]._wanted


def test_host_stopped_under_load_exits_without_an_error():
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        wait_for(lambda: here.peer_id in there.peers())
        for _ in range(20):
            here.publish("/nunet/hello", here.broadcast())
        there.stop()
        here.stop()
        assert not [
            one for one in _leaves(there.ended) + _leaves(here.ended) if not isinstance(one, RuntimeError)
        ]


@pytest.mark.release
def test_hosts_of_one_local_network_find_each_other():
    require("root")
    require("ip")
    # Nothing is said by multicast on the machine's own network.
    alone = 'ip link set lo up multicast on && ip route add 224.0.0.0/4 dev lo && exec "$@"'
    command = ["unshare", "--net", "sh", "-c", alone, "sh", sys.executable, "-m"]
    done = subprocess.run(
        [*command, "tests.unit.workers.p2p.local_network"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=90,
        env={**os.environ, "DJANGO_SETTINGS_MODULE": "dmsweb.settings"},
    )
    assert done.stdout.strip() == "found", done.stderr


def _leaves(fault):
    if isinstance(fault, BaseExceptionGroup):
        return [leaf for one in fault.exceptions for leaf in _leaves(one)]
    return [fault] if fault else []


@pytest.mark.release
def test_hosts_find_each_other_from_one_address_and_outlive_it():
    with run_hosts() as make:
        first = make()
        others = [make(bootstrap=(first.addresses[0],)) for _ in range(4)]
        wait_for(lambda: all(len(host.peers()) == 4 for host in others))
        first.stop()
        author, *readers = others
        wait_for(lambda: all(is_gossiping(author, reader) for reader in readers))
        author.publish("/nunet/hello", author.broadcast())
        wait_for(lambda: all(reader.gossiped for reader in readers))


def test_protocols_are_registered_before_the_host_listens_and_none_relays(monkeypatch):
    spoken: list[str] = []
    build_host = main.build_host

    def build_watched_host(plan):
        parts = build_host(plan)
        run = parts.host.run

        def listen(**options):
            spoken.extend(map(str, parts.host.get_mux().handlers))
            return run(**options)

        parts.host.run = listen
        return parts

    monkeypatch.setattr(main, "build_host", build_watched_host)
    with run_hosts() as make:
        make()
    assert any(protocol.startswith("actor/") for protocol in spoken)
    assert not any("relay" in protocol or "dcutr" in protocol for protocol in spoken)


def test_local_peer_is_dialled_however_many_were_discovered_before(monkeypatch):
    monkeypatch.setattr(links, "NUMBERS", replace(links.NUMBERS, p2p_wanted_max=2))
    made = record_results(monkeypatch, main, "LinkManager")
    with run_hosts() as make:
        there = make()
        here = make(bootstrap=(there.addresses[0],))
        wait_for(lambda: there.peer_id in here.peers())
        others = [PrivateKey.generate().public.peer_id() for _ in range(4)]
        for peer_id in (there.peer_id, *others):
            here.within(partial(made[1]._add_local_peer, peer_id, ("/ip4/127.0.0.1/tcp/1",)))
        # Who is connected stays.
        wait_for(lambda: set(made[1]._local) == {there.peer_id, others[-1]})
