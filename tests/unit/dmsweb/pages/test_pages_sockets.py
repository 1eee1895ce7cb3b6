"""WebSockets of the pages: refused cases first, then what a person who is logged in gets."""

import asyncio
import threading

import pytest
from asgiref.sync import sync_to_async
from channels.layers import get_channel_layer

from capabilities.config.numbers import NUMBERS
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.asgi import application
from dmsweb.sockets.live import PAGES
from node.pages import live
from tests.support.rows import create_instance_row
from tests.support.web.moved_deployment import create_moved_deployment
from tests.support.web.socket_client import PATIENCE_S, Socket, format_cookies

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True)]
ORIGIN = (b"origin", b"http://localhost")


def socket(client, path="/ws/live/", origin=ORIGIN):
    headers = [origin] if origin else []
    if client is not None:
        headers.append((b"cookie", format_cookies(client).encode()))
    return Socket(application, path, headers)


@pytest.fixture
async def clients(transactional_db, people):
    return {name: await sync_to_async(people.client)(name) for name in ("alice", "bob", "charlie")}


async def refused(communicator):
    accepted = await communicator.connect()
    await communicator.disconnect()
    return not accepted


async def test_anonymous_is_refused_before_the_handshake(people):
    assert await refused(socket(None))
    assert await refused(socket(None, "/ws/logs/x/"))


async def test_a_foreign_origin_is_refused(clients):
    assert await refused(socket(clients["bob"], origin=(b"origin", b"http://evil.example")))
    assert await refused(socket(clients["bob"], "/ws/logs/x/", origin=(b"origin", b"http://evil.example")))
    assert await refused(socket(clients["bob"], origin=None))


@pytest.mark.parametrize(
    ("host", "scheme", "origin", "own"),
    [
        ("localhost:8765", "ws", "http://localhost:8765", True),
        ("localhost:8765", "ws", "http://localhost:30080", False),
        ("localhost:8765", "ws", "http://localhost", False),
        ("localhost:8765", "ws", "http://127.0.0.1:8765", False),
        ("lab.example", "wss", "https://lab.example", True),
        ("lab.example", "wss", "http://lab.example", False),
        ("lab.example", "ws", "https://dms.example:8443", True),
        ("lab.example", "ws", "https://dms.example", False),
        # A name that somebody has made lead here is not ours, whatever the browser says of it.
        ("evil.example:8765", "ws", "http://evil.example:8765", False),
        ("localhost:8765", "ws", "null", False),
    ],
)
async def test_origin_with_another_port_is_refused(clients, settings, host, scheme, origin, own):
    settings.ALLOWED_HOSTS = ["localhost", "127.0.0.1", "lab.example"]
    settings.DMS_PUBLIC_URL = "https://dms.example:8443"
    opened = socket(clients["bob"], origin=(b"origin", origin.encode()))
    headers = [item for item in opened.scope["headers"] if item[0] != b"host"]
    opened.scope |= {"scheme": scheme, "headers": [*headers, (b"host", host.encode())]}
    assert await opened.connect() == own
    await opened.disconnect()


async def subscribe(communicator, *groups):
    accepted = await communicator.connect()
    assert accepted
    await communicator.send({"subscribe": list(groups)})
    return await communicator.receive()


async def test_only_permitted_groups_can_be_subscribed(people, clients):
    deployment = await sync_to_async(people.deploy)("bob")
    bob = await sync_to_async(people.identity)("bob")
    groups = [
        f"deployment.{deployment.pk}",
        f"stats.{deployment.pk}",
        f"identity.{bob.pk}",
        f"node.{people.node.pk}",
        "site.requests",
        "deployment.nope",
        "x",
    ]
    for name, allowed in (("bob", 4), ("alice", 5), ("charlie", 1)):
        communicator = socket(clients[name])
        answer = await subscribe(communicator, *groups)
        assert len(answer["subscribed"]) == allowed, name
        assert set(answer["subscribed"]) | set(answer["refused"]) == set(groups)
        await communicator.disconnect()


async def test_change_is_sent_only_to_subscribers(people, clients):
    deployment = await sync_to_async(people.deploy)("bob")
    # That it was made is told by another thread, perhaps only after we have subscribed.
    await asyncio.to_thread(live.flush_live_updates, PATIENCE_S)
    group = f"deployment.{deployment.pk}"
    mine, strange = socket(clients["bob"]), socket(clients["charlie"])
    await subscribe(mine, group)
    await subscribe(strange, group)
    await get_channel_layer().group_send(group, {"type": "live.changed", "group": group})
    assert await mine.receive() == {"changed": [group]}
    assert await strange.receive_nothing()
    await mine.send({"subscribe": []})
    assert (await mine.receive())["subscribed"] == []
    await get_channel_layer().group_send(group, {"type": "live.changed", "group": group})
    assert await mine.receive_nothing()
    await mine.disconnect()
    await strange.disconnect()


async def test_invalid_message_gets_an_error_and_keeps_the_socket_open(clients):
    communicator = socket(clients["bob"])
    assert await communicator.connect()
    nonsense: object
    for nonsense in ({}, {"subscribe": "all"}, [], {"subscribe": ["g"] * 10_000}):
        await communicator.send(nonsense)
        assert "error" in await communicator.receive()
    await communicator.disconnect()


class Log:
    """A log that grows while it is followed."""

    def __init__(self, *chunks, forever=False):
        self.chunks, self.forever = chunks, forever
        self.closed = threading.Event()

    def read(self, allocation_id, query, *, stopped=lambda: False, tell=None):
        self.key, self.stream = allocation_id, query.stream
        try:
            yield from self.chunks
            while self.forever and not stopped():
                yield b"x" * 1000
        finally:
            self.closed.set()

    def write(self, allocation_id):
        return ""


def allocate(people, name="bob"):
    made = people.deploy(name)
    return create_instance_row(made, people.node, type="task")


async def everything(communicator):
    text = ""
    while True:
        message = await communicator.receive()
        text += message.get("text", "")
        if message.get("end"):
            return text, message.get("problem", "")


async def test_a_log_is_followed_to_its_end(people, clients, monkeypatch):
    allocation = await sync_to_async(allocate)(people)
    source = Log(b"one\n", "zwei ü\n".encode()[:6], "zwei ü\n".encode()[6:], b"\xff\n")
    monkeypatch.setattr(WORKER_INTERFACES, "logs", source)
    communicator = socket(clients["bob"], f"/ws/logs/{allocation.pk}/?stream=stderr")
    assert await communicator.connect()
    assert await everything(communicator) == ("one\nzwei ü\n\ufffd\n", "")
    assert source.stream == "stderr"


async def test_allocation_id_in_a_log_url_resolves_to_the_current_instance(people, clients, monkeypatch):
    monkeypatch.setenv("DMS_NODE_ID", str(people.node.pk))
    moved, source = await sync_to_async(create_moved_deployment)(people), Log(b"one\n")
    monkeypatch.setattr(WORKER_INTERFACES, "logs", source)
    for name, row in ((moved.id, moved.new), (f"{moved.id}~1", moved.old)):
        communicator = socket(clients["bob"], f"/ws/logs/{name}/")
        assert await communicator.connect()
        assert (await everything(communicator), source.key) == (("one\n", ""), row.pk)


async def test_log_of_another_user_and_an_invalid_stream_are_refused(people, clients, monkeypatch):
    allocation = await sync_to_async(allocate)(people)
    monkeypatch.setattr(WORKER_INTERFACES, "logs", Log(b"secret"))
    assert await refused(socket(clients["charlie"], f"/ws/logs/{allocation.pk}/"))
    assert await refused(socket(clients["bob"], f"/ws/logs/{allocation.pk}/?stream=both%00"))
    assert await refused(socket(clients["bob"], "/ws/logs/nope/"))


async def test_reading_stops_when_the_page_is_closed(people, clients, monkeypatch):
    allocation = await sync_to_async(allocate)(people)
    source = Log(forever=True)
    monkeypatch.setattr(WORKER_INTERFACES, "logs", source)
    communicator = socket(clients["bob"], f"/ws/logs/{allocation.pk}/")
    assert await communicator.connect()
    await communicator.receive()
    await communicator.disconnect()
    assert await asyncio.to_thread(source.closed.wait, 10)


async def test_log_read_failure_is_reported_to_the_client(people, clients, monkeypatch):
    class Broken(Log):
        def read(self, *args, **kwargs):
            raise OSError("engine away")
            yield b""

    allocation = await sync_to_async(allocate)(people)
    monkeypatch.setattr(WORKER_INTERFACES, "logs", Broken())
    communicator = socket(clients["bob"], f"/ws/logs/{allocation.pk}/")
    assert await communicator.connect()
    text, problem = await everything(communicator)
    assert (text, problem) == ("", "the log cannot be read: engine away")


async def test_one_user_cannot_take_all_log_follower_slots(people, clients, monkeypatch):
    allocation = await sync_to_async(allocate)(people)
    monkeypatch.setitem(NUMBERS.__dict__, "log_followers_max", 2)
    monkeypatch.setattr(WORKER_INTERFACES, "logs", Log(b"", forever=True))
    first = socket(clients["bob"], f"/ws/logs/{allocation.pk}/")
    assert await first.connect()
    await first.receive()
    second = socket(clients["bob"], f"/ws/logs/{allocation.pk}/")
    assert await second.connect()
    assert "DMS_LOG_FOLLOWERS_MAX" in (await second.receive())["problem"]
    other = socket(clients["alice"], f"/ws/logs/{allocation.pk}/")
    assert await other.connect()
    assert "text" in await other.receive()
    await other.disconnect()
    await first.disconnect()


async def test_one_user_cannot_take_all_live_page_sockets(clients, monkeypatch):
    monkeypatch.setitem(NUMBERS.__dict__, "live_sockets_max", 2)
    first, other = socket(clients["bob"], "/ws/live/"), socket(clients["alice"], "/ws/live/")
    assert await first.connect()
    assert await refused(socket(clients["bob"], "/ws/live/"))
    assert await other.connect()
    await first.disconnect()
    await other.disconnect()
    assert not PAGES.used


async def test_unknown_websocket_path_is_refused(clients):
    assert await refused(socket(clients["bob"], "/ws/nothing/"))
