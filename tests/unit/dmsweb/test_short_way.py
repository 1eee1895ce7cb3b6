"""The short way for envelopes says what the long way through the views says, and nothing else goes it."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest
from asgiref.testing import ApplicationCommunicator
from django.db import connections
from django.test import Client

from dmsweb.api.envelopes import Envelopes
from dmsweb.request_threads import in_request_thread
from node.actors.rules.envelope import Envelope
from tests.unit.node.doorway import Sender, content, house

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])


async def elsewhere(scope, receive, send):
    await send({"type": "http.response.start", "status": 299, "headers": []})
    await send({"type": "http.response.body", "body": b"the long way"})


@pytest.fixture
def here():
    with house() as made:
        yield made


@pytest.fixture
def short():
    made = Envelopes(elsewhere)

    def ask(path, *parts, method="POST", headers=()):
        async def talk():
            scope = {
                "type": "http",
                "method": method,
                "path": path,
                "headers": list(headers),
                "client": ("192.0.2.9", 5),
            }
            talk = ApplicationCommunicator(made, scope)
            for i, part in enumerate(parts):
                await talk.send_input({"type": "http.request", "body": part, "more_body": i + 1 < len(parts)})
            start = await talk.receive_output(timeout=20)
            body = await talk.receive_output(timeout=20)
            return start["status"], dict(start["headers"]), body["body"]

        try:
            return asyncio.run(talk())
        finally:
            asyncio.run(in_request_thread(connections.close_all))

    return ask


def test_both_ways_answer_alike(here, short):
    root, stranger = Sender().trusted(), Sender()
    blob = root.token(here.key, "/broadcast/heard", action="broadcast", topics=("/test/topic",))

    def messages():
        echo = root.message(here.handle, "/test/echo", {"Text": "x"})
        yield "invoke", echo
        yield "send", root.message(here.handle, "/test/echo", {"Text": "x"}, cont="")
        yield "invoke", root.message(here.handle, "/test/echo", {"Text": "x"}, cont="")
        yield "invoke", stranger.message(here.handle, "/test/echo", {"Text": "x"})
        yield "broadcast", root.message(here.handle, "/test/echo")
        more: dict[str, Any] = {"topic": "/test/topic", "capabilities": blob}
        yield "broadcast", root.message(None, "/broadcast/heard", {"Text": "x"}, **more)

    seen = []
    for (verb, one), (_verb, other) in zip(messages(), messages(), strict=True):
        status, headers, body = short(f"/api/v1/actor/{verb}", one.to_json())
        path = f"/api/v1/actor/{verb}"
        long = Client().post(path, other.to_json(), content_type="application/json")
        assert (status, headers[b"content-type"].decode()) == (long.status_code, long.headers["Content-Type"])
        assert int(headers[b"content-length"]) == len(body)
        seen.append((status, type(json.loads(body)) is type(long.json())))
        if status == 200 and verb == "invoke":
            assert content(Envelope.parse(body)) == content(Envelope.parse(long.content))
        elif verb != "broadcast" or status != 200:
            assert json.loads(body) == long.json()
    assert seen == [(200, True), (200, True), (400, True), (200, True), (400, True), (200, True)]


def test_a_body_in_parts_is_one_and_its_request_keeps_its_name(here, short):
    data = Sender().trusted().message(here.handle, "/test/echo", {"Text": "x"}).to_json()
    status, headers, body = short(
        "/api/v1/actor/invoke", data[:50], data[50:], headers=[(b"x-request-id", b"mine-1")]
    )
    assert (status, headers[b"x-request-id"]) == (200, b"mine-1")
    assert content(Envelope.parse(body)) == {"Text": "x"}


def test_what_is_no_envelope_is_a_problem_and_what_nobody_expected_too(here, short, monkeypatch):
    status, headers, body = short("/api/v1/actor/send", b"{")
    assert (status, headers[b"content-type"]) == (400, b"application/problem+json")
    assert json.loads(body)["type"].startswith("urn:dms:problem:")

    def breaks(*args, **kwargs):
        raise ZeroDivisionError("secret of the implementation")

    monkeypatch.setattr("dmsweb.api.actor.receive", breaks)
    data = Sender().message(here.handle, "/test/echo", {"Text": "x"}).to_json()
    status, headers, body = short("/api/v1/actor/invoke", data)
    assert status == 500
    assert b"secret" not in body
    assert headers[b"x-request-id"].decode() in json.loads(body)["hint"]


def test_everything_else_goes_the_long_way(here, short):
    for method, path in (
        ("GET", "/api/v1/actor/invoke"),
        ("POST", "/api/v1/actor/handle"),
        ("POST", "/api/v1/actor/invoke/"),
        ("POST", "/public/hello"),
    ):
        assert short(path, b"", method=method)[0] == 299
