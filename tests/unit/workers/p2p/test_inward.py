"""The site's side of the libp2p host: what comes in by it costs the site no more than what comes by HTTPS."""

from dataclasses import replace
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.models import AuditEntry
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import Handle
from node.models import Peer
from node.peers.services import network
from tests.support.node.fake_p2p_host import create_known_sites
from tests.support.node.messaging import Sender, create_local_site, parse_reply
from tests.support.services import wait_for
from workers.p2p import site as inward

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])


@pytest.mark.parametrize("cont", ["", "/private/user/1"])
def test_repeatedly_refused_sender_is_rate_limited_with_or_without_replies(monkeypatch, cont):
    monkeypatch.setattr(inward, "NUMBERS", replace(NUMBERS, refusals_burst=3, refusals_per_s=0.001))
    with create_local_site() as here:
        site, stranger = inward.SiteCalls(lambda addresses: None), Sender()

        def said():
            question = stranger.message(here.handle, "/test/echo", {"Text": "x"}, cont=cont)
            return site.receive(question.to_json(), "12D3KooWx").problem

        for _ in range(3):
            assert bool(said()) is not bool(cont)
        assert said()["status"] == 429
        assert AuditEntry.objects.count() == 3


def test_broadcast_is_answered_only_at_the_host_it_came_from():
    with create_local_site() as here:
        site, author = inward.SiteCalls(lambda addresses: None), Sender()
        own, other = author.key.public.peer_id(), Sender().key.public.peer_id()
        token = author.token(here.key, "/broadcast/heard", action="broadcast", topics=("/test/topic",))

        def answered(published_by, *, host=own, **more):
            sender = replace(Handle.from_key(author.key.public, "user-1"), host=host)
            said: dict[str, Any] = {"capabilities": token, "sender": sender, "topic": "/test/topic"} | more
            question = author.message(None, "/broadcast/heard", {"Text": "x"}, **said)
            return site.receive_gossip(question.to_json(), published_by)

        for published_by, host in ((own, own), (other, own), (other, other)):
            to, reply = answered(published_by, host=host)
            assert (to, parse_reply(Envelope.parse(reply))) == (host, {"Text": "x"})
        assert answered(own, host=other) is None
        assert answered(own, cont="") is None
        # Its tokens do not suffice: of all sites none says so.
        assert answered(own, capabilities=b"") is None


def test_site_with_many_peers_pauses_between_hellos(monkeypatch):
    said: list[int] = []
    monkeypatch.setattr(network, "publish_hello", lambda: said.append(Peer.objects.count()))
    monkeypatch.setattr(network, "NUMBERS", replace(NUMBERS, p2p_gossip_hellos=1))
    site = inward.SiteCalls(lambda addresses: None)
    for _ in range(2):
        site._announce()
    create_known_sites(10)
    for _ in range(3):
        site._announce()
    assert said == [0, 0, 10]
    # What somebody would have heard is said later.
    site._quiet_until = 0.0
    site.wanted()
    wait_for(lambda: len(said) == 4)
