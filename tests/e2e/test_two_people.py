"""Two people on one site: they share through a team, and nobody takes all of a supply."""

import hashlib
import json
import os
import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import httpx
import pytest
from docker import DockerClient
from websockets.sync.client import connect
from websockets.typing import Origin

from tests.support.engine import connect_to_engine
from tests.support.live.operations import (
    IMAGE,
    deploy,
    make_ensemble,
    onboard_when_free,
    shut_down,
    wait_for_status,
)
from tests.support.live.timers import QUICK_TIMERS
from tests.support.services import wait_for
from tests.support.site import Site, running_site

SMALL = {"DMS_OPEN_CONNECTIONS_MAX": "8", "DMS_LOG_FOLLOWERS_MAX": "2", "DMS_UPLOADS_AT_ONCE": "2"}
# The port takes connections and never answers.
SERVES = "trap exit TERM; echo {0} | tee /tmp/who; nc -ll -p 7000 -e sleep 600 & wait"


@dataclass
class Two:
    """The administrator's `reports`, and that of bob."""

    site: Site
    bob: str
    own: str
    other: str

    def http(self, token: str) -> httpx.Client:
        """Return a client of the REST API."""
        headers = {"Authorization": f"Bearer {token}"}
        return httpx.Client(base_url=f"{self.site.url}/api/v1", headers=headers, timeout=60, trust_env=False)

    def ask(self, token: str, behavior: str, **payload: Any) -> Any:
        """Invoke a behavior of deployments."""
        with self.http(token) as http:
            return http.post(f"/dms/node/deployment/{behavior}", json=payload).raise_for_status().json()


@pytest.fixture(scope="module")
def two() -> Iterator[Two]:
    connect_to_engine().close()
    with running_site(QUICK_TIMERS | SMALL | {"DMS_FOREIGN_CHECK_S": "2"}) as site:
        onboard_when_free(site)
        site.cli("people", "add", "bob", "--role", "deployer")
        own = deploy(site, make_ensemble(SERVES.format("admin")), Name="reports")
        made = Two(site, site.json("people", "token", "bob")["token"], own, "")
        text = json.dumps(make_ensemble(SERVES.format("bob")))
        made.other = made.ask(made.bob, "new", Ensemble=text, Name="reports")["EnsembleID"]
        try:
            for key in (own, made.other):
                wait_for_status(site, key, "Running")
            yield made
        finally:
            shut_down(site, own, made.other)


def test_one_user_cannot_take_all_log_follower_slots(two: Two) -> None:
    path = f"/allocations/{two.other}_here.one/logs/?follow=true"
    with two.http(two.bob) as bob, two.http(two.site.token) as admin:

        def status(http: httpx.Client) -> int:
            with http.stream("GET", path) as answer:
                return answer.status_code

        with bob.stream("GET", path) as first:
            assert first.status_code == 200
            assert bob.get(path).json()["setting"] == "DMS_LOG_FOLLOWERS_MAX"
            wait_for(lambda: status(admin) == 200, what="a place for the other person")
        wait_for(lambda: status(bob) == 200, what="the place given back")


def test_one_user_cannot_take_all_upload_slots(two: Two) -> None:
    path, kind = "/dms/node/deployment/files/add", {"Content-Type": "application/octet-stream"}
    head = (
        f"POST /api/v1{path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {two.bob}\r\n"
        "Content-Type: application/octet-stream\r\nContent-Length: 100\r\n\r\n"
    )
    with two.http(two.bob) as bob, two.http(two.site.token) as admin, ExitStack() as stack:

        def refused() -> bool:
            stack.enter_context(
                socket.create_connection(("127.0.0.1", urlsplit(two.site.url).port or 0))
            ).sendall(head.encode())
            return "DMS_UPLOADS_AT_ONCE" in bob.post(path, content=b"", headers=kind).text

        wait_for(refused, what="a refusal beside an upload that stalls")
        assert admin.post(path, content=b"", headers=kind).status_code == 200


def test_visitors_and_one_user_cannot_take_all_connections(two: Two) -> None:
    site, port = two.site, urlsplit(two.site.url).port or 0
    name = two.ask(two.bob, "publish", EnsembleID="reports", Port=7000, Access="everybody")["WebName"]
    with ExitStack() as stack:

        def opened(token: str) -> Any:
            path = two.ask(token, "open", EnsembleID=two.other, Port=7000)["Path"]
            headers = {"Authorization": f"Bearer {token}"}
            link = connect(
                f"ws://127.0.0.1:{port}{path}",
                additional_headers=headers,
                origin=Origin(site.url),
                proxy=None,
            )
            return json.loads(stack.enter_context(link).recv(timeout=30))

        # Of 8, an address among the visitors gets one. The one of these two that comes second is answered.
        visits = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(2)]
        for visit in visits:
            visit.sendall(f"GET / HTTP/1.1\r\nHost: {name}.localhost:{port}\r\n\r\n".encode())
        (answered,) = select.select(visits, [], [], 30)[0]
        assert answered.recv(4096).startswith(b"HTTP/1.1 429")
        assert all("opened" in opened(two.bob) for _ in range(4))
        assert opened(two.bob)["error"]["setting"] == "DMS_OPEN_CONNECTIONS_MAX"
        assert "opened" in opened(site.token)


def test_recipient_leaves_a_share(two: Two) -> None:
    site = two.site
    site.cli("share", "reports", "bob")
    left = site.cli("--url", site.url, "--token", two.bob, "share", "admin/reports", "--leave")
    assert "admin/reports is no longer shared with you" in left.stdout
    assert two.ask(site.token, "share", ID="reports")["Shared"] == []


def test_member_has_the_secrets_and_deployments_of_a_team_until_leaving_it(two: Two) -> None:
    site, team, value = two.site, "lab/vision", "key-of-the-team"
    site.ask("/dms/organisation/new", Name="lab")
    site.ask("/dms/team/new", Name=team)
    site.ask("/dms/organisation/member", Organisation="lab", User="bob")
    for name in ("admin", "bob"):
        site.ask("/dms/team/member", Team=team, User=name, Role="deployer")
    site.cli("secrets", "set", "API_KEY", "--team", team, stdin=value)
    site.cli("share", "reports", team)
    task = make_ensemble("echo -n $KEY | sha256sum", kind="task")
    task["allocations"]["one"]["execution"]["environment"] = ["KEY=${secret:API_KEY}"]

    key = two.ask(two.bob, "new", Ensemble=json.dumps(task))["EnsembleID"]
    wait_for_status(site, key, "Completed")
    assert hashlib.sha256(value.encode()).hexdigest() in site.cli("logs", key).stdout
    assert two.ask(two.bob, "status", ID=two.own)["Status"] == "Running"

    site.cli("people", "team", "member", team, "bob", "--out")
    with two.http(two.bob) as bob:
        refusal = bob.post("/dms/node/deployment/new", json={"Ensemble": json.dumps(task)}).json()
        assert refusal["type"] == "urn:dms:problem:secrets_missing"
        assert bob.post("/dms/node/deployment/status", json={"ID": two.own}).status_code == 404


def test_container_of_neither_person_is_listed_as_read_only(two: Two, docker_client: DockerClient) -> None:
    name = f"stranger-of-e2e-{os.getpid()}"

    def find_rows() -> list[dict[str, Any]]:
        rows = two.site.ask("/dms/node/container/list")["Containers"]
        return [row for row in rows if row["Name"] == name and row["Running"]]

    container = docker_client.containers.run(IMAGE, ["sleep", "1000"], detach=True, name=name)
    try:
        (row,) = wait_for(find_rows, timeout_s=30, what="the external container")
    finally:
        container.remove(force=True)
    assert (row["ReadOnly"], row["Image"]) == (True, IMAGE)
