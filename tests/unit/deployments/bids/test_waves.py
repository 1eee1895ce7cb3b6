"""Of many sites a round asks so many that enough bids come; what comes of somebody else does not count."""

import itertools
import threading
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.db import close_old_connections
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from deployments.bids.rules import sampling
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.rules.sampling import Wave, start_tally
from deployments.bids.services import rounds
from deployments.bids.services import sampling as waves
from deployments.models import Bid, BidRequest
from node.actors import actor
from node.actors.rules.envelope import Envelope
from node.models import Node, Peer
from node.outside import OUTSIDE
from node.peers.rules.endpoint import EndpointStatus
from node.peers.services import host
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse
from tests.support.endpoint_status import ReportedEndpoint
from tests.support.rows import create_instance_row
from tests.support.services import wait_for
from workers.remote import bids
from workers.remote.bids import collect_remote_bids

pytestmark = pytest.mark.ci


@pytest.fixture
def request_row() -> BidRequest:
    node, owner = factories.make_node(), factories.make_owner()
    deployment = factories.submit_ensemble(
        node, owner, factories.make_ensemble({"one": factories.make_allocation("service")})
    )
    ensemble, _ = parse_or_refuse(factories.make_ensemble({"one": factories.make_allocation("service")}))
    now = timezone.now()
    return BidRequest.objects.create(
        deployment=deployment,
        ensemble_id=deployment.pk,
        round=1,
        request=RequestedEnsemble.from_ensemble(ensemble).document(deployment.pk, 1),
        # Longer than any test needs: a machine that stands still for a while must not end the round.
        closes_at=now + timedelta(minutes=2),
    )


def site() -> Peer:
    did = encode_did_key(PrivateKey.generate().public)
    return Peer.objects.create(did=did, name=did[-8:], addresses=["https://192.0.2.1"])


def bid(request: BidRequest, peer: Peer, verdict: str = Bid.Verdict.OFFERED) -> None:
    key = PrivateKey.generate().public
    identity = Identity.objects.create(did=encode_did_key(key), kind=Identity.Kind.NODE, name=peer.name)
    node = Node.objects.create(
        identity=identity,
        site=peer.did,
        name=peer.name,
        peer_id=key.peer_id(),
        cid=key.cid(),
        public_key=key.marshal(),
    )
    Bid.objects.create(request=request, node=node, ensemble_node="here", verdict=verdict, bid={})


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("able", [1, 20])
def test_of_three_hundred_sites_few_are_asked(
    request_row: BidRequest, able: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`able`: one in so many bids, the others refuse."""
    peers = [site() for _ in range(300)]
    # Spread evenly, as many lots are; and each wave has the time for its answers.
    lots = {peer.did: number * 0.618034 % 1 for number, peer in enumerate(peers)}
    monkeypatch.setattr(sampling, "compute_lot", lambda _, did: lots[did])
    monkeypatch.setattr(waves, "NUMBERS", replace(NUMBERS, sample_wave_s=60.0))
    bidding = {peer.did for number, peer in enumerate(peers) if number % able == 0}
    asked: list[str] = []
    lock = threading.Lock()

    def asks(request: BidRequest, peer: Peer) -> None:
        with lock:
            bid(request, peer, Bid.Verdict.OFFERED if peer.did in bidding else Bid.Verdict.REFUSED)
            # Last: nobody may write any more when the test ends.
            asked.append(peer.did)
        close_old_connections()

    collect_remote_bids(request_row, peers, asks)
    request_row.refresh_from_db()
    # Who was on the way when enough had come goes on.
    wait_for(lambda: set(asked) == set(request_row.asked), what="the last to be asked")
    assert len(asked) == len(set(asked))
    offered = Bid.objects.filter(verdict=Bid.Verdict.OFFERED).count()
    assert offered >= NUMBERS.bids_wanted
    # Not everybody, and of those who bid not more than chance makes of it.
    assert offered <= 4 * NUMBERS.bids_wanted
    if able == 1:
        assert len(asked) <= 50


class Network:
    """Gossip to a thousand members, of whom one bids in wave `bids_in`, counted from 1."""

    def __init__(self, request: BidRequest, monkeypatch: pytest.MonkeyPatch, bids_in: int = 0) -> None:
        self.members = [encode_did_key(PrivateKey.generate().public) for _ in range(1_000)]
        self.request, self.bids_in = request, bids_in
        self.waves: list[Wave] = []
        actor.stop_local_actor()  # that of another test's node
        monkeypatch.setattr(OUTSIDE, "network", self)
        monkeypatch.setattr(waves, "is_p2p_host_up", lambda: True)
        monkeypatch.setattr(host, "fetch_connected_peers", lambda: dict.fromkeys(self.members))

    def publish(self, topic: str, data: bytes, timeout_s: float) -> None:
        self.waves.append(Wave.parse(Envelope.parse(data).payload()["Sample"]))
        if len(self.waves) == self.bids_in:
            bid(self.request, site())

    def drawn(self) -> list[int]:
        key = waves.format_request_lot_key(self.request)
        return [sum(wave.includes_provider(key, member) for member in self.members) for wave in self.waves]


@pytest.mark.django_db(transaction=True)
def test_a_thousand_strangers_are_asked_in_waves_until_somebody_bids(
    request_row: BidRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = Network(request_row, monkeypatch, bids_in=3)
    collect_remote_bids(request_row, [])
    drawn = network.drawn()
    assert len(drawn) == 3
    assert drawn[0] < 30
    assert sum(drawn) < 300


@pytest.mark.django_db(transaction=True)
def test_many_strangers_are_asked_at_once_where_there_is_no_time_for_waves(
    request_row: BidRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = Network(request_row, monkeypatch, bids_in=1)
    monkeypatch.setattr(bids, "NUMBERS", replace(NUMBERS, sample_wave_s=120.0))
    collect_remote_bids(request_row, [])
    (drawn,) = network.drawn()[:1]
    assert 30 < drawn < 120
    # In the first wave those who cannot bid would answer, too.
    assert network.waves[0].number > 0


@pytest.mark.django_db(transaction=True)
def test_round_without_capable_sites_collects_reasons_and_ends_early(
    request_row: BidRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Who cannot bid says nothing in later waves."""
    Network(request_row, monkeypatch)
    peers = [site() for _ in range(NUMBERS.bid_unicast_max + 6)]
    lock = threading.Lock()

    def asks(request: BidRequest, peer: Peer) -> None:
        with lock:
            bid(request, peer, Bid.Verdict.REFUSED)
        close_old_connections()

    collect_remote_bids(request_row, peers, asks)
    assert rounds.compute_round_remaining_s(request_row) > 60
    assert Bid.objects.filter(verdict=Bid.Verdict.REFUSED).count() >= NUMBERS.bid_unicast_max


@pytest.mark.django_db(transaction=True)
def test_a_site_that_runs_a_predecessor_is_asked_directly_before_any_gossip(
    request_row: BidRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = Network(request_row, monkeypatch)
    peers = [site() for _ in range(NUMBERS.bid_unicast_max + 6)]
    lender, successor = peers[0], request_row.deployment
    for peer in peers[: NUMBERS.bids_wanted]:
        bid(request_row, peer)
    old = factories.submit_ensemble(
        successor.orchestrator, successor.owner, factories.make_ensemble({"one": factories.make_allocation()})
    )
    create_instance_row(old, Node.known.get(site=lender.did), "here.one")
    successor.predecessors = [old.pk]
    asked = []

    def asks(request: BidRequest, peer: Peer) -> None:
        asked.append(
            (peer, len(network.waves), "Predecessors" in rounds.build_site_bid_request(request, peer))
        )
        close_old_connections()

    monkeypatch.setattr(waves, "NUMBERS", replace(NUMBERS, sample_wave_s=60.0))
    collect_remote_bids(request_row, peers, asks)
    assert asked == [(lender, 0, True)]
    assert network.waves


@pytest.mark.django_db
def test_unsolicited_bids_count_only_after_gossip_and_from_already_known_sites(
    request_row: BidRequest,
) -> None:
    early, late = site(), site()
    Peer.objects.filter(pk=late.pk).update(since=timezone.now() + timedelta(seconds=5))
    Peer.objects.filter(pk=early.pk).update(since=request_row.created_at)
    early.refresh_from_db()
    late.refresh_from_db()
    assert waves.explain_unsolicited_bid(request_row, early) == "this site was not asked"
    request_row.gossip = Wave(0, 0.0, 1.0).document()
    assert waves.explain_unsolicited_bid(request_row, early) == ""
    assert "after the request was sent" in waves.explain_unsolicited_bid(request_row, late)
    request_row.gossip = Wave(0, 0.0, 1e-9).document()
    assert "it was not asked" in waves.explain_unsolicited_bid(request_row, early)
    early.blocked_at = timezone.now()
    assert waves.explain_unsolicited_bid(request_row, early) == "this site is blocked"


@pytest.mark.django_db
def test_silent_sampled_site_is_listed_as_unanswered_and_a_bidder_is_not(request_row: BidRequest) -> None:
    drawn, came, other = site(), site(), site()
    request_row.unanswered = {
        came.did: "it does not let this site call",
        other.did: "the deployment excludes it",
    }
    request_row.save()
    bid(request_row, came)
    waves.record_sampled_sites(request_row, [drawn.did])
    request_row.refresh_from_db()
    assert request_row.asked == sorted([drawn.did, came.did])
    assert request_row.unanswered == {
        other.did: "the deployment excludes it",
        drawn.did: "it has not answered",
    }
    assert waves.recount_tally(start_tally(5, 10), request_row).good == 1
    assert not waves.lacks_bids(request_row)


@pytest.mark.django_db
def test_bid_for_a_node_pinned_elsewhere_or_excluding_the_bidder_or_its_place_is_ignored(
    request_row: BidRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    peer = site()
    answer: Any = {"V1": {}}
    said = type("Answer", (), {"ensemble_node": "here", "peer": "12D3KooWother"})()
    monkeypatch.setattr(rounds, "parse_bid_response", lambda *_, **__: said)
    request_row.request["Request"][0]["V1"]["Peer"] = "12D3KooWpinned"
    rounds.record_site_bids(request_row, peer, {"Bids": [answer]})
    request_row.refresh_from_db()
    assert "pinned to another machine" in request_row.unanswered[peer.did]
    request_row.request["Request"][0]["V1"]["Peer"] = ""
    request_row.request["PeerExclusion"] = [said.peer]
    rounds.record_site_bids(request_row, peer, {"Bids": [answer]})
    request_row.refresh_from_db()
    assert "excludes it" in request_row.unanswered[peer.did]
    said.location, said.reasons, request_row.request["PeerExclusion"] = {}, (), []
    request_row.request["Request"][0]["V1"]["Location"] = {"reject": [{"continent": "Europe"}]}
    rounds.record_site_bids(request_row, peer, {"Bids": [answer]})
    request_row.refresh_from_db()
    assert "may be at a place" in request_row.unanswered[peer.did]
    assert not Bid.objects.filter(node__site=peer.did).exists()


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("enough", [True, False])
def test_slow_site_is_awaited_only_while_bids_are_missing(request_row: BidRequest, enough: bool) -> None:
    quick, slow = site(), site()
    free = threading.Event()
    ended: list[bool] = []

    def asks(request: BidRequest, peer: Peer) -> None:
        if peer == slow:
            ended.append(free.wait(60.0 if enough else NUMBERS.bid_quiet_s * 2))
        bid(request, peer, Bid.Verdict.OFFERED if enough or peer == slow else Bid.Verdict.REFUSED)
        close_old_connections()

    collect_remote_bids(request_row, [quick, slow], asks)
    assert ended == ([] if enough else [False])
    free.set()
    wait_for(lambda: Bid.objects.count() == 2, what="the late one")
    request_row.refresh_from_db()
    assert list(request_row.unanswered) == ([slow.did] if enough else [])


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("has_failed", "connection", "is_awaited"),
    [(True, "none", False), (False, "silent", False), (True, "open", True), (False, "none", True)],
    ids=["known as offline", "just gone", "just back", "slow"],
)
def test_only_an_online_site_is_awaited_once_bids_suffice(
    request_row: BidRequest,
    monkeypatch: pytest.MonkeyPatch,
    has_failed: bool,
    connection: str,
    is_awaited: bool,
) -> None:
    endpoint = ReportedEndpoint()
    quick, other = site(), endpoint.connect_site("other", is_direct=True, rtt_ms=40)
    other.last_error_at = timezone.now() if has_failed else None
    if connection == "none":
        endpoint.connections.clear()
    endpoint.silent_keys = frozenset({other.endpoint_key} if connection == "silent" else ())
    may_answer, checks = threading.Event(), itertools.count()

    def read_status() -> EndpointStatus:
        if Bid.objects.exists() and next(checks) == 3:
            may_answer.set()  # the round has gone on after the first bid
        return endpoint.read_status()

    def asks(request: BidRequest, peer: Peer) -> None:
        if peer == quick or may_answer.wait(60.0):
            bid(request, peer)
        close_old_connections()

    monkeypatch.setattr(rounds, "read_endpoint_status", read_status)
    monkeypatch.setattr(rounds, "NUMBERS", replace(NUMBERS, bid_quiet_s=60.0))
    collect_remote_bids(request_row, [quick, other], asks)
    assert Bid.objects.count() == (2 if is_awaited else 1)
    may_answer.set()
    wait_for(lambda: Bid.objects.count() == 2, what="the last bid")
    request_row.refresh_from_db()
    assert request_row.unanswered == ({} if is_awaited else {other.did: rounds.BID_OFFLINE})


@pytest.mark.django_db
def test_site_is_late_by_its_flag_and_not_by_its_reason(request_row: BidRequest) -> None:
    rounds.record_unanswered_site(request_row, "did:slow", "any words", late=True)
    rounds.record_unanswered_site(request_row, "did:refusing", "any words", late=True)
    rounds.record_unanswered_site(request_row, "did:refusing", rounds.BID_LATE)
    request_row.refresh_from_db()
    assert rounds.list_late_sites(request_row) == ["did:slow"]
