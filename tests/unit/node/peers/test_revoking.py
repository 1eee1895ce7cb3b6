"""Revocations on their topic: told once by who did not hear them there, taken in from anybody, never a forged one."""

import time
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

import pytest

from capabilities import services
from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor, Context
from capabilities.selectors import get_site_context
from capabilities.token import revocations
from capabilities.token.revocations import accept_revocations
from capabilities.token.rules.tokens import Token, TokenList, issue_revocation
from node.actors import invocation
from node.actors.rules.envelope import Envelope
from node.outside import OUTSIDE
from node.p2p.admission import REVOCATION, AdmissionLimits, GossipAdmission, GossipVerdict
from node.peers.services import revocations as revoking
from node.peers.services.outgoing import REVOKE
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import Sender, create_local_site, parse_reply
from workers.p2p.loop.broadcast_envelopes import BroadcastInspector
from workers.p2p.site import SiteCalls

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
SUBJECT = "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"


@dataclass
class Topic:
    """What is published."""

    told: list[Envelope] = field(default_factory=list)

    def publish(self, topic: str, envelope: bytes, timeout_s: float) -> None:
        assert topic == REVOCATION
        self.told.append(Envelope.parse(envelope))

    def keys(self) -> list[str]:
        return [
            token.key for one in self.told for token in TokenList.from_document(one.payload()["Token"]).tokens
        ]


@pytest.fixture
def topic(monkeypatch):
    topic = Topic()
    monkeypatch.setattr(OUTSIDE, "network", topic)
    return topic


@pytest.fixture
def here():
    with create_local_site() as made:
        yield made


@pytest.fixture
def woken(monkeypatch):
    seen: list[tuple[list[str], float]] = []
    monkeypatch.setattr(
        revoking, "enqueue_on_commit", lambda task, keys, *, queue, after_s=0.0: seen.append((keys, after_s))
    )
    return seen


def revoked_by(other: FakeSite) -> Token:
    return issue_revocation(other.key, other.token(SUBJECT, "/public"))


def gossip(*tokens: Token, **more: Any) -> Envelope:
    """Return a broadcast of somebody who may."""
    payload = {"Token": TokenList(tokens).document()}
    sender = Sender().trusted()
    may = sender.token(sender.key, REVOKE, action="broadcast", topics=(REVOCATION,))
    return sender.message(None, REVOKE, payload, topic=REVOCATION, capabilities=may, **more)


def test_own_revocations_are_gossiped_at_once_and_others_after_a_delay(here, woken):
    there = revoked_by(FakeSite())
    accept_revocations([there])
    ((keys, pause_s),) = woken
    assert keys == [there.key]
    assert 0 < pause_s <= 3
    org = FakeSite()
    Context.objects.create(name="org", did=org.did, key_name="org")
    for own in (FakeSite(key=here.key), org):
        mine = revoked_by(own)
        accept_revocations([mine])
        assert woken.pop() == ([mine.key], 0.0)


def test_receiver_stores_gossiped_revocations(here, topic):
    tokens = [revoked_by(FakeSite()) for _ in range(3)]
    accept_revocations(tokens)
    keys = [token.key for token in tokens]
    assert revoking.gossip_revocations(keys) == 3
    assert len(topic.told) == 1
    assert topic.keys() == keys
    topic.told[0].verify()
    assert topic.told[0].topic == REVOCATION


def test_revocation_received_by_gossip_is_not_republished(here, topic):
    token = revoked_by(FakeSite())
    SiteCalls(lambda addresses: None).receive_gossip(gossip(token).to_json(), "12D3KooWx")
    assert Anchor.objects.filter(kind=Anchor.Kind.REVOKE, key=token.key).exists()
    assert revoking.gossip_revocations([token.key]) == 0
    assert topic.told == []


def test_revocation_is_gossiped_only_once(here, topic):
    token = revoked_by(FakeSite())
    accept_revocations([token])
    assert [revoking.gossip_revocations([token.key]) for _ in range(2)] == [1, 0]


def test_gossip_from_unknown_site_is_not_stored_and_does_not_block_publishing(here, topic):
    token = revoked_by(FakeSite())
    stranger = Sender().message(None, REVOKE, {"Token": TokenList((token,)).document()}, topic=REVOCATION)
    SiteCalls(lambda addresses: None).receive_gossip(stranger.to_json(), "12D3KooWx")
    assert not Anchor.objects.filter(key=token.key).exists()
    accept_revocations([token])
    assert revoking.gossip_revocations([token.key]) == 1


def judged(envelope: Envelope):
    return GossipAdmission(BroadcastInspector(), AdmissionLimits()).judge_message(
        "peer", REVOCATION, envelope.to_json(), time.time()
    )


def test_gossip_validation_rejects_forged_revocation(here):
    good = revoked_by(FakeSite())
    assert judged(gossip(good)).verdict is GossipVerdict.ACCEPT
    forged = replace(good, issuer=FakeSite().did)
    found = judged(gossip(good, forged))
    assert (found.verdict, found.check) == (GossipVerdict.REJECT, "content")
    grant = FakeSite().token(SUBJECT, "/public")
    assert "not a revocation" in judged(gossip(grant)).message


def test_large_batch_is_split_into_several_messages(here, topic, monkeypatch):
    monkeypatch.setattr(revoking, "BATCH_MAX", 2)
    tokens = [revoked_by(FakeSite()) for _ in range(5)]
    accept_revocations(tokens)
    assert revoking.gossip_revocations([token.key for token in tokens]) == 5
    assert len(topic.told) == 3
    assert sorted(topic.keys()) == sorted(token.key for token in tokens)


def test_invalid_revocations_are_not_stored(here):
    other = FakeSite()
    invocation.receive(gossip(replace(revoked_by(other), issuer=SUBJECT)).to_json())
    assert not Anchor.objects.filter(kind=Anchor.Kind.REVOKE).exists()


def brings(here, sender: Sender, *tokens: Token) -> int:
    """Let a site that may tell of revocations, and no more, bring some; return how many were kept."""
    message = sender.message(here.handle, REVOKE, {"Token": TokenList(tokens).document()})
    return int(parse_reply(invocation.receive(message.to_json()))["Added"])


def let_in(here) -> Sender:
    sender = Sender()
    services.grant_capabilities(here.node.identity, sender.did, [REVOKE], timedelta(days=1), depth=1)
    return sender


def bounds(monkeypatch, *, issuer: int, others: int) -> None:
    numbers = replace(NUMBERS, revocations_of_issuer_max=issuer, revocations_of_others_max=others)
    monkeypatch.setattr(revocations, "NUMBERS", numbers)


def test_revocation_limit_applies_per_sending_site(here, monkeypatch):
    """Keys that nobody knows cost nothing to make, so what they sign takes the share of who brings it."""
    bounds(monkeypatch, issuer=3, others=2)
    flooder, member = let_in(here), let_in(here)
    assert brings(here, flooder, *(revoked_by(FakeSite()) for _ in range(5))) == 2
    assert brings(here, flooder, revoked_by(FakeSite())) == 0
    assert brings(here, flooder, *(revoked_by(FakeSite(key=flooder.key)) for _ in range(5))) == 3
    # Whoever is known here is heard all the same, through the flooder, too; and others bring what they did before.
    assert brings(here, flooder, revoked_by(FakeSite(key=member.key))) == 1
    assert brings(here, member, revoked_by(FakeSite())) == 1
    assert Anchor.objects.filter(kind=Anchor.Kind.REVOKE).count() == 7


def test_unknown_senders_share_one_limit(here, monkeypatch):
    bounds(monkeypatch, issuer=3, others=2)
    kept = [accept_revocations([revoked_by(FakeSite())], by=FakeSite().did) for _ in range(4)]
    assert kept == [1, 1, 0, 0]


def test_own_revocations_are_exempt_from_limits(here, monkeypatch):
    bounds(monkeypatch, issuer=0, others=0)
    own = [revoked_by(FakeSite(key=here.key)) for _ in range(3)]
    assert accept_revocations(own, by=FakeSite().did) == 3
    assert all(token.key in get_site_context().anchors.revoked for token in own)
