"""What is kept of other sites: blocked ones, their history, messages that did not arrive; reaching new ones."""

import time
from dataclasses import replace
from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import TokenList
from node.actors import invocation
from node.models import Outgoing, Peer, PeerEvent
from node.outside import OUTSIDE
from node.peers.rules.delivery import DeliveryStep, Unreachable
from node.peers.services import hello, network, outgoing, sending
from node.peers.services.broadcasts import broadcast_to_peers
from node.peers.services.peers import upsert_peer
from tests.support.node.fake_p2p_host import create_known_sites
from tests.support.node.fake_site import ADDRESS, NS, FakeSite, make_reachable
from tests.support.node.messaging import Sender, create_local_site, parse_reply

pytestmark = [
    pytest.mark.ci,
    pytest.mark.django_db(transaction=True, databases=["default", "nonces"]),
    pytest.mark.postgresql,
]
CONNECT, STATUS = "/dms/node/peers/connect", "/dms/node/status"
BLOCK, UNBLOCK = "/dms/node/peers/block", "/dms/node/peers/unblock"
OUTGOING = "/dms/node/peers/outgoing"


@pytest.fixture
def here(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    with create_local_site() as made:
        yield made


@pytest.fixture
def there(here):
    other = FakeSite()

    def greets(envelope):
        return {
            "DID": {"uri": other.did},
            "Time": other.now_ns(),
            "Record": other.record().document(),
            "Version": "9.9",
        }

    other.answer = greets
    with make_reachable(other):
        yield other


def invoke(here, path, **payload):
    return invocation.invoke(identity=here.root, path=path, payload=payload, source="rest").wire()


def known(other: FakeSite) -> Peer:
    return upsert_peer(other.record(), Peer.Via.JOINED)


def wakes(monkeypatch):
    seen = []
    monkeypatch.setattr(
        "node.peers.services.hello.enqueue_on_commit", lambda task, *args, queue: seen.append((task, args))
    )
    return seen


def greets_here(here, other: FakeSite, **more):
    payload = {"Time": time.time_ns(), "Record": other.record().document(), "Version": "9.9"} | more
    message = Sender(other.key).trusted().message(here.handle, "/public/hello", payload)
    return parse_reply(invocation.receive(message.to_json()))


def test_a_new_site_is_connected_by_its_address_and_known_afterwards(here, there):
    answer = invoke(here, CONNECT, Address=ADDRESS)
    assert (answer["Status"], answer["DID"]) == ("CONNECTED", there.did)
    peer = Peer.objects.get()
    assert (peer.state, peer.via, peer.version) == ("reachable", "hello", "9.9")
    for name in (there.did, there.actor.host, "there"):
        assert invoke(here, CONNECT, Address=name)["Status"] == "CONNECTED"


def test_peer_connected_automatically_is_stored_only_after_its_hello_is_accepted(here, there, monkeypatch):
    monkeypatch.setattr(OUTSIDE, "network", None)
    network.greet_connected_peer(there.actor.host)
    assert there.seen[-1].payload()["Record"]["did"]["uri"] == here.node.identity.did
    assert not Peer.objects.exists()
    greets_here(here, there)
    assert Peer.objects.get().did == there.did


def test_sites_that_never_answered_are_dialled_last(here):
    never, seen = (FakeSite() for _ in range(2))
    for other in (never, seen):
        address = f"/ip4/192.0.2.1/tcp/9000/p2p/{other.actor.host}"
        upsert_peer(other.record(addresses=[address]), Peer.Via.JOINED)
    Peer.objects.filter(did=seen.did).update(last_seen_at=timezone.now())
    assert [peer_id for peer_id, _ in network.list_peers_to_connect()] == [seen.actor.host, never.actor.host]


def test_all_known_sites_are_passed_to_the_libp2p_host(here):
    one = known(FakeSite())
    count = NUMBERS.p2p_wanted_max + 1
    addresses = [[f"/ip4/192.0.2.1/tcp/9000/p2p/{number}"] for number in range(count)]
    Peer.objects.bulk_create(
        Peer(did=f"did:key:{number}", addresses=told, via=one.via) for number, told in enumerate(addresses)
    )
    assert sorted(told for _, told in network.list_peers_to_connect()) == sorted(map(tuple, addresses))


def test_connection_failure_names_the_failed_step(here, there):
    def failed(address):
        answer = invoke(here, CONNECT, Address=address)
        assert answer["Status"] == "FAILED"
        return answer["Step"], answer["Error"]

    step, reason = failed("/ip4/127.0.0.1/tcp/9000/p2p/12D3KooW")
    assert step == "address"
    assert "its peer id cannot be read" in reason
    assert failed(there.did)[0] == "address"
    assert failed("https://user@there.example")[0] == "address"
    steps: tuple[DeliveryStep, ...] = ("resolve", "tls", "answer")
    for step in steps:
        known(there)
        there.failures = [Unreachable(step, f"at {step}", lasting=True)]
        assert failed(there.did) == (step, f"at {step}")

    def no(envelope):
        raise Refusal("not_authorized", "no token for /public/hello", status=403)

    there.answer = no
    step, reason = failed(there.did)
    assert step == "refused"
    assert "no token for /public/hello" in reason


@pytest.mark.parametrize("probe", [None], ids=["real machine"])
def test_node_state_is_reported_without_secrets(here):
    entry = invoke(here, STATUS)[here.node.peer_id]
    assert entry["did"] == here.node.identity.did
    assert entry["network"]["p2p"] == {"id": here.node.peer_id, "listen_addr": "http://127.0.0.1:8765"}
    assert any("127.0.0.1" in one["ip"] for one in entry["network"]["interfaces"])
    assert entry["resources"]["total"]["ram"]
    assert entry["onboarded"] is False
    assert set(entry["config"]) == {"name", "version", "advertise"}


def test_hello_with_new_information_triggers_a_hello_in_return(here, monkeypatch):
    seen, other = wakes(monkeypatch), FakeSite()
    greets_here(here, other)
    (peer,) = Peer.objects.all()
    assert seen == [(hello.GREET_BACK, (peer.pk,))]
    assert (peer.version, peer.state) == ("9.9", "reachable")
    greets_here(here, other)
    assert len(seen) == 1
    Peer.objects.update(last_error="lost", last_error_at=timezone.now())
    greets_here(here, other)
    assert len(seen) == 2


def test_peer_events_are_recorded_in_its_history(here, there):
    peer = known(there)
    hello.greet_peer(peer)
    for _ in range(2):
        there.failures = [Unreachable("answer", "it broke")]
        with pytest.raises(Unreachable):
            hello.greet_peer(peer)
    there.answer = lambda envelope: {}
    upsert_peer(there.record(addresses=["http://127.0.0.1:8"]), Peer.Via.HELLO)
    kinds = [(event.kind, event.rtt_ms is not None) for event in PeerEvent.objects.order_by("pk")]
    assert kinds == [("hello", True), ("failed", False), ("learned", False)]
    assert "http://127.0.0.1:8" in PeerEvent.objects.latest("pk").text


def test_blocked_site_is_refused_with_the_reason_and_never_contacted(here, there):
    peer = known(there)
    assert "DID" in greets_here(here, there)
    answer = invoke(here, BLOCK, DID="there", Reason="it floods us")
    assert (answer["DID"], answer["Blocked"]) == (there.did, True)
    refused = greets_here(here, there)
    assert refused["type"].endswith("peer_blocked")
    assert "it floods us" in refused["detail"]
    assert Peer.objects.get().state == "blocked"
    seen = len(there.seen)
    for name in (there.did, "there", ADDRESS):
        with pytest.raises(Refusal) as held:
            sending.invoke_peer(sending.resolve_peer_destination(name), "/x", None)
        assert held.value.code == "peer_blocked"
    assert broadcast_to_peers("/broadcast/x", "/t", None, timeout_s=1.0) == []
    outgoing.enqueue_revocations(
        [there.token("did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK", "/x")]
    )
    assert outgoing.list_peers_with_due_messages(timezone.now()) == []
    assert len(there.seen) == seen
    with pytest.raises(Refusal):
        invoke(here, BLOCK, DID=there.did)
    invoke(here, UNBLOCK, DID=there.did)
    assert "DID" in greets_here(here, there)
    assert [event.kind for event in PeerEvent.objects.filter(peer=peer, kind__contains="blocked")] == [
        "unblocked",
        "blocked",
    ]
    with pytest.raises(Refusal) as nobody:
        invoke(here, BLOCK, DID="nobody")
    assert nobody.value.status == 404


def test_blocking_a_site_does_not_block_nodes_that_it_falsely_claims(here, there):
    """A site says itself which nodes it has, and may name anybody's."""
    innocent = FakeSite(name="innocent")
    upsert_peer(there.record(peers={innocent.actor.host: innocent.did}), Peer.Via.JOINED)
    assert "DID" in greets_here(here, innocent)
    invoke(here, BLOCK, DID=there.did)
    assert greets_here(here, there)["type"].endswith("peer_blocked")
    assert "DID" in greets_here(here, innocent)


def test_undelivered_message_is_kept_for_inspection_and_retry(here, there):
    peer = known(there)
    issuer = FakeSite()
    token = issuer.token("did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK", "/x")
    outgoing.enqueue_revocations([token])
    there.failures = [Unreachable("connect", "no connection", again=True)]
    outgoing.deliver_outgoing(peer)
    later = timezone.now() + timedelta(days=400)
    assert outgoing.list_peers_with_due_messages(later) == []
    (entry,) = invoke(here, OUTGOING, State="undelivered")["Messages"]
    assert (entry["did"], entry["why"], entry["tries"]) == (there.did, "no connection", 1)
    assert entry["ended_at"]
    assert invoke(here, OUTGOING, State="waiting")["Messages"] == []
    outgoing.flush_outgoing(peer)
    assert outgoing.list_peers_with_due_messages(timezone.now()) == []
    assert invoke(here, f"{OUTGOING}/again", ID=entry["id"]) == {"OK": True}
    assert outgoing.list_peers_with_due_messages(timezone.now()) == [peer]
    there.answer = lambda envelope: {"OK": True}
    assert outgoing.deliver_outgoing(peer) == 1
    with pytest.raises(Refusal) as gone:
        invoke(here, f"{OUTGOING}/again", ID=entry["id"])
    assert gone.value.status == 404


def test_obsolete_message_cannot_be_resent_and_discarded_one_is_deleted(here, there):
    peer = known(there)
    old = there.token(
        "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK", "/x", expires_ns=time.time_ns() + NS // 2
    )
    row = Outgoing.objects.create(
        peer=peer, key="k", behavior=outgoing.REVOKE, payload=old.document(), expires_at=timezone.now()
    )
    assert TokenList((old,)).tokens
    outgoing.list_peers_with_due_messages(timezone.now() + timedelta(seconds=1))
    while time.time_ns() <= old.expires_ns:
        time.sleep(0.05)
    with pytest.raises(Refusal, match="nobody needs"):
        invoke(here, f"{OUTGOING}/again", ID=row.pk)
    invoke(here, f"{OUTGOING}/discard", ID=row.pk)
    assert not Outgoing.objects.exists()


def test_queued_messages_are_sent_one_by_one_to_their_behavior(here, there):
    peer = known(there)
    ends = timezone.now() + timedelta(days=1)
    for n in range(2):
        Outgoing.objects.create(
            peer=peer, key=f"n{n}", behavior="/x/notice", payload={"n": n}, expires_at=ends
        )
    assert outgoing.deliver_outgoing(peer) == 2
    assert [(one.behavior, one.payload()) for one in there.seen] == [
        ("/x/notice", {"n": n}) for n in range(2)
    ]


def test_in_a_large_network_only_some_sites_announce_each_round(monkeypatch):
    assert all(network.is_announcement_due() for _ in range(20))
    monkeypatch.setattr(network, "NUMBERS", replace(NUMBERS, p2p_gossip_hellos=1))
    create_known_sites(10)
    turns = sum(network.is_announcement_due() for _ in range(500))
    assert 10 < turns < 120
