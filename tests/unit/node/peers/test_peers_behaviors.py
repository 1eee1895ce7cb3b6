"""Behaviors about other sites: who is known, whether it answers, and messages through this site."""

import json
from datetime import timedelta

import pytest
from django.test import Client

from capabilities import services
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.token.services import create_api_token
from node.actors import invocation
from node.actors.rules.envelope import Envelope
from node.models import Peer
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.selectors.live_status import take_network_snapshot
from node.peers.services.peers import upsert_peer
from tests.support.node.fake_p2p_host import create_known_sites, install_fake_host, make_fake_host
from tests.support.node.fake_site import ADDRESS, FakeSite, make_reachable
from tests.support.node.messaging import Sender, create_local_site

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
LIST, SELF, PING = "/dms/node/peers/list", "/dms/node/peers/self", "/dms/node/peers/ping"
INVOKE, DELIVER, BROADCAST = (f"/dms/node/peers/{verb}" for verb in ("invoke", "deliver", "broadcast"))


@pytest.fixture
def here(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765, https://dms.example.org")
    with create_local_site() as made:
        yield made


@pytest.fixture
def there(here):
    with make_reachable(FakeSite(lambda envelope: {"Heard": envelope.payload()})) as other:
        yield other


def invoke(identity, path, **payload):
    return invocation.invoke(identity=identity, path=path, payload=payload, source="rest").wire()


def test_self_behavior_returns_the_did_and_addresses_of_this_site(here):
    said = invoke(here.root, SELF)
    assert said["DID"] == {"uri": here.node.identity.did}
    assert said["id"] == here.node.peer_id
    assert said["listen_addr"] == "http://127.0.0.1:8765,https://dms.example.org"
    assert said["Record"]["peers"] == {here.node.peer_id: here.node.identity.did}


def test_known_sites_are_listed_only_for_authorized_users(here, there):
    upsert_peer(there.record(), Peer.Via.JOINED)
    (row,) = invoke(here.root, LIST)["Peers"]
    assert (row["did"], row["host"], row["state"], row["known_by"]) == (
        there.did,
        ADDRESS,
        "unknown",
        "joined",
    )
    assert (row["via"], row["connected"]) == ("https", False)
    client = Client(headers={"authorization": f"Bearer {create_api_token(here.root.user, 'test')}"})
    assert client.get("/api/v1/peers/").json()["items"][0]["did"] == there.did
    assert client.get(f"/api/v1/peers/{there.did}").json()["addresses"] == [ADDRESS]
    person = Client(headers={"authorization": f"Bearer {create_api_token(here.person.user, 'test')}"})
    assert person.get("/api/v1/peers/").json()["items"] == []
    assert person.get(f"/api/v1/peers/{there.did}").status_code == 404
    with pytest.raises(Refusal):
        invoke(here.person, LIST)


def test_rest_and_pages_show_the_same_peer_data(here):
    (peer,) = peers = create_known_sites(1)
    client = Client(headers={"authorization": f"Bearer {create_api_token(here.root.user, 'test')}"})
    with install_fake_host(make_fake_host(peers)):
        expected = take_network_snapshot().build_peer_status(peer)
        said = client.get(f"/api/v1/peers/{peer.did}").json()
        assert client.get("/api/v1/peers/").json()["items"] == [said]
    for name in ("state", "way", "topics", "score", "rtt_ms"):
        assert said[name] == getattr(expected, name), name
    assert said["state"] == "reachable"


def test_peer_list_is_paginated(here):
    peers = create_known_sites(14)
    with install_fake_host(make_fake_host(peers)):
        whole = invoke(here.root, LIST)
        page = invoke(here.root, LIST, Limit=5, Offset=10)
    assert (len(whole["Peers"]), whole["Total"]) == (14, 14)
    assert (page["Peers"], page["Total"]) == (whole["Peers"][10:], 14)


def test_ping_returns_the_round_trip_time_or_an_error(here, there):
    assert invoke(here.root, PING)["Error"] == "host is empty"
    assert invoke(here.root, PING, Host=here.node.identity.did)["Error"] == "cannot ping self"
    assert "no address" in invoke(here.root, PING, Host=there.did)["Error"]
    assert invoke(here.root, PING, Host=ADDRESS)["RTT"] >= 0
    upsert_peer(there.record(), Peer.Via.JOINED)
    answer = invoke(here.root, PING, Host=there.did)
    assert isinstance(answer["RTT"], int)
    assert answer["RTT"] - 1 <= answer["RTTMilliseconds"] <= answer["RTT"]
    assert Peer.objects.get().state == "reachable"


def test_a_behavior_of_another_site_is_invoked_as_the_node(here, there):
    answer = invoke(here.root, INVOKE, Dest=ADDRESS, Behavior="/test/x", Payload={"a": 1})
    assert (answer["DID"], answer["Payload"]) == (there.did, {"Heard": {"a": 1}})
    assert there.seen[0].sender == here.handle
    with pytest.raises(Refusal) as refused:
        invoke(here.person, INVOKE, Dest=ADDRESS, Behavior="/test/x")
    assert refused.value.members["capability"] == INVOKE


def test_invoking_the_own_site_as_a_remote_destination_is_refused(here, there):
    services.grant_capabilities(here.node.identity, here.person.did, [INVOKE], timedelta(days=1))
    with pytest.raises(Refusal) as refused:
        invoke(here.person, INVOKE, Dest=here.node.identity.did, Behavior="/dms/node/onboarding/offboard")
    assert refused.value.code == "own_site"


def test_envelope_signed_by_somebody_else_is_delivered_unchanged(here, there):
    signed = Sender().message(there.actor, "/test/x", {"b": 2})
    answer = invoke(here.root, DELIVER, Dest=ADDRESS, Envelope=signed.to_json().decode())
    assert Envelope.from_document(answer["Reply"]).verify()
    assert there.seen == [signed]
    own = Sender().trusted().message(here.handle, "/test/echo", {"Text": "x"})
    answer = invoke(here.root, DELIVER, Envelope=own.to_json().decode())
    assert Envelope.from_document(answer["Reply"]).payload() == {"Text": "x"}
    for wrong in ("{", json.dumps({"to": {}})):
        with pytest.raises(Refusal):
            invoke(here.root, DELIVER, Envelope=wrong)


def test_a_broadcast_goes_to_every_known_site(here, there):
    upsert_peer(there.record(), Peer.Via.JOINED)
    (reply,) = invoke(here.root, BROADCAST, Behavior="/broadcast/x", Topic="/t", Payload={"c": 3})["Replies"]
    assert (reply["did"], reply["payload"]) == (there.did, {"Heard": {"c": 3}})
    there.failures = [Unreachable("http", "not there")]
    (reply,) = invoke(here.root, BROADCAST, Behavior="/broadcast/x", Topic="/t")["Replies"]
    assert reply["problem"]["step"] == "http"


def test_remote_refusal_is_raised_locally_and_names_the_refusing_site(here, there):
    def no(envelope):
        raise Refusal("not_authorized", "no token for /x", status=403, capability="/x")

    there.answer = no
    with pytest.raises(RefusedThere) as refused:
        invoke(here.root, INVOKE, Dest=ADDRESS, Behavior="/x")
    assert refused.value.to_problem()["by"] == there.did
    assert refused.value.to_problem()["capability"] == "/x"
