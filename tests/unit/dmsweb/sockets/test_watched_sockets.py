"""Sockets end with what let them in: an account shut out, a token revoked, a logout, a team left; each at once."""

import asyncio

import pytest
from asgiref.sync import sync_to_async
from channels.layers import get_channel_layer
from django.contrib.sessions.models import Session
from django.test import Client

from capabilities.config.numbers import NUMBERS
from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.services import set_user_active, set_user_password
from dmsweb.accounts.token.services import create_api_token, revoke_api_token
from dmsweb.asgi import application
from dmsweb.sockets.access import ACCESS_ENDED
from node.pages import live
from node.pages.live import format_account_group
from tests.support.web.people import PASSWORD
from tests.support.web.socket_client import PATIENCE_S, Socket, format_cookies

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True)]
ORIGIN = (b"origin", b"http://localhost")


@pytest.fixture(autouse=True)
def announced(monkeypatch):
    """Publish into this loop's layer: the publisher of the site has a loop, and a broker, of its own."""
    groups: list[str] = []
    monkeypatch.setattr("dmsweb.accounts.live.publish_live_update", lambda *names: groups.extend(names))
    return groups


def by_cookie(client):
    return Socket(application, "/ws/live/", [ORIGIN, (b"cookie", format_cookies(client).encode())])


def by_token(text):
    return Socket(application, "/ws/live/", [ORIGIN, (b"authorization", f"Bearer {text}".encode())])


async def tell(announced):
    layer = get_channel_layer()
    for group in announced:
        await layer.group_send(group, {"type": "live.changed", "group": group})


async def closed(socket):
    message = await socket.receive_output(PATIENCE_S)
    return (message["type"], message.get("code")) == ("websocket.close", ACCESS_ENDED)


@pytest.mark.parametrize("how", ["disabled", "password", "logout"])
async def test_ending_a_login_closes_its_sockets(people, announced, how):
    client = await sync_to_async(people.client)("bob")
    other = await sync_to_async(people.client)("charlie")
    socket, stranger = by_cookie(client), by_cookie(other)
    assert await socket.connect()
    assert await stranger.connect()
    if how == "disabled":
        await sync_to_async(set_user_active)(people.bob, active=False)
    elif how == "password":
        await sync_to_async(set_user_password)(people.bob, "another horse battery")
    else:
        await sync_to_async(client.post)("/logout/")
    assert format_account_group(people.bob.pk) in announced
    await tell(announced)
    assert await closed(socket)
    await stranger.send({"subscribe": []})
    assert await stranger.receive() == {"subscribed": [], "refused": []}
    await stranger.disconnect()


@pytest.mark.parametrize("path", ["/logout/", "/account/logins/"])
def test_login_is_deleted_before_its_end_is_announced(people, monkeypatch, path):
    client, other = Client(), Client()
    for one in (client, other):
        one.post("/login/", {"login": "bob", "password": PASSWORD})
    found = []
    monkeypatch.setattr(
        "dmsweb.accounts.live.publish_live_update", lambda *_: found.append(Session.objects.count())
    )
    before = Session.objects.count()
    client.post(path)
    assert found and max(found) < before


async def test_a_revoked_token_ends_its_socket_and_no_other(people, announced):
    first = await sync_to_async(create_api_token)(people.bob, "one")
    second = await sync_to_async(create_api_token)(people.bob, "two")
    one, two = by_token(first), by_token(second)
    assert await one.connect()
    assert await two.connect()
    await sync_to_async(revoke_api_token)(people.bob, first[:15])
    await tell(announced)
    assert await closed(one)
    await two.send({"subscribe": []})
    assert (await two.receive())["refused"] == []
    await two.disconnect()


async def test_role_change_unsubscribes_groups_that_are_no_longer_permitted(people, announced):
    deployment = await sync_to_async(people.deploy)("bob")
    await sync_to_async(assign_role)(people.charlie, "operator")
    announced.clear()
    group = f"deployment.{deployment.pk}"
    socket = by_cookie(await sync_to_async(people.client)("charlie"))
    assert await socket.connect()
    await socket.send({"subscribe": [group]})
    assert (await socket.receive())["subscribed"] == [group]
    await sync_to_async(assign_role)(people.charlie, "viewer")
    await tell(announced)
    async with asyncio.timeout(PATIENCE_S):
        while get_channel_layer().groups.get(group):
            await asyncio.sleep(0.02)
    await tell([group])
    assert await socket.receive_nothing(0.2)
    await socket.disconnect()


async def test_deployment_bound_token_subscribes_only_to_its_deployment(people):
    one = await sync_to_async(people.deploy)("bob")
    other = await sync_to_async(people.deploy)("bob")
    text = await sync_to_async(create_api_token)(people.bob, "one", deployment=one.pk)
    socket = by_token(text)
    assert await socket.connect()
    await socket.send(
        {"subscribe": [f"deployment.{one.pk}", f"deployment.{other.pk}", f"node.{people.node.pk}"]}
    )
    assert (await socket.receive())["subscribed"] == [f"deployment.{one.pk}"]
    await socket.disconnect()


def test_flush_waits_until_everything_is_published():
    import threading

    sent: list[str] = []
    gate = threading.Event()

    def send(group):
        gate.wait(PATIENCE_S)
        sent.append(group)

    publisher = live.LivePublisher(send, interval_s=0.0)
    threading.Thread(target=publisher.run, daemon=True).start()
    publisher.announce(("a", "b"))
    assert publisher.flush(0.05) is False
    gate.set()
    assert publisher.flush(PATIENCE_S)
    assert sorted(sent) == ["a", "b"]


async def test_periodic_recheck_closes_the_socket_if_the_notification_was_lost(people, monkeypatch):
    from dataclasses import replace

    from dmsweb.sockets import access as watched

    monkeypatch.setattr(watched, "NUMBERS", replace(NUMBERS, socket_recheck_s=0.05))
    socket = by_cookie(await sync_to_async(people.client)("bob"))
    assert await socket.connect()
    await sync_to_async(set_user_active)(people.bob, active=False)
    assert await asyncio.wait_for(closed(socket), PATIENCE_S)
