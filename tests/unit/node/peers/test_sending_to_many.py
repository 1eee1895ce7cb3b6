"""Many sites asked at the same time, and broadcasts: how it ended at each, in the order in which it ends."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from django.db import connections

from capabilities.rules.refusal import Refusal
from node.models import Peer
from node.outside import OUTSIDE
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.services import sending
from node.peers.services.broadcasts import broadcast_to_peers
from node.peers.services.peers import record_peer_seen, upsert_peer
from node.peers.services.sending import PeerRequest, PeerResponse, ask_many, build_peer_destination
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import create_local_site

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


class Street:
    """Several sites, one behind each port; all wait for one another before they answer, if told to."""

    def __init__(self, count: int) -> None:
        self.sites = [FakeSite(name=f"site {i}") for i in range(count)]
        self.gate: threading.Barrier | None = None
        self.connections: set[bool] = set()

    def send_envelope(
        self, envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float
    ) -> bytes:
        site = self.sites[int(address.rpartition(":")[2])]
        if self.gate is not None:
            self.gate.wait(timeout=30.0)
        answer = site.send_envelope(envelope, address, verb, timeout_s, connect_s)
        self.connections.add(connections["default"].connection is not None)
        return answer

    def handle(self, address: str, timeout_s: float) -> bytes:
        raise NotImplementedError

    def known(self) -> list[Peer]:
        return [
            upsert_peer(site.record(addresses=[f"http://127.0.0.1:{i}"]), Peer.Via.JOINED)
            for i, site in enumerate(self.sites)
        ]


@pytest.fixture
def street():
    with create_local_site():
        kept, street = OUTSIDE.transports, Street(6)
        OUTSIDE.transports = {**kept, "https": street}
        yield street
        OUTSIDE.transports = kept


def no(envelope):
    raise Refusal("not_authorized", "no token for /x", status=403)


def test_sites_are_asked_in_parallel_without_holding_database_connections(street):
    street.gate = threading.Barrier(6)
    asks = [PeerRequest(peer, "/x", {"n": i}) for i, peer in enumerate(street.known())]
    found = dict(ask_many(asks, timeout_s=30.0))
    assert set(found) == set(asks)
    assert all(isinstance(answer, PeerResponse) for answer in found.values())
    assert street.connections == {False}
    assert {peer.state for peer in Peer.objects.all()} == {"reachable"}


def test_answers_are_yielded_on_arrival_and_failures_have_reasons(street):
    peers = street.known()
    held = threading.Event()
    street.sites[0].answer = lambda envelope: held.wait(30.0) or {}
    street.sites[1].answer = no
    street.sites[2].failures = [Unreachable("answer", "the connection broke")]
    street.sites[3].failures = [Unreachable("connect", "no connection", again=True)] * 100
    Peer.objects.filter(pk=peers[4].pk).update(addresses=[])
    peers[4].refresh_from_db()
    asks = [PeerRequest(peer, "/x") for peer in peers]
    # Enough for those that answer, however busy the machine is; the one that is held takes all of it.
    ends = {asks.index(one): end for one, end in ask_many(asks, timeout_s=6.0)}
    order = list(ends)
    held.set()
    assert sorted(order) == [0, 1, 2, 3, 4, 5]
    assert order.index(5) < order.index(0)
    assert isinstance(ends[1], RefusedThere)
    assert [getattr(ends[i], "step", None) for i in (0, 2, 3, 4)] == [
        "answer",
        "answer",
        "connect",
        "address",
    ]
    assert isinstance(ends[5], PeerResponse)
    assert Peer.objects.get(pk=peers[3].pk).state == "unreachable"


def test_caller_that_stops_early_does_not_wait_for_remaining_sites(street):
    held = threading.Event()
    street.sites[0].answer = lambda envelope: held.wait(20.0) or {}
    begin = time.monotonic()
    for _one, end in ask_many([PeerRequest(peer, "/x") for peer in street.known()], timeout_s=20.0):
        if isinstance(end, PeerResponse):
            break
    assert time.monotonic() - begin < 20.0  # which the one that is held takes
    held.set()


def test_answer_that_arrived_during_processing_still_counts_after_the_timeout(monkeypatch):
    def over(futures, timeout):
        wait(futures[:2])
        yield futures[0]
        raise TimeoutError

    monkeypatch.setattr(sending, "as_completed", over)
    held = threading.Event()
    work = [lambda: "first", lambda: "second", lambda: str(held.wait(30.0))]
    found = {index: done and done.result() for index, done in sending.run_concurrently(work, 30.0)}
    held.set()
    assert found == {0: "first", 1: "second", 2: None}


def test_concurrent_callers_get_only_their_own_answers(street):
    for site in street.sites:
        site.answer = lambda envelope: envelope.payload()
    peers = street.known()

    def asker(number):
        try:
            asks = [PeerRequest(peer, "/x", {"n": [number, i]}) for i, peer in enumerate(peers)]
            found = ask_many(asks, timeout_s=10.0)
            return all(isinstance(end, PeerResponse) and end.payload == one.payload for one, end in found)
        finally:
            connections.close_all()

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(asker, range(8)))


def test_broadcast_goes_to_all_sites_in_parallel_and_reports_each_outcome(street):
    peers = street.known()
    street.gate = threading.Barrier(6)
    street.sites[1].answer = no
    street.sites[2].failures = [Unreachable("answer", "the connection broke")]
    entries = broadcast_to_peers("/broadcast/x", "/t", {"c": 3}, timeout_s=30.0)
    assert [entry["did"] for entry in entries] == [peer.did for peer in peers]
    assert [entry["outcome"] for entry in entries] == ["delivered", "refused", "unreachable"] + 3 * [
        "delivered"
    ]
    assert "no token for /x" in entries[1]["problem"]["detail"]
    assert entries[2]["problem"]["step"] == "answer"


def test_repeated_answers_do_not_write_the_peer_row_each_time(street, django_assert_num_queries):
    peer = street.known()[0]
    record_peer_seen(peer, address="http://127.0.0.1:0", rtt_ms=3.0)
    with django_assert_num_queries(0):
        record_peer_seen(peer, address="http://127.0.0.1:0", rtt_ms=4.0)
    Peer.objects.filter(pk=peer.pk).update(last_error="lost", last_error_at=peer.last_seen_at)
    peer.refresh_from_db()
    sending.invoke_peer(build_peer_destination(peer), "/x", None)
    assert Peer.objects.get(pk=peer.pk).state == "reachable"


def test_request_that_may_wait_for_news_does_not_count_as_the_round_trip(street):
    peer = street.known()[0]
    Peer.objects.update(rtt_ms=40_000.0, last_seen_at=None)
    peer.refresh_from_db()
    sending.invoke_peer(build_peer_destination(peer), "/dms/ensemble/abcdefgh/allocation/logs", None)
    peer.refresh_from_db()
    assert (peer.state, peer.rtt_ms) == ("reachable", 40_000.0)
