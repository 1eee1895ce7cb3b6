"""What the site adds around Django's ASGI application: envelopes at any address, chunked bodies, threads, streams."""

import asyncio
import json
import threading

import pytest
from asgiref.sync import sync_to_async
from asgiref.testing import ApplicationCommunicator
from django.http import StreamingHttpResponse
from django.test import Client
from django.urls import path

from dmsweb.asgi import application
from dmsweb.request_threads import ThreadReuseMiddleware
from node.actors.rules.envelope import Envelope
from tests.support.node.messaging import Sender, create_local_site, parse_reply
from tests.support.services import PATIENCE_S

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
INVOKE = "/api/v1/actor/invoke"


@pytest.fixture
def echo():
    with create_local_site() as here:
        yield Sender().trusted().message(here.handle, "/test/echo", {"Text": "x"}).to_json()


def request(method, target, *headers):
    scope = {"type": "http", "method": method, "path": target, "raw_path": target.encode()}
    scope |= {"headers": [(b"host", b"localhost"), *headers], "client": ("127.0.0.1", 5), "query_string": b""}
    return ApplicationCommunicator(application, scope)


def test_only_envelopes_are_accepted_without_tls_or_an_allowed_host_name(echo, settings):
    settings.HTTPS = True
    client = Client(headers={"Host": "192.0.2.9:8765"})
    answer = client.post(INVOKE, echo, content_type="application/json")
    assert parse_reply(Envelope.parse(answer.content)) == {"Text": "x"}
    assert client.get(INVOKE, secure=True).status_code == 400
    assert client.post("/login/", secure=True).status_code == 400


def test_unexpected_error_reveals_only_the_request_id(echo, monkeypatch):
    def breaks(*args, **kwargs):
        raise ZeroDivisionError("secret of the implementation")

    monkeypatch.setattr("dmsweb.api.actor.receive", breaks)
    answer = Client().post(INVOKE, echo, content_type="application/json")
    assert answer.status_code == 500
    assert b"secret" not in answer.content
    assert answer.headers["X-Request-ID"] in json.loads(answer.content)["hint"]


class Endless:
    """The content of a stream, which notes that it was closed."""

    def __init__(self):
        self.entered, self.left, self.closed = threading.Event(), threading.Event(), threading.Event()

    async def __aiter__(self):
        yield b"first"
        await asyncio.Event().wait()

    def close(self):
        self.closed.set()

    def view(self, request):
        self.entered.set()
        self.left.wait(PATIENCE_S)
        return StreamingHttpResponse(self)


def route(settings, view):
    settings.ROOT_URLCONF = type("Routes", (), {"urlpatterns": [path("here", view)]})


async def test_a_stream_is_closed_when_its_caller_left_during_the_view(settings):
    stream = Endless()
    route(settings, stream.view)
    talk = request("GET", "/here")
    await talk.send_input({"type": "http.request"})
    assert await asyncio.to_thread(stream.entered.wait, PATIENCE_S)
    await talk.send_input({"type": "http.disconnect"})
    assert await talk.receive_nothing()
    stream.left.set()
    await talk.wait(PATIENCE_S)
    assert stream.closed.is_set()


async def test_a_chunked_body_is_parsed_whole():
    kind = (b"content-type", b"application/json")
    talk = request("POST", "/api/v1/login/begin", kind, (b"transfer-encoding", b"chunked"))
    await talk.send_input({"type": "http.request", "body": b'{"name": ', "more_body": True})
    await talk.send_input({"type": "http.request", "body": b"}"})
    assert (await talk.receive_output(PATIENCE_S))["status"] == 400
    assert b"char 9" in (await talk.receive_output(PATIENCE_S))["body"]
    await talk.wait(PATIENCE_S)


@pytest.fixture
def ask():
    """Run a view as a request, and return what it returns."""

    async def django(scope, receive, send):
        scope["returned"] = await sync_to_async(scope["view"])()

    threads = ThreadReuseMiddleware(django)

    async def ask(view=threading.current_thread):
        scope = {"view": view}
        await threads(scope, None, None)
        return scope["returned"]

    return ask


async def test_sequential_requests_reuse_threads(ask):
    assert len({await ask() for _ in range(20)}) < 10


async def test_busy_thread_is_not_reused(ask):
    entered, leave = threading.Event(), threading.Event()
    busy = []

    def stuck():
        busy.append(threading.current_thread())
        entered.set()
        leave.wait(PATIENCE_S)

    cancelled = asyncio.create_task(ask(stuck))
    await asyncio.to_thread(entered.wait, PATIENCE_S)
    cancelled.cancel()
    await asyncio.wait([cancelled], timeout=1)
    try:
        assert await ask() not in busy
    finally:
        leave.set()
