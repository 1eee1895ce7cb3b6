"""The access matrix of open connections: every kind of long connection against every way in which a right ends."""

import asyncio
import re
import threading
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from datetime import timedelta
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from channels.layers import get_channel_layer
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Token
from capabilities.services import grant_capabilities
from deployments.addresses.visits import ensure_web_address, issue_visit_ticket, redeem_visit_ticket
from deployments.browse import responses
from deployments.code import api as code_api
from deployments.costs.views import months
from deployments.exec.services import EXEC
from deployments.models import Allocation, Array, Deployment, ExecSession, WebAddress
from deployments.remote.services.grants import revoke_ensemble_access
from deployments.selectors import deployment_get
from deployments.volumes import messages as stored
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.accounts.models import ApiToken
from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.services import set_user_active
from dmsweb.accounts.token.services import create_api_token, revoke_api_token
from dmsweb.addresses import gate, http, middleware
from dmsweb.api import uploads
from dmsweb.sockets import access as watch
from dmsweb.sockets import terminal
from dmsweb.sockets.urls import websocket_urlpatterns
from node.actors.invocation import invoke
from node.models import Peer
from node.pages import live
from node.peers import exclusions
from node.volumes.services import record_volume_mount
from tests.support.guest_accounts import make_guest_account
from tests.support.require import ROOT
from tests.support.source_packages import SOURCE_PACKAGES
from tests.support.web.exec_socket import create_running_instance
from tests.support.web.guest_streams import ask_allocation, create_guest_allocation
from tests.support.web.share_matrix import TEAM, ShareScene
from tests.support.web.socket_client import PATIENCE_S, format_cookies
from tests.unit.dmsweb.open_connections import (
    HTTP_PORT,
    SOCKET_PORT,
    Behind,
    Connection,
    Headers,
    ResultsBehind,
    serving,
)

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True)]
# Each connection: its kind, and the route or module that serves it.
SERVED_BY = {
    "live page": "ws/live/",
    "log socket": "ws/logs/<path:allocation>/",
    "terminal": "ws/exec/<str:ticket>/",
    "volume socket": "ws/exec/<str:ticket>/",
    "forward": "ws/port/<str:ticket>/",
    "followed log": "deployments/logs/responses.py",
    "long log": "deployments/logs/responses.py",
    "file": "deployments/browse/responses.py",
    "volume file": "deployments/browse/responses.py",
    "results": "deployments/results/views.py",
    "array results": "deployments/arrays/pages/views.py",
    "code": "deployments/code/api.py",
    "costs": "deployments/costs/views/months.py",
    "upload": "dmsweb/api/uploads.py",
    "service stream": "dmsweb/addresses/middleware.py",
    "service socket": "dmsweb/addresses/middleware.py",
}
OF_SITES = {"ws/site/exec/<str:ticket>/", "ws/site/port/", "ws/site/download/"}
ALL = set(SERVED_BY)
BY_LOGIN = {"service stream", "service socket", "array results", "costs"}
# An array has a team, and no shares.
OF_THE_TEAM = {"array results"}
OF_THE_SHARE = ALL - {"live page", "upload", "costs"} - OF_THE_TEAM
TO_USE = OF_THE_SHARE - {"log socket", "followed log", "long log"}
Way = tuple[Any, ...]


class Site(ShareScene):
    """Charlie, whose team may use bob's deployment. They have a token, and a login for services in the browser."""

    def __init__(self, people: Any) -> None:
        super().__init__(people)
        self.relate("team-use")
        self.token = create_api_token(people.charlie, "connections")
        self.browser = self.clients["charlie"][0]
        self.deployment.refresh_from_db()
        same = {name: getattr(self.deployment, name) for name in ("owner", "team", "orchestrator")}
        self.array = Array.objects.create(
            id="a" * 32, total=1, ensemble=self.deployment.version.ensemble, **same
        )
        self.array.tasks.create(index=0, state="done", deployment=self.deployment)

    def ways(self, by_login: bool = False) -> dict[str, Way]:
        """Return the arguments of `Connection` for each kind."""
        charlie, key = self.people.identity("charlie"), self.allocation.pk
        login = {"cookie": format_cookies(self.browser)}
        own = login if by_login else {"authorization": f"Bearer {self.token}"}

        def ticket(path: str, **payload: Any) -> str:
            asked = payload if "Name" in payload else {"EnsembleID": self.deployment.pk} | payload
            return str(invoke(identity=charlie, path=f"/dms/node/{path}", payload=asked, source="rest").path)

        api, volume = f"/api/v1/allocations/{key}", f"/api/v1/volumes/{self.scene.keys['volumes']}"
        found = {
            "live page": ("websocket", "/ws/live/", own),
            "log socket": ("websocket", f"/ws/logs/{key}/", own),
            "terminal": ("websocket", ticket("allocation/exec"), own),
            "volume socket": ("websocket", ticket("volume/files", Name="marker", Files="read"), own),
            "forward": ("websocket", ticket("deployment/open", Port=HTTP_PORT), own),
            "followed log": ("http", f"{api}/logs/?follow=1", own),
            "long log": ("http", f"{api}/logs/", own),
            "file": ("http", f"{api}/files/content/?path=/a", own),
            "volume file": ("http", f"{volume}/files/content/?path=/a", own),
            "results": ("http", f"{api}/results/", own),
            "array results": ("http", f"/deployments/arrays/{self.array.pk}/results/", login),
            "code": ("http", f"/api/v1/code/archive/?run={self.deployment.pk}", own),
            "costs": ("http", "/costs/?as=csv", login),
            "upload": ("http", uploads.PATH, own | {"content-type": uploads.CONTENT_TYPE.decode()}, "POST"),
            "service stream": ("http", "/", self._visit(HTTP_PORT)),
            "service socket": ("websocket", "/", self._visit(SOCKET_PORT)),
        }
        return {name: way for name, way in found.items() if name != "upload" or not by_login}

    def _visit(self, port: int) -> Headers:
        address, user = ensure_web_address(self.allocation, port), self.people.charlie
        login = self.browser.session.session_key
        ticket = issue_visit_ticket(
            address=address, identity=user.identity, user=user.pk, login=login, now=timezone.now()
        )
        cookie = f"{gate.format_visit_cookie_name(False)}={redeem_visit_ticket(address.name, ticket)}"
        return {"host": f"{address.name}.localhost", "cookie": cookie}

    def publish(self, access: str) -> dict[str, Way]:
        """Publish both ports, and return the ways of a visitor without a login."""
        found = {}
        for kind, port in (("http", HTTP_PORT), ("websocket", SOCKET_PORT)):
            asked = {"EnsembleID": self.deployment.pk, "Port": port, "Access": access}
            path = "/dms/node/deployment/publish"
            said = invoke(
                identity=self.people.identity("bob"), path=path, payload=asked, source="rest"
            ).wire()
            cookie = f"{gate.format_visit_cookie_name(False)}={said['Path'].partition('=')[2]}"
            found[kind] = (kind, "/", {"host": f"{said['WebName']}.localhost", "cookie": cookie})
        return found


@pytest.fixture(autouse=True)
async def played(monkeypatch: pytest.MonkeyPatch, tmp_path: Any) -> AsyncIterator[None]:
    """Play what lies behind the site, and announce changes in this loop."""
    loop, layer = asyncio.get_running_loop(), get_channel_layer()

    def announce(groups: tuple[str, ...]) -> None:
        for group in groups:
            asyncio.run_coroutine_threadsafe(
                layer.group_send(group, {"type": "live.changed", "group": group}), loop
            )

    async def endless(file: Any) -> AsyncIterator[str]:
        with file:
            yield "month"
            await asyncio.Event().wait()

    def find_code(identity: Any, key: str) -> SimpleNamespace:
        job = deployment_get(identity, key, to=EXEC)
        return SimpleNamespace(job=job, version=job.version)

    monkeypatch.setattr(months, "stream_text_file", endless)
    monkeypatch.setattr(code_api, "get_code_version", find_code)
    monkeypatch.setattr(code_api, "pack_code", lambda code: iter([b"code"]))
    monkeypatch.setattr(live, "_get_publisher", lambda: SimpleNamespace(announce=announce))
    monkeypatch.setattr(middleware, "GATE", gate.VisitGate())
    monkeypatch.setattr(watch, "SHORT_S", 0.0)
    check_every(monkeypatch, 10 * PATIENCE_S)  # only an announcement ends a connection in time
    monkeypatch.setattr(WORKER_INTERFACES, "probe", None, raising=False)
    for name in ("logs", "terminals"):
        monkeypatch.setattr(WORKER_INTERFACES, name, Behind())
    monkeypatch.setattr(WORKER_INTERFACES, "results", ResultsBehind(tmp_path))
    async with serving() as ports:
        monkeypatch.setattr(WORKER_INTERFACES, "connections", ports)
        yield


def check_every(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    numbers = replace(NUMBERS, socket_recheck_s=seconds, exec_recheck_s=seconds)
    for module in (watch, terminal):
        monkeypatch.setattr(module, "NUMBERS", numbers)


@pytest.fixture
def often(played: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Check at short intervals, for ends that nobody announces."""
    check_every(monkeypatch, 0.1)


async def sessions_ended() -> None:
    """Wait until the threads of the connections have stored the end of every session that has begun."""
    async with asyncio.timeout(PATIENCE_S):
        while await ExecSession.objects.filter(opened_at__isnull=False, ended_at=None).aexists():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


async def ended_by(ways: dict[str, Way], end: Callable[[], Any], expected: set[str]) -> set[str]:
    """Open the connections and end a right. Return which connections have ended, once the expected ones have."""
    opened = {}
    try:
        for name, way in ways.items():
            opened[name] = Connection(*way)
            await asyncio.wait([asyncio.create_task(opened[name].begun.wait())], timeout=PATIENCE_S)
            assert opened[name].begun.is_set(), (name, opened[name].said)
        assert await ended_within(opened, set(opened), 0.3) == set()
        await sync_to_async(end)()
        await ended_within(opened, expected, PATIENCE_S)
        return await ended_within(opened, set(opened), 0.3)
    finally:
        await asyncio.gather(*(one.close() for one in opened.values()))
        await sessions_ended()


async def ended_within(opened: dict[str, Connection], names: set[str], seconds: float) -> set[str]:
    waiting = [asyncio.create_task(opened[name].ended.wait()) for name in names]
    for task in (await asyncio.wait(waiting, timeout=seconds))[1]:
        task.cancel()
    return {name for name, one in opened.items() if one.ended.is_set()}


ENDS: dict[str, tuple[Callable[[Site], Any], set[str]]] = {
    "account disabled": (lambda site: set_user_active(site.people.charlie, active=False), ALL),
    "token revoked": (lambda site: revoke_api_token(site.people.charlie, site.token[:15]), ALL - BY_LOGIN),
    "role lowered": (
        lambda site: assign_role(site.people.charlie, "viewer"),
        TO_USE - BY_LOGIN - {"forward"} | {"upload"} | OF_THE_TEAM,
    ),
    "share lowered": (lambda site: site.share(TEAM, "see"), TO_USE),
    "share ended": (lambda site: site.share(TEAM), OF_THE_SHARE),
    "team removed": (
        lambda site: site.ask("alice", "/dms/team/remove", Name=TEAM),
        OF_THE_SHARE | OF_THE_TEAM,
    ),
}


@pytest.mark.parametrize("how", ENDS)
async def test_losing_a_right_closes_the_connections_that_depend_on_it(people: Any, how: str) -> None:
    site = await sync_to_async(Site)(people)
    end, expected = ENDS[how]
    assert await ended_by(await sync_to_async(site.ways)(), lambda: end(site), expected) == expected


async def test_a_logout_ends_every_connection_of_the_login(people: Any) -> None:
    site = await sync_to_async(Site)(people)
    ways = await sync_to_async(site.ways)(by_login=True)
    assert await ended_by(ways, lambda: site.browser.post("/logout/"), set(ways)) == set(ways)


@pytest.mark.parametrize(
    ("who", "verb", "more"), [("bob", "share", {"With": "charlie"}), ("charlie", "share/leave", {})]
)
async def test_unsharing_closes_the_connections_of_the_recipient(
    people: Any, who: str, verb: str, more: dict[str, str]
) -> None:
    site = await sync_to_async(Site)(people)
    ways = {name: way for name, way in (await sync_to_async(site.ways)()).items() if "volume" not in name}
    await sync_to_async(lambda: (site.share("charlie", "use"), site.share(TEAM)))()
    expected = OF_THE_SHARE & ways.keys()
    assert (
        await ended_by(
            ways,
            lambda: site.ask(who, f"/dms/node/deployment/{verb}", ID=site.deployment.pk, **more),
            expected,
        )
        == expected
    )


async def test_a_token_that_expires_ends_its_connections(people: Any, often: None) -> None:
    site = await sync_to_async(Site)(people)
    ways = await sync_to_async(site.ways)()
    expected = ALL - BY_LOGIN
    assert await ended_by(ways, lambda: ApiToken.objects.update(expiry=timezone.now()), expected) == expected


@pytest.mark.parametrize("how", ["unpublished", "new link", "owner disabled", "link expired"])
async def test_unpublishing_closes_anonymous_connections(
    people: Any, how: str, request: pytest.FixtureRequest
) -> None:
    if how == "link expired":
        request.getfixturevalue("often")
    site = await sync_to_async(Site)(people)
    ways = await sync_to_async(site.publish)("link" if "link" in how else "everybody")
    end = {
        "unpublished": lambda: site.publish("login"),
        "new link": lambda: site.publish("link"),
        "owner disabled": lambda: set_user_active(people.bob, active=False),
        "link expired": lambda: WebAddress.objects.update(link_ends_at=timezone.now()),
    }[how]
    assert await ended_by(ways, end, set(ways)) == set(ways)
    # The rest of a broken answer must not reach the next visitor.
    assert not any(http.POOL._idle.values())


async def test_a_revoked_service_token_ends_its_connections(people: Any) -> None:
    site = await sync_to_async(Site)(people)

    def ask(verb: str, **payload: Any) -> dict[str, Any]:
        path, asked = f"/dms/node/deployment/open/token/{verb}", {"EnsembleID": site.deployment.pk} | payload
        return invoke(identity=people.identity("charlie"), path=path, payload=asked, source="rest").wire()

    ports = {"http": HTTP_PORT, "websocket": SOCKET_PORT}
    made = {kind: await sync_to_async(ask)("new", Port=port) for kind, port in ports.items()}
    ways = {kind: (kind, "/", {"x-dms-token": one["Token"]}) for kind, one in made.items()}
    for kind, one in made.items():
        assert await ended_by(ways, partial(ask, "revoke", Key=one["Key"]), {kind}) == {kind}
        del ways[kind]


def volume_ticket(people: Any, site: Identity) -> str:
    """Return the path of the socket for the files of a volume that another site has here."""
    grant_capabilities(people.node.identity, site.did, [stored.FILES], timedelta(days=1))
    record_volume_mount(people.node, owner=site, folder="f", name="data", now=timezone.now())
    asked = {"Peer": people.node.peer_id, "Name": "data", "Files": "read", "Command": ["/a"]}
    caller = Identity.objects.get(pk=site.pk)
    return str(invoke(identity=caller, path=stored.FILES, payload=asked, source="peer").path)


@pytest.mark.parametrize("how", ["grant ended", "blocked"])
async def test_connections_of_another_site_close_when_it_loses_its_right(
    people: Any, often: None, how: str
) -> None:
    site, row = await sync_to_async(create_guest_allocation)(people)
    shell = await sync_to_async(ask_allocation)(site, row, "exec", Command=["sh"])
    port = await sync_to_async(ask_allocation)(site, row, "open", Port=HTTP_PORT)
    files = await sync_to_async(volume_ticket)(people, site)
    ways = {
        "volume": ("websocket", files, {}),
        "terminal": ("websocket", shell["Path"], {}),
        "port": ("websocket", port["Path"], {"authorization": f"Ticket {port['Ticket']}"}),
    }

    def end() -> None:
        if how == "blocked":
            Peer.objects.create(did=site.did, blocked_at=timezone.now())
            exclusions.clear_blocked_cache()
        else:
            revoke_ensemble_access(site.did, row.deployment_id)
            invoke(
                identity=people.identity("alice"),
                path="/dms/cap/revoke",
                payload={"ID": Token.objects.latest("pk").pk},
                source="rest",
            )

    assert await ended_by(ways, end, set(ways)) == set(ways)


def open_guest_account_routes(people: Any) -> dict[str, Way]:
    """Return the connections of the guest account lena to a running service of its own."""
    lena, row = make_guest_account("lena"), create_running_instance(people)
    Deployment.objects.filter(pk=row.deployment_id).update(owner=lena)
    Allocation.objects.filter(pk=row.pk).update(owner=lena)
    headers = {"authorization": f"Bearer {create_api_token(lena.user, 'laptop')}"}

    def ticket(path: str, **payload: Any) -> str:
        request = {"EnsembleID": row.deployment_id} | payload
        return str(invoke(identity=lena, path=f"/dms/node/{path}", payload=request, source="rest").path)

    return {
        "terminal": ("websocket", ticket("allocation/exec"), headers),
        "forward": ("websocket", ticket("deployment/open", Port=HTTP_PORT), headers),
        "log socket": ("websocket", f"/ws/logs/{row.pk}/", headers),
        "live page": ("websocket", "/ws/live/", headers),
    }


@pytest.mark.parametrize(
    ("action", "expected"),
    [
        # The others tell the guest why its work stops. The log ends with the work, which no worker stops here.
        ("end", {"terminal", "forward"}),
        ("block", {"terminal", "forward", "log socket", "live page"}),
    ],
)
async def test_connections_of_a_guest_account_close_when_it_loses_its_right(
    people: Any, action: str, expected: set[str]
) -> None:
    ways = await sync_to_async(open_guest_account_routes)(people)

    def end() -> None:
        path = f"/dms/node/peers/{action}"
        invoke(identity=people.identity("alice"), path=path, payload={"DID": "lena"}, source="rest")

    assert await ended_by(ways, end, expected) == expected


@pytest.mark.parametrize("name", ["file", "volume file"])
async def test_a_download_ends_its_session_if_the_client_leaves_before_the_response(
    people: Any, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    way = (await sync_to_async(lambda: Site(people).ways())())[name]
    made, reached, left, answer = [], threading.Event(), threading.Event(), responses.build_stream_response

    def late(*arguments: Any) -> Any:
        made.append(answer(*arguments))  # this reference keeps the garbage collector from ending the session
        reached.set()
        left.wait(PATIENCE_S)
        return made[0]

    monkeypatch.setattr(responses, "build_stream_response", late)
    connection = Connection(*way)
    assert await asyncio.to_thread(reached.wait, PATIENCE_S)
    asyncio.get_running_loop().call_later(0.2, left.set)
    await connection.close()
    await sessions_ended()


async def test_every_socket_and_streaming_response_is_in_the_connection_matrix() -> None:
    sockets = {str(one.pattern) for one in websocket_urlpatterns} - {""}
    files = [path for room in SOURCE_PACKAGES for path in (ROOT / room).rglob("*.py")]
    sources = {str(path.relative_to(ROOT)): path.read_text(encoding="utf-8") for path in files}

    def having(pattern: str) -> set[str]:
        return {name for name, text in sources.items() if re.search(pattern, text)}

    assert having(r"\b(StreamingHttpResponse|FileResponse)[()]") == {"deployments/sharing/checks.py"}
    streams = having(r"(?<!class )\bCheckedStream\(|async def __call__\(self, scope") - having(
        r"\(AccessWatchMixin, "
    )
    # These serve nobody for long: they limit the time of a body, or only pass a request on.
    short = {"dmsweb/origins.py", "dmsweb/request_threads.py", "dmsweb/accounts/password/gate.py"}
    short |= {f"dmsweb/api/{name}.py" for name in ("actor", "limits", "streams")}
    short |= {"dmsweb/setup/web.py", "dmsweb/site/middleware.py", "dmsweb/login_binding.py"}
    short |= {"dmsweb/sockets/tunnels.py", "dmsweb/accounts/computer/gate.py"}
    assert sockets | streams - short == {*SERVED_BY.values(), *OF_SITES}
