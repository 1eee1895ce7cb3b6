"""Two web processes on one home and one Redis. Each has its own port, so that a test chooses who answers."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import httpx
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect
from websockets.typing import Origin

from capabilities.config.numbers import NUMBERS
from dmsweb.sockets.access import ACCESS_ENDED
from tests.support.engine import connect_to_engine
from tests.support.live.operations import deploy, make_ensemble, onboard_when_free, shut_down, wait_for_status
from tests.support.live.timers import QUICK_TIMERS
from tests.support.services import find_free_port, wait_for
from tests.support.site import ROOT, Site, running_site

LEASE_S = 3
SMALL = {"DMS_LOG_FOLLOWERS_MAX": "2", "DMS_SUPPLY_LEASE_S": str(LEASE_S)}
SCRIPT = "trap exit TERM; echo hello | tee /tmp/index.html; sleep 600 & wait"
PASSWORD = "correct horse battery"
WAIT_S = 30


@dataclass(frozen=True)
class Web:
    """One web process."""

    site: Site
    url: str
    pid: int

    def http(self, token: str = "") -> httpx.Client:
        """Return a client without cookies, and with an API token if one is given."""
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        return httpx.Client(base_url=self.url, headers=headers, timeout=60, trust_env=False)

    def ask(self, behavior: str, **payload: Any) -> Any:
        """Invoke a behavior as the administrator."""
        with self.http(self.site.token) as http:
            return http.post(f"/api/v1{behavior}", json=payload).raise_for_status().json()

    def socket(self, path: str, token: str = "") -> ClientConnection:
        """Open a WebSocket."""
        headers = {"Authorization": f"Bearer {token or self.site.token}"}
        address = self.url.replace("http", "ws", 1) + path
        return connect(address, origin=Origin(self.url), additional_headers=headers, proxy=None)

    @contextmanager
    def following(self, key: str) -> Iterator[httpx.Response]:
        """Follow the log of a deployment."""
        path = f"/api/v1/allocations/{key}_here.one/logs/?follow=true"
        with self.http(self.site.token) as http, http.stream("GET", path) as answer:
            yield answer

    def follows(self, key: str) -> bool:
        """Say whether there is a place for one more follower."""
        with self.following(key) as answer:
            return answer.status_code == 200

    def logs_in(self, name: str, password: str) -> bool:
        """Say whether the password form lets somebody in."""
        with self.http() as browser:
            return post(browser, "/login/", login=name, password=password).status_code == 302

    def ready(self) -> bool:
        """Say whether it answers."""
        with suppress(httpx.TransportError), self.http() as http:
            return http.get("/readyz").status_code == 200
        return False


def post(browser: httpx.Client, address: str, **fields: str) -> httpx.Response:
    """Open a page, and send its form."""
    browser.get(address)
    (token,) = [value for name, value in browser.cookies.items() if "csrf" in name]
    return browser.post(address, data={"csrfmiddlewaretoken": token, **fields})


@contextmanager
def further_web(site: Site) -> Iterator[Web]:
    """Run plain uvicorn on the site's home."""
    port = find_free_port()
    environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home)}
    environment["DMS_PORT"] = str(site.document["port"])  # it is in the names of the cookies
    command = [
        sys.executable,
        "-m",
        "uvicorn",
        "dmsweb.asgi:application",
        "--port",
        str(port),
        "--no-access-log",
    ]
    with subprocess.Popen(command, env=environment, cwd=ROOT) as process:
        try:
            web = Web(site, f"http://127.0.0.1:{port}", process.pid)
            wait_for(web.ready, timeout_s=120, what="the further web process")
            yield web
        finally:
            process.kill()


def with_password(site: Site, name: str) -> None:
    """Add a person who has the usual password."""
    site.cli("people", "add", name, "--password", stdin=PASSWORD)


def process_of(site: Site, name: str) -> int:
    """Return the pid of one of the supervisor's processes."""
    return next(int(one["pid"]) for one in site.processes if one["name"] == name)


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    connect_to_engine().close()
    with running_site(QUICK_TIMERS | SMALL) as running:
        onboard_when_free(running)
        yield running


@pytest.fixture(scope="module")
def first(site: Site) -> Web:
    return Web(site, f"http://127.0.0.1:{site.document['port']}", process_of(site, "web"))


@pytest.fixture(scope="module")
def second(site: Site) -> Iterator[Web]:
    with further_web(site) as web:
        yield web


@pytest.fixture(scope="module")
def key(site: Site) -> Iterator[str]:
    """A running service of the administrator."""
    made = deploy(site, make_ensemble(SCRIPT), Name="service")
    try:
        wait_for_status(site, made, "Running")
        yield made
    finally:
        shut_down(site, made)


@contextmanager
def only_place(web: Web, key: str) -> Iterator[None]:
    """Hold the administrator's one place among the followers, as soon as an earlier test has given it back."""
    with ExitStack() as stack:
        wait_for(lambda: stack.enter_context(web.following(key)).status_code == 200, what="the place")
        yield


def test_limit_applies_across_both_web_processes(first: Web, second: Web, key: str) -> None:
    with only_place(first, key), second.following(key) as refused:
        assert refused.status_code == 429
        assert json.loads(refused.read())["setting"] == "DMS_LOG_FOLLOWERS_MAX"
    wait_for(lambda: second.follows(key), what="the place given back")


def test_failed_logins_are_counted_across_processes(first: Web, second: Web) -> None:
    with_password(first.site, "dora")
    assert second.logs_in("dora", PASSWORD)
    for web in (first, second, first, second, first):
        assert not web.logs_in("dora", "wrong")
    assert not second.logs_in("dora", PASSWORD)


def test_terminal_ticket_works_once_across_processes(first: Web, second: Web, key: str) -> None:
    path = first.ask("/dms/node/allocation/exec", EnsembleID=key, Command=["cat", "/tmp/index.html"])["Path"]
    with second.socket(path) as terminal:
        assert b"hello" in b"".join(message for message in terminal if isinstance(message, bytes))
    with first.socket(path) as terminal:
        assert "ticket_spent" in str(terminal.recv(WAIT_S))


def test_revocation_on_one_process_ends_a_connection_on_the_other(first: Web, second: Web) -> None:
    first.ask("/dms/user/add", Name="sam", Role="viewer")
    token = first.ask("/dms/token/new", User="sam", Name="test")
    with second.socket("/ws/live/", token["Token"]) as page:
        page.send('{"subscribe": []}')
        page.recv(WAIT_S)
        first.ask("/dms/token/revoke", Key=token["Key"], User="sam")
        # Looking again from time to time would take twice as long.
        with pytest.raises(ConnectionClosed) as closed:
            page.recv(NUMBERS.socket_recheck_s / 2)
    assert closed.value.rcvd is not None
    assert closed.value.rcvd.code == ACCESS_ENDED


def test_slot_of_a_killed_process_is_released(first: Web, second: Web, key: str) -> None:
    with only_place(second, key):
        assert not first.follows(key)
        os.kill(second.pid, signal.SIGKILL)
        wait_for(lambda: first.follows(key), what="the end of the lease")
