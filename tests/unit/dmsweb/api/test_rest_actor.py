"""Envelopes over REST, in the reference's shapes: no account is needed, the envelope alone counts."""

import json
import threading
import time

import pytest
from django.test import Client

from dmsweb.accounts.token.services import create_api_token
from dmsweb.client.errors import SiteRefusal
from node.actors.rules.envelope import Envelope
from tests.support.node.messaging import NS, Sender, create_local_site, parse_reply

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


@pytest.fixture
def here():
    with create_local_site() as made:
        yield made


@pytest.fixture
def client(here):
    return Client(headers={"authorization": f"Bearer {create_api_token(here.person.user, 'test')}"})


def post(client, verb, envelope):
    return client.post(f"/api/v1/actor/{verb}", envelope.to_json(), content_type="application/json")


def test_handle_endpoint_returns_the_node_handle_without_login(here, client):
    assert client.get("/api/v1/actor/handle").json() == here.handle.document()
    assert Client().get("/api/v1/actor/handle").json() == here.handle.document()


def test_send_delivers_an_authorized_envelope_and_refuses_others(here, client):
    answer = post(
        client, "send", Sender().trusted().message(here.handle, "/test/echo", {"Text": "x"}, cont="")
    )
    assert (answer.status_code, answer.json()) == (200, {"message": "message sent"})
    answer = post(
        Client(), "send", Sender().trusted().message(here.handle, "/test/echo", {"Text": "x"}, cont="")
    )
    assert (answer.status_code, answer.json()) == (200, {"message": "message sent"})
    answer = post(Client(), "send", Sender().message(here.handle, "/test/echo", {"Text": "x"}, cont=""))
    assert answer.status_code == 403
    assert answer.json()["type"] == "urn:dms:problem:not_authorized"


def test_invoke_answers_with_the_signed_reply(here, client):
    answer = post(client, "invoke", Sender().trusted().message(here.handle, "/test/echo", {"Text": "x"}))
    assert answer.status_code == 200
    assert parse_reply(Envelope.parse(answer.content)) == {"Text": "x"}


def test_envelope_sender_is_authorized_instead_of_the_bearer_token(here, client):
    answer = post(client, "invoke", Sender().message(here.handle, "/test/echo", {"Text": "x"}))
    assert answer.status_code == 200
    document = parse_reply(Envelope.parse(answer.content))
    assert document["type"] == "urn:dms:problem:not_authorized"


def test_invoke_needs_a_reply_address(here, client):
    answer = post(client, "invoke", Sender().trusted().message(here.handle, "/test/echo", cont=""))
    assert answer.status_code == 400
    assert "no behavior to reply to" in answer.json()["detail"]


def test_unsigned_or_misaddressed_envelope_is_refused(here, client):
    stranger = Sender()
    answer = post(client, "invoke", stranger.message(stranger_handle(), "/test/echo"))
    assert answer.status_code == 404
    document = stranger.message(here.handle, "/test/echo").document() | {"sig": ""}
    answer = client.post("/api/v1/actor/invoke", json.dumps(document), content_type="application/json")
    assert answer.status_code == 401
    for body in (b"{", b"[]", b""):
        answer = client.post("/api/v1/actor/send", body, content_type="application/json")
        assert answer.status_code == 400


def test_invoke_timeout_returns_408(here, client, monkeypatch):
    released = threading.Event()

    def late(*args, **kwargs):
        assert released.wait(20)

    monkeypatch.setattr("node.actors.actor.dispatch_invocation", late)
    sender = Sender().trusted()
    envelope = sender.message(here.handle, "/test/echo", {"Text": "x"}, expires_ns=time.time_ns() + 2 * NS)
    answer = post(client, "invoke", envelope)
    assert (answer.status_code, answer.json()) == (408, {"error": "request timeout"})
    assert SiteRefusal(answer.json(), answer.status_code).code == "timed_out"
    released.set()


def test_broadcast_endpoint_collects_the_replies(here, client):
    sender = Sender()
    blob = sender.token(here.key, "/broadcast/heard", action="broadcast", topics=("/test/topic",))
    envelope = sender.message(None, "/broadcast/heard", {"Text": "x"}, topic="/test/topic", capabilities=blob)
    answer = post(client, "broadcast", envelope)
    assert answer.status_code == 200
    (reply,) = answer.json()
    assert parse_reply(Envelope.from_document(reply)) == {"Text": "x"}
    answer = post(client, "broadcast", sender.message(here.handle, "/test/echo"))
    assert answer.status_code == 400
    assert answer.json()["error"] == "message is not a broadcast message"


def stranger_handle():
    from node.actors.rules.handle import Handle

    return Handle.from_key(Sender().key.public)
