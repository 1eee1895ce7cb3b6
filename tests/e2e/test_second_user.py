"""A second person sees nothing of the first person's work, runs their own, and can be shut out at once."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.envelopes import make_rest_client
from tests.support.require import ROOT
from tests.support.services import wait_for
from tests.support.site import Site

HELLO = str(ROOT / "examples" / "hello.yaml")
SERVICE = (
    "allocations:\n  sleeper:\n    type: service\n    executor: docker\n"
    "    resources: {cpu: {cores: 0.25}, ram: {size: 64MiB}, disk: {size: 64MiB}}\n"
    "    execution: {type: docker, image: 'dms.local/base:1',\n"
    "      cmd: [sh, -c, 'trap exit TERM; echo secret; sleep 600 & wait']}\n"
    "nodes:\n  here:\n    allocations: [sleeper]\n"
    "    ports: [{public: 0, private: 8080, allocation: sleeper}]\n"
)
WAIT_S = 30.0


@dataclass
class Bob:
    """The second person, who works from another machine and has only the address and a token."""

    site: Site
    token: str

    @property
    def where(self) -> tuple[str, ...]:
        return ("--url", self.site.url, "--token", self.token)

    def json(self, *args: str, check: bool = True) -> Any:
        return self.site.json(*args, *self.where, check=check)

    def get(self, path: str) -> httpx.Response:
        with make_rest_client(self.site, self.token) as http:
            return http.get(path)


@pytest.fixture(scope="module")
def bob(site: Site) -> Bob:
    site.cli("people", "add", "bob")
    return Bob(site, str(site.json("people", "token", "bob")["token"]))


@pytest.fixture(scope="module")
def sleeper(site: Site, bob: Bob, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Give the id of a service that the administrator runs."""
    spec: Path = tmp_path_factory.mktemp("sleeper") / "service.yaml"
    spec.write_text(SERVICE)
    answer = site.json("deploy", "-f", str(spec), "--wait")
    assert answer["status"] == "Running", answer
    yield answer["id"]
    site.cli("stop", answer["id"], "--wait")


def status_of(site: Site, token: str) -> int:
    with make_rest_client(site, token) as http:
        return http.get("/me/").status_code


def test_a_person_sees_nothing_of_another_persons_work(site: Site, bob: Bob, sleeper: str) -> None:
    admin = make_rest_client(site, site.token)
    lists = ("deployments", "allocations", "events", "bids", "reservations", "ports")
    with admin, make_rest_client(site, bob.token) as as_bob:
        for name in lists:
            assert admin.get(f"/{name}/").json()["total"] > 0, name
            page = as_bob.get(f"/{name}/")
            assert (page.status_code, page.json()["total"], page.json()["items"]) == (200, 0, []), name
        allocation = admin.get("/allocations/").json()["items"][0]["id"]
        one = {
            name: admin.get(f"/{name}/").json()["items"][0]["id"] for name in ("events", "bids", "audit")
        } | {"reservations": allocation, "allocations": allocation, "deployments": sleeper}
        for name, key in one.items():
            assert admin.get(f"/{name}/{key}/").status_code == 200, name
            assert as_bob.get(f"/{name}/{key}/").status_code == 404, name
        assert as_bob.get(f"/deployments/{sleeper}/events/").status_code == 404
        # The service may not have written the line yet.
        wait_for(lambda: "secret" in admin.get(f"/allocations/{allocation}/logs").text, what="the log")
        for query in ("", "?follow=true", "?tail=1"):
            assert as_bob.get(f"/allocations/{allocation}/logs{query}").status_code == 404
        assert as_bob.get("/deployments/service/").status_code == 404
        for name in ("audit", "grants"):
            text = as_bob.get(f"/{name}/").text
            assert sleeper not in text
            assert all(item["owner"] == "bob" for item in as_bob.get("/grants/").json()["items"])
        for name in ("nodes", "tokens"):
            assert sleeper not in as_bob.get(f"/{name}/").text
        assert as_bob.get("/tokens/").json()["total"] == 1
        node = as_bob.get("/nodes/").json()["items"][0]["id"]
        for part in ("events", "samples", "ledger"):
            assert sleeper not in as_bob.get(f"/nodes/{node}/{part}/").text


def test_behaviors_reveal_no_more_than_lists_do(bob: Bob, sleeper: str) -> None:
    with make_rest_client(bob.site, bob.token) as as_bob:
        for name, member in (
            ("status", "ID"),
            ("manifest", "ID"),
            ("info", "ID"),
            ("shutdown", "ID"),
            ("logs", "EnsembleID"),
        ):
            answers = [
                as_bob.post(f"/dms/node/deployment/{name}", json={member: key})
                for key in (sleeper, sleeper[:12], "sleeper", "f" * 64)
            ]
            assert {answer.status_code for answer in answers} == {404}, name
            assert {answer.json()["type"] for answer in answers} == {"urn:dms:problem:not_found"}
        listed = as_bob.post("/dms/node/deployment/list", json={}).json()
        assert (listed["Deployments"], listed["Total"]) == ({}, 0)
        assert as_bob.post("/dms/node/allocations/list", json={}).json()["allocations"] == []
        for kind in ("allocated", "free", "onboarded"):
            assert sleeper not in as_bob.post(f"/dms/node/resources/{kind}", json={}).text
    assert bob.json("get", "deployments")["total"] == 0
    for words in (("show", sleeper), ("logs", sleeper), ("stop", sleeper)):
        done = bob.site.cli(*words, *bob.where, check=False)
        assert done.returncode == 1
        assert "secret" not in done.stdout


def test_second_users_work_runs_and_an_administrator_sees_it(site: Site, bob: Bob, sleeper: str) -> None:
    answer = bob.json("deploy", "-f", HELLO, "--wait")
    assert answer["status"] == "Completed", answer
    shown = bob.json("show", answer["id"])
    assert [item["status"] for item in shown["allocations"]] == ["completed"]
    assert "hello" in bob.site.cli("logs", answer["id"], *bob.where).stdout
    assert [item["id"] for item in bob.json("get", "deployments")["items"]] == [answer["id"]]
    everything = {item["id"]: item["owner"] for item in site.json("get", "deployments")["items"]}
    assert set(everything) == {sleeper, answer["id"]}
    assert everything[answer["id"]] == bob.get("/me/").json()["did"]
    assert everything[sleeper] != everything[answer["id"]]


def test_a_refusal_names_the_missing_capability(bob: Bob) -> None:
    asked = {"NumCpu": 1}
    with make_rest_client(bob.site, bob.token) as as_bob:
        for path in ("/dms/node/onboarding/onboard", "/dms/node/onboarding/offboard"):
            refused = as_bob.post(path, json=asked)
            assert refused.status_code == 403
            assert refused.headers["content-type"] == "application/problem+json"
            assert refused.json()["capability"] == path
            assert path in refused.json()["hint"]
        allowed = {entry["path"]: entry["allowed"] for entry in as_bob.get("/behaviors/").json()["behaviors"]}
        assert not allowed["/dms/node/onboarding/onboard"]
        assert allowed["/dms/node/deployment/new"]
        assert as_bob.get("/me/").json()["root"] is False
    done = bob.site.cli("offboard", *bob.where, check=False)
    assert done.returncode == 1
    assert "/dms/node/onboarding/offboard" in done.stderr


def test_revoked_token_is_refused_immediately(site: Site, bob: Bob) -> None:
    token = str(site.json("people", "token", "bob", "--label", "lost")["token"])
    assert status_of(site, token) == 200
    with make_rest_client(site, bob.token) as as_bob:
        keys = {item["name"]: item["token_key"] for item in as_bob.get("/tokens/").json()["items"]}
        with make_rest_client(site, site.token) as admin:
            assert admin.delete(f"/tokens/{keys['lost']}/").status_code == 404
        assert as_bob.delete(f"/tokens/{keys['lost']}/").status_code == 204
    assert status_of(site, token) == 401
    for bad in (token[:-1], "x", "é"):
        with make_rest_client(site, "") as http:
            answer = http.get("/me/", headers=[(b"Authorization", f"Bearer {bad}".encode())])
        assert answer.status_code == 401
        assert answer.json()["hint"]


def test_an_expired_token_is_refused(site: Site, bob: Bob) -> None:
    before = site.environment
    site.environment = {**before, "DMS_API_TOKEN_LIFETIME_S": "0.5"}
    try:
        token = str(site.json("people", "token", "bob")["token"])
    finally:
        site.environment = before
    limit = time.monotonic() + WAIT_S
    while status_of(site, token) != 401:
        assert time.monotonic() < limit
        time.sleep(0.1)


def test_a_disabled_account_is_shut_out_until_it_is_enabled(site: Site, bob: Bob) -> None:
    site.cli("people", "disable", "bob")
    assert status_of(site, bob.token) == 401
    done = site.cli("get", "deployments", *bob.where, check=False)
    assert done.returncode == 1
    link = site.json("people", "login-link", "bob")["login_url"]
    with httpx.Client(trust_env=False, timeout=60) as http:
        assert http.post(link).status_code in (403, 405)
    listed = {item["name"]: item["active"] for item in site.json("people", "list")["items"]}
    assert (listed["admin"], listed["bob"]) == (True, False)
    site.cli("people", "enable", "bob")
    assert status_of(site, bob.token) == 200
    last = site.cli("people", "disable", "admin", check=False)
    assert last.returncode == 1
    assert "only administrator" in last.stderr
