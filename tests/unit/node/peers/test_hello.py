"""Hello between sites: clocks, addresses, revocations pulled and pushed."""

import re
import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities import services
from capabilities.anchor.contexts import add_anchors
from capabilities.models import Anchor
from capabilities.models import Token as TokenRow
from capabilities.rules.refusal import Refusal
from capabilities.selectors import CONTEXT
from capabilities.token.revocations import accept_revocations, list_revocations_since
from capabilities.token.rules.tokens import Token, TokenError, TokenList, issue_revocation, issue_token
from node.actors import invocation
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import Handle
from node.models import NodeEvent, Outgoing, Peer
from node.peers.exclusions import record_agreement_end
from node.peers.rules.delivery import Unreachable
from node.peers.selectors.names import get_site_name
from node.peers.selectors.peers import build_peer_listing
from node.peers.services import hello, outgoing
from node.peers.services.peers import upsert_peer
from tests.support.node.fake_site import FakeSite, make_reachable
from tests.support.node.messaging import Sender, create_local_site, parse_reply

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
NS = 1_000_000_000


@pytest.fixture
def here(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    with create_local_site() as made:
        yield made


@pytest.fixture
def there(here):
    with make_reachable(FakeSite()) as other:
        other.answer = lambda envelope: said(other)
        yield other


def said(other: FakeSite, *revocations, cursor: int = 0, more: bool = False) -> dict[str, Any]:
    return {
        "DID": {"uri": other.did},
        "Time": other.now_ns(),
        "Record": other.record().document(),
        "Revocations": TokenList(revocations).document(),
        "Cursor": cursor,
        "More": more,
    }


def seconds(text: str) -> int:
    """Return the seconds that a sentence about clocks names."""
    found = re.search(r"(\d+) s", text)
    assert found, text
    return int(found[1])


def known(other: FakeSite) -> Peer:
    return upsert_peer(other.record(), Peer.Via.JOINED)


def revoked_there(other: FakeSite):
    token = other.token("did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK", "/public")
    return issue_revocation(other.key, token)


def greeting_from(here, other: FakeSite, **changes) -> dict[str, Any]:
    payload = {"Time": other.now_ns(), "Record": other.record().document()} | changes
    sender = Sender(other.key).trusted()
    message = sender.message(
        here.handle, hello.HELLO, payload, sender=Handle.from_key(other.key.public), now_ns=time.time_ns()
    )
    return parse_reply(invocation.receive(message.to_json()))


def test_minimal_hello_gets_the_same_reply_as_in_the_reference(here):
    message = Sender().trusted().message(here.handle, hello.HELLO)
    assert parse_reply(invocation.receive(message.to_json())) == {"DID": {"uri": here.node.identity.did}}


def test_greeting_a_peer_measures_its_clock_and_pulls_revocations(here, there):
    peer, revocation = known(there), revoked_there(there)
    there.answer = lambda envelope: said(there, revocation, cursor=7)
    greeting = hello.greet_peer(peer)
    assert (greeting.revocations, greeting.clock) == (1, "")
    assert Anchor.objects.filter(kind="revoke", key=revocation.key).exists()
    peer.refresh_from_db()
    assert peer.revocations_seen == 7
    assert peer.clock_offset_ms is not None
    assert abs(peer.clock_offset_ms) < 5_000
    hello.greet_peer(peer)
    assert there.seen[-1].payload()["Since"] == 7


def test_site_that_has_ended_the_agreement_is_not_shown_as_online_until_a_new_one(here, there):
    def refuse(envelope):
        raise Refusal("peer_ended", "this site has ended its agreement", status=403)

    peer = known(there)
    add_anchors(CONTEXT, provide=(there.token(here.node.identity.did, "/public"),))
    there.answer = refuse
    with pytest.raises(Refusal):
        hello.greet_peer(peer)

    (row,) = build_peer_listing(here.root, {}).rows
    assert (row["sight"].shown_state, row["we"], row["until"]) == ("agreement_ended", [], None)
    assert known(there).agreement_ended_at is None


def test_site_keeps_its_name_after_this_one_has_ended_the_agreement(here, there):
    greeting_from(here, there)
    record_agreement_end(there.did)
    Peer.objects.all().delete()

    assert get_site_name(there.did) == there.name


def test_pages_of_revocations_are_pulled_until_there_are_no_more(here, there):
    pages = [said(there, revoked_there(there), cursor=at, more=at < 3) for at in (1, 2, 3)]
    there.answer = lambda envelope: pages.pop(0)
    assert hello.greet_peer(known(there)).revocations == 3


def test_invalid_revocation_does_not_block_valid_ones(here, there):
    good, bad = revoked_there(there), revoked_there(there)
    altered = bad.document()
    altered["dms"]["exp"] += 1
    there.answer = lambda envelope: said(there, good) | {"Revocations": {"tok": [altered, good.document()]}}
    assert hello.greet_peer(known(there)).revocations == 1
    with pytest.raises(TokenError):
        accept_revocations([there.token("did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK", "/x")])


@pytest.mark.parametrize(
    "odd", [{"subject": f"did:x:{'y' * 154}", "nonce": bytes(64)}, {"subject": "did:x:\0"}, {"path": "/x\0"}]
)
def test_unstorable_revocation_does_not_block_others(here, there, odd):
    token = issue_token(
        there.key,
        action="delegate",
        subject=odd.get("subject", there.did),
        capabilities=[odd.get("path", "/x")],
        expires_ns=there.now_ns() + 10**12,
        nonce=odd.get("nonce"),
    )
    peer, good = known(there), revoked_there(there)
    there.answer = lambda envelope: said(there, issue_revocation(there.key, token), good, cursor=7)
    assert hello.greet_peer(peer).revocations == 1
    assert Anchor.objects.get(kind="revoke").key == good.key
    assert Peer.objects.get(pk=peer.pk).revocations_seen == 7


@pytest.mark.parametrize("ahead_s", [15, -15, 3600, -3600])
def test_sender_of_a_hello_reports_clock_offset_in_seconds(here, there, ahead_s):
    there.clock_ahead_ns = ahead_s * NS
    greeting = hello.greet_peer(known(there))
    (event,) = NodeEvent.objects.filter(kind="clock")
    for text in (greeting.clock, event.text):
        assert f"s {'ahead of' if ahead_s > 0 else 'behind'} ours" in text
        # What the message is on its way, on a machine with much to do, is in the number.
        assert abs(seconds(text) - abs(ahead_s)) <= 3
    there.clock_ahead_ns = 0
    assert hello.greet_peer(Peer.objects.get()).clock == ""
    assert NodeEvent.objects.filter(kind="clock").count() == 2


@pytest.mark.parametrize("ahead_s", [60, -60])
def test_receiver_of_a_hello_reports_clock_offset_in_seconds(here, ahead_s):
    other, began = FakeSite(clock_ahead_ns=ahead_s * NS), time.monotonic()
    answer = greeting_from(here, other)
    offset_s = (Peer.objects.get().clock_offset_ms or 0) / 1000
    # However long the message was on its way is in the number.
    assert ahead_s - (time.monotonic() - began) - 1 <= offset_s <= ahead_s
    assert abs(seconds(answer["Clock"]) - abs(offset_s)) <= 1
    assert NodeEvent.objects.filter(kind="clock").exists()
    assert "Clock" not in greeting_from(here, FakeSite())


def test_hello_sender_is_stored_from_its_own_signed_record(here):
    other = FakeSite(name="lab")
    assert greeting_from(here, other)["Record"]["addresses"] == ["http://127.0.0.1:8765"]
    assert (Peer.objects.get().name, Peer.objects.get().via) == ("lab", "hello")
    answer = greeting_from(here, other, Record=FakeSite().record().document())
    assert answer["type"].endswith("bad_address_record")


def test_site_without_a_known_listen_address_sends_no_address_record(here, there, monkeypatch):
    """Else the others would forget the addresses that they know."""
    monkeypatch.delenv("DMS_ADVERTISE")
    peer = known(there)
    hello.greet_peer(peer)
    assert "Record" not in there.seen[-1].payload()
    assert "Record" not in greeting_from(here, FakeSite())
    there.answer = lambda envelope: said(there) | {"Record": None}
    hello.greet_peer(peer)
    assert Peer.objects.get(pk=peer.pk).addresses == there.record().document()["addresses"]


def test_revocations_are_listed_in_arrival_order(here):
    tokens = [
        services.grant_capabilities(here.node.identity, FakeSite().did, ["/public"], timedelta(days=1))
        for _ in range(4)
    ]
    for row in TokenRow.objects.filter(subject__in=[token.subject for token in tokens]).order_by("pk"):
        services.revoke_issued_token(row)
    answer = greeting_from(here, FakeSite())
    assert [token["dms"]["sub"]["uri"] for token in answer["Revocations"]["tok"]] == [
        t.subject for t in tokens
    ]
    found, cursor, more = list_revocations_since(0)
    assert (len(found), more) == (4, False)
    assert list_revocations_since(cursor)[1] == cursor


def test_a_revocation_is_pushed_until_it_has_arrived(here, there):
    peer = known(there)
    got: list[Envelope] = []

    def take(envelope: Envelope) -> dict[str, bool]:
        got.append(envelope)
        return {"OK": True}

    there.answer = take
    services.grant_capabilities(here.node.identity, FakeSite().did, ["/public"], timedelta(days=1))
    there.failures = [Unreachable("connect", "no connection", again=True)]
    services.revoke_issued_token(TokenRow.objects.latest("pk"))
    began = timezone.now()
    assert outgoing.list_peers_with_due_messages(began) == [peer]
    assert outgoing.deliver_outgoing(peer) == 0
    row = Outgoing.objects.get()
    assert (row.attempts, row.last_error) == (1, "no connection")
    # The pause is a second, or a quarter less.
    assert outgoing.list_peers_with_due_messages(began + timedelta(seconds=0.7)) == []
    # A site that was down says hello: it is told at once.
    outgoing.flush_outgoing(peer)
    assert outgoing.list_peers_with_due_messages(timezone.now()) == [peer]
    assert outgoing.deliver_outgoing(peer) == 1
    assert got[0].behavior == "/dms/cap/revoke/broadcast"
    assert len(got[0].payload()["Token"]["tok"]) == 1
    assert not Outgoing.objects.exists()


def test_received_revocation_is_forwarded_to_other_peers_once(here, there):
    known(there)
    revocation = revoked_there(FakeSite())
    payload = {"Token": TokenList((revocation,)).document()}
    bringer = Sender().trusted()
    for added in (1, 0):
        message = bringer.message(here.handle, "/dms/cap/revoke/broadcast", payload)
        assert parse_reply(invocation.receive(message.to_json()))["Added"] == added
    assert Outgoing.objects.count() == 1


def test_refused_message_backs_off_and_old_message_is_given_up(here, there):
    def no(envelope):
        raise Refusal("not_authorized", "no", status=403)

    there.answer = no
    peer = known(there)
    outgoing.enqueue_revocations([revoked_there(FakeSite())])
    outgoing.deliver_outgoing(peer)
    assert Outgoing.objects.get().next_try_at > timezone.now() + timedelta(seconds=60)
    Outgoing.objects.update(expires_at=timezone.now())
    assert outgoing.list_peers_with_due_messages(timezone.now()) == []
    assert Outgoing.objects.get().state == "undelivered"


@pytest.mark.parametrize("number", [2**63, 2**64, 10**30, -1, True, "7"])
def test_out_of_range_clock_and_cursor_in_a_reply_are_ignored(here, there, number):
    peer, revocation = known(there), revoked_there(there)
    there.answer = lambda envelope: said(there, revocation) | {"Time": number, "Cursor": number}
    assert hello.greet_peer(peer).revocations == 1
    peer.refresh_from_db()
    assert (peer.clock_offset_ms, peer.revocations_seen) == (None, 0)


@pytest.mark.parametrize("member", ["Time", "Since"])
def test_out_of_range_number_in_a_hello_is_refused_with_the_field_name(here, member):
    assert greeting_from(here, FakeSite(), Record=None, **{member: 2**63 - 1}).get("DID")
    refused = greeting_from(here, FakeSite(), **{member: 2**63})
    assert refused["type"].endswith("invalid_request")
    assert member in str(refused)


def giving(other: FakeSite, *tokens: Token) -> Callable[[Envelope], Any]:
    return lambda envelope: said(other) | {"Given": TokenList(tokens).document()}


def test_renewed_token_from_a_peer_replaces_the_old_one_and_others_are_ignored(here, there):
    own, now_ns = here.node.identity.did, time.time_ns()
    old = there.token(own, "/public", expires_ns=now_ns + 60 * NS)
    add_anchors("dms", provide=(old,))
    fresh = there.token(own, "/public", "/x", expires_ns=now_ns + 3600 * NS)
    others = (
        there.token(own, "/y"),
        FakeSite().token(own, "/public"),
        there.token(FakeSite().did, "/public"),
    )
    peer = known(there)
    for given in (others, (*others, fresh), (old,)):
        there.answer = giving(there, *given)
        hello.greet_peer(peer)
        held = Anchor.objects.filter(kind="provide").values_list("key", flat=True)
        assert list(held) == [old.key if given is others else fresh.key]
    there.answer = lambda envelope: said(there) | {"Given": [7]}
    assert hello.greet_peer(peer).did == there.did


def test_hello_that_times_out_is_retried_a_few_times_in_each_outage(here, there, monkeypatch):
    peer, retries = known(there), []
    monkeypatch.setattr(
        hello, "enqueue_on_commit", lambda *task, queue, after_s: retries.append((*task, after_s))
    )

    for _outage in range(2):
        for _ in range(6):
            there.failures = [Unreachable("answer", "no answer within 3 s")]
            with pytest.raises(Unreachable):
                hello.greet_peer(peer)
        hello.greet_peer(peer)
    assert retries == [(hello.GREET_BACK, peer.pk, pause_s) for pause_s in (2, 4, 8, 16)] * 2


def test_endpoint_of_a_peer_is_kept_until_a_hello_turns_it_off(here, there):
    peer, address = known(there), f"iroh://{'ab' * 32}?at=192.0.2.7:9765"
    stored = []
    for field in ({"Endpoint": address}, {}, {"Endpoint": "iroh://damaged"}, {"Endpoint": ""}):
        greeting_from(here, there, **field)
        peer.refresh_from_db()
        stored.append(peer.endpoint_address)
    assert stored == [address, address, address, ""]
