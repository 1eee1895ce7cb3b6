"""The access matrix: each method of each route, and every socket and behavior, against everybody who may come.

Who comes: nobody; a viewer and a deployer of the team that the deployment belongs to; a deployer of another team; an
operator; an administrator; and a revoked API token. A line of `access` says from which role on something is allowed,
what strangers hear, and to whom it is open. What has no line there fails.
"""

import copy
import json
import logging
import re
from collections.abc import Iterator
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.core.cache import cache
from django.test import Client
from django.urls import get_resolver

from bench.crowd import add_array
from capabilities.models import AuditEntry
from deployments.models import Array, Deployment, Schedule
from dmsweb.accounts.invitation.services import invite_person
from dmsweb.accounts.services import create_user
from dmsweb.accounts.token.services import create_api_token, revoke_api_token
from dmsweb.asgi import application
from dmsweb.sockets.urls import websocket_urlpatterns
from node.actors import invocation
from node.actors.registry import REGISTRY
from tests.support.examples import is_soak
from tests.support.rows import create_instance_row
from tests.support.web.access_matrix import AccessScene, build_path, list_routes, roll_back_changes
from tests.support.web.people import PASSWORD
from tests.support.web.socket_client import Socket, format_cookies
from tests.unit.dmsweb.access import BEHAVIORS, BODIES, ROUTES, SOCKETS

pytestmark = pytest.mark.ci

RANKS = ("viewer", "deployer", "operator", "admin")
# `stranger` is the deployer of another team.
WHO = ("anonymous", "revoked", "stranger", *RANKS)
NAMES = {
    "a": "anonymous",
    "r": "revoked",
    "s": "stranger",
    "v": "viewer",
    "d": "deployer",
    "o": "operator",
    "A": "admin",
}


@pytest.fixture
def scene(people: Any, caplog: pytest.LogCaptureFixture) -> Iterator[AccessScene]:
    # The traceback of a refusal would cost more than its request.
    caplog.set_level(logging.ERROR, logger="django.request")
    cache.clear()
    users = {"admin": people.alice, "deployer": people.bob, "stranger": people.charlie}
    for name in ("viewer", "operator"):
        users[name] = create_user(name, PASSWORD, role=name)
    admin = people.identity("alice")

    def ask(path: str, **payload: str) -> None:
        invocation.invoke(identity=admin, path=path, payload=payload, source="rest")

    for name in ("ours", "theirs"):
        ask("/dms/organisation/new", Name=name)
        ask("/dms/team/new", Name=f"{name}/team")
    for organisation, role in (("ours", "viewer"), ("ours", "deployer"), ("theirs", "stranger")):
        user = users[role].username
        ask("/dms/organisation/member", Organisation=organisation, User=user)
        ask(
            "/dms/team/member",
            Team=f"{organisation}/team",
            User=user,
            Role=role.replace("stranger", "deployer"),
        )
    # It is the administrator's, shared with the team.
    deployment = people.deploy("alice")
    allocation = create_instance_row(deployment, people.node, type="task")
    assert str(allocation) == "here.hello"
    ask("/dms/node/deployment/team", ID=deployment.pk, Team="ours/team")
    made = AccessScene(deployment, str(people.node.pk))
    made.array = add_array(1, node=people.node, owner=admin).pk
    Array.objects.update(team=Deployment.objects.get().team)
    times = {"when": "0 3 * * *", "next_at": deployment.created_at, "reckoned_at": deployment.created_at}
    team = Deployment.objects.get().team
    made.keys["schedules"] = Schedule.objects.create(owner=admin, team=team, name="nightly", **times).pk
    made.clients = {"anonymous": Client()}
    made.bearers = {"anonymous": Client()}
    for name, user in users.items():
        made.clients[name] = Client()
        made.clients[name].force_login(user)
        made.bearers[name] = Client(headers={"authorization": f"Bearer {create_api_token(user, name)}"})
    made.invitation = invite_person(by=admin, role="viewer")[1].split("/")[2]
    made.revoked = create_api_token(people.alice, "revoked")
    revoke_api_token(people.alice, made.revoked[:15])
    made.clients["revoked"] = made.bearers["revoked"] = Client(
        headers={"authorization": f"Bearer {made.revoked}"}
    )
    yield made
    cache.clear()


def refused(scene: AccessScene, who: str, method: str, path: str, body: dict[str, str]) -> bool:
    """Say whether the site refuses: with a status, by asking to log in, or in words after a POST."""
    before = AuditEntry.objects.count()
    client = scene.client(who, path)
    # The rows are put back after each probe, so the login must be, too.
    cookies = copy.copy(client.cookies)
    kind = {"content_type": "application/json"} if path.startswith("/api/") and method != "GET" else {}
    answer = getattr(client, method.lower())(path, body, **kind)
    client.cookies = cookies
    if answer.status_code == 302 and answer["Location"].startswith("/login/") and path != "/logout/":
        return True
    if answer.status_code in {401, 403}:
        return True
    if answer.status_code == 404:
        return any(
            key in path
            for key in (scene.deployment.pk, "/alice/", scene.node, scene.array, *scene.keys.values())
        )
    told = AuditEntry.objects.order_by("-pk")[: AuditEntry.objects.count() - before]
    return any(entry.reason.startswith("not_authorized") for entry in told)


# One test for all would come near its timeout on a slow machine.
SLICES = 4


def tried(expected: str) -> str:
    """Return who tries something: everybody in a soak, otherwise nobody above the lowest role that may.

    Whoever may more than that role may this, too, and an answer costs most where something is allowed.
    """
    if is_soak():
        return "".join(NAMES)
    lowest = next((letter for letter in "vdoA" if letter in expected), "A")
    return "ars" + "vdoA"[: "vdoA".index(lowest) + 1]


def wrong(found: dict[str, str], expected: dict[str, str]) -> dict[str, str]:
    """Return what differs from the lines of `access`, among those who tried it."""
    return {
        key: who
        for key, who in found.items()
        if who != "".join(letter for letter in expected[key] if letter in tried(expected[key]))
    }


def outcome(scene: AccessScene, method: str, path: str, body: dict[str, str], letters: str) -> str:
    found = ""
    for letter in letters:
        who = NAMES[letter]
        with roll_back_changes():
            if not refused(scene, who, method, path, body):
                found += letter
    return found


def behavior_outcome(scene: AccessScene, path: str, letters: str) -> str:
    found = ""
    for letter in letters:
        who = NAMES[letter]
        with roll_back_changes():
            answer = scene.bearers[who].post(
                f"/api/v1{path}", json.dumps({"NoSuchMember": 1}), content_type="application/json"
            )
        if answer.status_code == 400:
            found += letter
        elif who == "anonymous" or who == "revoked":
            assert answer.status_code == 401, (path, who)
        else:
            assert (answer.status_code, answer.json()["capability"]) == (403, path), (path, who)
    return found


@pytest.mark.quick
def test_access_matrix_covers_every_behavior() -> None:
    declared = {entry.path for entry in REGISTRY if not entry.path.startswith("/test/")}
    assert declared - set(BEHAVIORS) == set(), "say in BEHAVIORS who may"
    assert set(BEHAVIORS) - declared == set(), "gone"


@pytest.mark.quick
def test_access_matrix_covers_every_route() -> None:
    assert list_routes().keys() - ROUTES.keys() == set(), "say in ROUTES who may"
    assert ROUTES.keys() - list_routes().keys() == set(), "gone"


@pytest.mark.sqlite  # what roles say is in no database
@pytest.mark.django_db(databases="__all__")
@pytest.mark.parametrize("first", range(SLICES))
def test_every_behavior_is_allowed_or_refused_according_to_the_access_matrix(
    scene: AccessScene, first: int
) -> None:
    paths = sorted(BEHAVIORS)[first::SLICES]
    found = {path: behavior_outcome(scene, path, tried(BEHAVIORS[path])) for path in paths}
    assert wrong(found, BEHAVIORS) == {}


@pytest.mark.sqlite  # what roles say is in no database
@pytest.mark.django_db(databases="__all__")
@pytest.mark.parametrize("first", range(SLICES))
def test_every_route_is_allowed_or_refused_according_to_the_access_matrix(
    scene: AccessScene, first: int
) -> None:
    found = {
        key: outcome(
            scene,
            method,
            build_path(scene, key.removeprefix(f"{method}:")),
            BODIES.get(key, {}),
            tried(ROUTES[key]),
        )
        for key, (method, _) in sorted(list_routes().items())[first::SLICES]
    }
    assert wrong(found, ROUTES) == {}


@pytest.mark.sqlite  # what roles say is in no database
@pytest.mark.django_db(databases="__all__")
@pytest.mark.parametrize("who", ["anonymous", "operator", "viewer", "stranger", "revoked"])
def test_the_admin_is_for_administrators(scene: AccessScene, who: str) -> None:
    paths = [f"/{text}" for text in admin_paths()]
    assert len(paths) > 100
    # The others may do less than one of these two, so they try a sample.
    step = 1 if is_soak() or who in {"anonymous", "operator"} else 20
    for path in paths[::step]:
        answer = scene.clients[who].get(path)
        assert (answer.status_code, "/login/" in answer.get("Location", "")) == (302, True), path
    assert scene.clients["admin"].get("/admin/").status_code == 200


def admin_paths() -> list[str]:
    found = []

    def walk(patterns: Any, before: str) -> None:
        for pattern in patterns:
            text = before + str(pattern.pattern)
            if hasattr(pattern, "url_patterns"):
                walk(pattern.url_patterns, text)
            elif pattern.name not in {"login", "logout", "view_on_site"} and "^" not in text:
                found.append(re.sub(r"<[^>]*>", "1", text))

    walk(get_resolver().url_patterns, "")
    return [text for text in found if text.startswith("admin/")]


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_every_socket_is_allowed_or_refused_according_to_the_access_matrix(scene: AccessScene) -> None:
    declared = {str(pattern.pattern) or "(other)" for pattern in websocket_urlpatterns}
    assert declared == set(SOCKETS), "say in SOCKETS who may"
    paths = {
        "ws/live/": "/ws/live/",
        "ws/exec/<str:ticket>/": "/ws/exec/nothing/",
        "ws/port/<str:ticket>/": "/ws/port/nothing/",
        "ws/site/download/": "/ws/site/download/",
        "ws/site/port/": "/ws/site/port/",
        "ws/site/exec/<str:ticket>/": "/ws/site/exec/nothing/",
        "ws/logs/<path:allocation>/": f"/ws/logs/{scene.deployment.pk}_here.hello/",
        "(other)": "/ws/other/",
    }
    found = {
        key: "".join(letter for letter, who in NAMES.items() if async_to_sync(opens)(scene, who, paths[key]))
        for key in paths
    }
    assert found == SOCKETS


async def opens(scene: AccessScene, who: str, path: str) -> bool:
    headers = [(b"origin", b"http://localhost")]
    if who == "revoked":
        headers.append((b"authorization", f"Bearer {scene.revoked}".encode()))
    headers.append((b"cookie", format_cookies(scene.clients[who]).encode()))
    socket = Socket(application, path, headers)
    accepted = await socket.connect()
    await socket.disconnect()
    return accepted
