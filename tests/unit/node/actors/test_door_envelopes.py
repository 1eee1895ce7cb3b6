"""Signed envelopes through the door: each check, in the order in which they protect."""

import threading
import time
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.db import connections

from capabilities.key.rules.keys import PrivateKey
from capabilities.models import AuditEntry, Identity, Token
from capabilities.rules.refusal import Refusal
from capabilities.services import add_root_anchor, grant_capabilities, revoke_issued_token
from capabilities.token.rules.tokens import TokenList
from node.actors import actor
from node.actors.dispatch import LIMITER
from node.actors.invocation import receive
from node.actors.refusal_limiter import RefusalLimiter
from node.actors.rules.handle import Handle
from node.actors.rules.limits import ConcurrencyLimits, Mailbox
from tests.support.node.messaging import DAY_NS, NS, Sender, create_local_site, parse_reply

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
WAIT_S = 20


@pytest.fixture
def here():
    with create_local_site() as made:
        yield made


def send(envelope):
    return receive(envelope.to_json(), remote_addr="127.0.0.1")


def problem(envelope, code):
    """Return the problem in the signed reply."""
    document = parse_reply(send(envelope))
    assert document["type"] == f"urn:dms:problem:{code}", document
    return document


def plainly(data, code):
    """Return the refusal of what has no sender who could be answered."""
    with pytest.raises(Refusal) as caught:
        receive(data)
    assert caught.value.code == code, caught.value.to_problem()
    return caught.value


def test_root_gets_a_signed_reply(here):
    sender = Sender().trusted()
    question = sender.message(here.handle, "/test/echo", {"Text": "x", "Times": 3})
    reply = send(question)
    assert parse_reply(reply) == {"Text": "xxx"}
    assert (reply.to, reply.behavior, reply.sender) == (question.sender, "/private/user/1", here.handle)
    assert reply.expires_ns == question.expires_ns


def test_no_reply_is_sent_without_a_reply_address(here):
    sender = Sender().trusted()
    assert send(sender.message(here.handle, "/test/echo", {"Text": "x"}, cont="")) is None
    with pytest.raises(Refusal, match="no behavior /test/none"):
        send(sender.message(here.handle, "/test/none", cont=""))


def test_reply_to_stranger_names_the_missing_capability(here):
    document = problem(Sender().message(here.handle, "/test/echo", {"Text": "x"}), "not_authorized")
    assert document["capability"] == "/test/echo"
    assert document["status"] == 403
    assert not Identity.objects.filter(kind="peer").exists()
    assert AuditEntry.objects.get(outcome="refused").source == "peer"


def test_token_chain_anchored_at_the_node_is_accepted(here):
    sender = Sender()
    blob = sender.token(here.key, "/test/echo")
    assert parse_reply(send(sender.message(here.handle, "/test/echo", {"Text": "x"}, capabilities=blob))) == {
        "Text": "x"
    }
    assert Identity.objects.get(kind="peer").did == sender.did
    problem(sender.message(here.handle, "/test/who", {}, capabilities=blob), "not_authorized")


def test_token_issued_by_the_site_may_be_omitted_from_the_envelope(here):
    sender = Sender()
    grant_capabilities(here.node.identity, sender.did, ["/test"], timedelta(hours=1))
    assert parse_reply(send(sender.message(here.handle, "/test/who", {}))) == {"Text": sender.did}
    revoke_issued_token(Token.objects.get(owner__did=sender.did))
    problem(sender.message(here.handle, "/test/who", {}), "not_authorized")


def test_revoked_token_in_the_envelope_is_refused(here):
    sender = Sender()
    token = grant_capabilities(here.node.identity, sender.did, ["/test"], timedelta(hours=1), action="invoke")
    blob = b'{"tok":[' + token.text().encode() + b"]}"
    stranger_copy = sender.message(here.handle, "/test/who", {}, capabilities=blob)
    assert parse_reply(send(stranger_copy)) == {"Text": sender.did}
    revoke_issued_token(Token.objects.get(owner__did=sender.did))
    document = problem(sender.message(here.handle, "/test/who", {}, capabilities=blob), "not_authorized")
    assert "revoked" in document["detail"]


def test_acting_for_a_did_requires_a_token_addressed_to_this_node(here):
    owner, sender = PrivateKey.generate(), Sender()
    root = Sender(key=owner)
    add_root_anchor(root.did)
    claimed = Handle(sender.key.public, root.did, sender.key.public.peer_id(), "user-1")
    good = sender.token(owner, "/test/who", audience=here.node.identity.did)
    reply = send(sender.message(here.handle, "/test/who", {}, capabilities=good, sender=claimed))
    assert parse_reply(reply) == {"Text": root.did}
    # A token that the owner has merely granted does not make its holder the owner.
    loose = sender.token(owner, "/test/who")
    document = problem(
        sender.message(here.handle, "/test/who", {}, capabilities=loose, sender=claimed), "not_authorized"
    )
    assert "acts for" in document["detail"]
    assert parse_reply(send(sender.message(here.handle, "/test/who", {}, capabilities=loose))) == {
        "Text": sender.did
    }


def test_forged_token_next_to_a_valid_one_cannot_impersonate_the_issuer(here):
    owner, sender = PrivateKey.generate(), Sender()
    root = Sender(key=owner).trusted()
    claimed = Handle(sender.key.public, root.did, sender.key.public.peer_id(), "user-1")
    (loose,) = TokenList.parse(sender.token(owner, "/test/who")).tokens
    forged = replace(loose, audience=here.node.identity.did)
    blob = TokenList((forged, loose)).encode()
    document = problem(
        sender.message(here.handle, "/test/who", {}, capabilities=blob, sender=claimed), "not_authorized"
    )
    assert "acts for" in document["detail"]


def test_claiming_a_root_did_grants_no_rights(here):
    sender = Sender()
    for did in (here.root.did, here.node.identity.did):
        claimed = Handle(sender.key.public, did, sender.key.public.peer_id(), "user-1")
        problem(sender.message(here.handle, "/test/who", {}, sender=claimed), "not_authorized")
        given = sender.token(here.key, "/test/who")
        problem(
            sender.message(here.handle, "/test/who", {}, sender=claimed, capabilities=given), "not_authorized"
        )


def test_a_replay_is_refused_also_after_a_restart(here):
    sender = Sender().trusted()
    envelope = sender.message(here.handle, "/test/echo", {"Text": "x"})
    assert parse_reply(send(envelope)) == {"Text": "x"}
    problem(envelope, "message_replayed")
    actor.stop_local_actor()
    connections.close_all()
    problem(envelope, "message_replayed")


def test_expiry_refusal_reports_both_timestamps(here):
    sender = Sender().trusted()
    before = time.time_ns()
    envelope = sender.message(here.handle, "/test/echo", {"Text": "x"}, now_ns=before - 60 * NS)
    reply = send(envelope)
    document = parse_reply(reply)
    assert document["type"] == "urn:dms:problem:message_expired"
    assert document["expires_ns"] == envelope.expires_ns
    assert document["now_ns"] >= before
    assert not reply.is_expired(time.time_ns())


def test_message_expiring_too_far_ahead_is_refused_unless_its_behavior_allows_it(here):
    sender = Sender().trusted()
    hour = time.time_ns() + 3600 * NS
    document = problem(
        sender.message(here.handle, "/test/echo", {"Text": "x"}, expires_ns=hour), "invalid_message"
    )
    assert "ahead" in document["detail"]
    assert parse_reply(send(sender.message(here.handle, "/test/slow", {"Text": "x"}, expires_ns=hour))) == {
        "Text": "x"
    }
    problem(
        sender.message(here.handle, "/test/slow", {"Text": "x"}, expires_ns=time.time_ns() + DAY_NS),
        "invalid_message",
    )


def test_tampered_envelope_is_refused(here):
    sender = Sender().trusted()
    envelope = sender.message(here.handle, "/test/echo", {"Text": "x"})
    for changed in (
        replace(envelope, message=b'{"Text":"y"}'),
        replace(envelope, nonce=envelope.nonce + 1),
        replace(envelope, reply_to="/private/user/2"),
        replace(envelope, behavior="/test/who"),
        replace(envelope, signature=b""),
        replace(envelope, sender=Handle.from_key(Sender().key.public)),
    ):
        plainly(changed.to_json(), "signature_verification_failed")


def test_envelope_for_another_receiver_is_refused(here):
    sender = Sender().trusted()
    other = Handle.from_key(Sender().key.public)
    plainly(sender.message(other, "/test/echo", {"Text": "x"}).to_json(), "unknown_receiver")
    child = Handle.from_key(here.key.public, "no-such-child")
    assert (
        "no-such-child"
        in problem(sender.message(child, "/test/echo", {"Text": "x"}), "unknown_receiver")["detail"]
    )


def test_token_for_another_audience_is_refused(here):
    sender = Sender()
    blob = sender.token(here.key, "/test/echo", audience=Sender().did)
    problem(sender.message(here.handle, "/test/echo", {"Text": "x"}, capabilities=blob), "not_authorized")


@pytest.mark.parametrize(
    "data", [b"", b"{", b"[]", b"7", b'{"to":7}', b"\xff", b'{"to":' * 5000, b"x" * 1_100_000]
)
def test_malformed_envelope_is_refused(here, data):
    plainly(data, "invalid_message")


def test_an_unknown_behavior_gets_a_signed_error_reply(here):
    for known in (Sender().trusted(), Sender(here.key)):
        document = problem(known.message(here.handle, "/test/ecko", {}), "unknown_behavior")
        assert "/test/echo" in document["hint"]
    document = problem(Sender().message(here.handle, "/test/ecko", {}), "unknown_behavior")
    assert "/test/echo" not in document["hint"]


def test_every_refusal_of_an_unknown_sender_counts_against_their_address(here):
    refusal_limiter = RefusalLimiter(per_s=0.0001, burst=6)
    stranger, friend = Sender(), Sender().trusted()

    def ask(envelope):
        return receive(envelope, remote_addr="192.0.2.1", patience=refusal_limiter)

    good = friend.message(here.handle, "/test/echo", {"Text": "x"})
    assert parse_reply(ask(good)) == {"Text": "x"}
    assert parse_reply(ask(friend.message(here.handle, "/test/echo", {})))["status"] == 400
    assert refusal_limiter.count_remaining("192.0.2.1") == 6
    long_ago = time.time_ns() - 60 * NS
    refused = [
        stranger.message(here.handle, "/test/none", {}),
        stranger.message(here.handle, "/test/echo", {"Text": "x"}),
        stranger.message(here.handle, "/test/echo", {"Text": "x"}, now_ns=long_ago),
        good,
    ]
    for count, envelope in enumerate(refused, 1):
        assert "urn:dms:problem" in parse_reply(ask(envelope))["type"]
        assert int(refusal_limiter.count_remaining("192.0.2.1") + 0.5) == 6 - count
    for _ in range(2):
        with pytest.raises(Refusal):
            ask(replace(good, signature=b""))
    with pytest.raises(Refusal) as caught:
        ask(friend.message(here.handle, "/test/echo", {"Text": "x"}))
    assert caught.value.code == "too_many_refusals"


def test_handler_and_schema_refusals_are_sent_as_replies(here):
    sender = Sender().trusted()
    document = problem(sender.message(here.handle, "/test/echo", {"Times": 0}), "invalid_request")
    assert {error["path"] for error in document["errors"]} == {"Text", "Times"}
    problem(sender.message(here.handle, "/test/breaks", {"Text": "x"}), "internal_error")
    problem(sender.message(here.handle, "/test/echo", [1]), "invalid_request")


def test_full_mailbox_refuses_without_consuming_the_nonce(here):
    local = actor.get_local_actor()
    whole, local.mailbox = local.mailbox, Mailbox(1, 1, closing=connections.close_all)
    begun, go_on = threading.Event(), threading.Event()

    def busy():
        begun.set()
        assert go_on.wait(WAIT_S)

    local.mailbox.put(busy)
    assert begun.wait(WAIT_S)
    local.mailbox.put(lambda: None)
    envelope = Sender().trusted().message(here.handle, "/test/echo", {"Text": "x"})
    assert problem(envelope, "mailbox_full")["status"] == 503
    go_on.set()
    local.mailbox.stop()
    local.mailbox = whole
    assert parse_reply(send(envelope)) == {"Text": "x"}


def test_slow_handler_causes_a_timeout_reply(here, monkeypatch):
    local, now_ns = actor.get_local_actor(), time.time_ns()
    # Its clock stands still: however long the message is on its way, it arrives in time.
    monkeypatch.setattr(local, "_clock", lambda: now_ns)
    whole, local.mailbox = local.mailbox, Mailbox(1, 1, closing=connections.close_all)
    begun, go_on = threading.Event(), threading.Event()

    def busy():
        begun.set()
        assert go_on.wait(WAIT_S)

    local.mailbox.put(busy)
    assert begun.wait(WAIT_S)
    sender = Sender().trusted()
    envelope = sender.message(here.handle, "/test/echo", {"Text": "x"}, expires_ns=now_ns + 2 * NS)
    assert problem(envelope, "request_timeout")["status"] == 408
    go_on.set()
    local.mailbox.stop()
    local.mailbox = whole


def test_broadcasts_need_their_topic_and_a_broadcast_token(here):
    sender = Sender()
    blob = sender.token(here.key, "/broadcast/heard", action="broadcast", topics=("/test/topic",))
    heard: dict[str, Any] = {"topic": "/test/topic", "capabilities": blob}
    assert parse_reply(send(sender.message(None, "/broadcast/heard", {"Text": "x"}, **heard))) == {
        "Text": "x"
    }
    problem(sender.message(None, "/broadcast/heard", {"Text": "x"}, topic="/test/topic"), "not_authorized")
    problem(
        sender.message(None, "/broadcast/heard", {"Text": "x"}, **heard | {"topic": "/x"}), "invalid_message"
    )
    problem(sender.message(None, "/test/echo", {"Text": "x"}, **heard), "invalid_message")
    # Anybody can send these to every site: a row of each would end the audit log.
    assert not AuditEntry.objects.exists()
    direct = sender.token(here.key, "/broadcast/heard")
    reply = send(sender.message(here.handle, "/broadcast/heard", {"Text": "x"}, capabilities=direct))
    assert parse_reply(reply) == {"Text": "x"}


def test_grant_for_one_topic_does_not_cover_another(here):
    sender, on = Sender(), {"topic": "/test/topic"}
    grant_capabilities(here.node.identity, sender.did, ["/broadcast"], timedelta(hours=1), topics=["/other"])
    problem(sender.message(None, "/broadcast/heard", {"Text": "x"}, **on), "not_authorized")
    assert parse_reply(send(sender.message(here.handle, "/broadcast/heard", {"Text": "x"}, **on))) == {
        "Text": "x"
    }
    grant_capabilities(here.node.identity, sender.did, ["/broadcast"], timedelta(hours=1), topics=["/test"])
    assert parse_reply(send(sender.message(None, "/broadcast/heard", {"Text": "x"}, **on))) == {"Text": "x"}


def test_broadcast_over_the_topic_limit_is_refused(here):
    sender = Sender()
    blob = sender.token(here.key, "/broadcast/heard", action="broadcast", topics=("/test/topic",))
    LIMITER.configure(ConcurrencyLimits(topic_default=1))
    LIMITER.acquire("/broadcast/heard", "/test/topic")
    try:
        envelope = sender.message(
            None, "/broadcast/heard", {"Text": "x"}, topic="/test/topic", capabilities=blob
        )
        problem(envelope, "rate_limit_exceeded")
    finally:
        LIMITER.release("/broadcast/heard", "/test/topic")
        LIMITER.configure(ConcurrencyLimits())
    assert parse_reply(send(envelope)) == {"Text": "x"}


def test_a_node_does_not_answer_its_own_broadcast(here):
    own = actor.get_local_actor().compose(Handle(), "/broadcast/heard", {"Text": "x"}, topic="/test/topic")
    with pytest.raises(Refusal, match="own broadcasts"):
        send(own)


def test_reply_is_accepted_once_and_only_from_the_addressee(here):
    local = actor.get_local_actor()
    asked, stranger = Sender(), Sender()
    question = local.compose(Handle.from_key(asked.key.public), "/test/echo", {"Text": "x"}, reply=True)
    answer = local.replies.expect(question)
    problem(stranger.message(here.handle, question.reply_to, {}), "not_authorized")
    assert not answer.done()
    assert send(asked.message(here.handle, question.reply_to, {"Text": "x"}, cont="")) is None
    assert answer.result(0).payload() == {"Text": "x"}
    problem(asked.message(here.handle, question.reply_to, {}), "unknown_behavior")


def test_abandoned_pending_reply_is_discarded(here):
    local = actor.get_local_actor()
    asked = Sender()
    question = local.compose(Handle.from_key(asked.key.public), "/test/echo", {}, reply=True)
    answer = local.replies.expect(question)
    with pytest.raises(Refusal, match="no reply is awaited"):
        local.replies.deliver(asked.message(here.handle, question.reply_to, {}), question.expires_ns + 1)
    assert answer.cancelled()
    assert len(local.replies) == 0


def test_envelope_composed_by_one_node_is_accepted_by_another(here):
    local = actor.get_local_actor()
    to_self = local.compose(local.handle, "/test/who", {}, reply=True)
    assert parse_reply(send(to_self)) == {"Text": here.node.identity.did}
