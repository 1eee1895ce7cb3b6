"""`people`, `activity`, `key` and `login` as black boxes on a site: what each prints, is worth, refuses."""

import json
import os
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.site import Site, running_site

HELLO = "/public/hello"
LIST = "/dms/node/deployment/list"
PRUNE = "/dms/node/deployment/prune"
ONBOARDED = "/dms/node/onboarding/status"
WITHOUT_SCRYPT = "import hashlib; del hashlib.scrypt; from dmsweb.cli.main import main; main()"


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    """A site of the module's own: its log is altered, and its accounts are counted."""
    # Commands wait for it however busy it is, and so never unlock the keystore themselves.
    with running_site({"DMS_HELD_KEY_TIMEOUT_S": "60"}) as running:
        yield running


def dms(site: Site, *words: str, code: int = 0, stdin: str | None = None) -> Any:
    """Run a verb with --json and return the one document that it prints."""
    done = site.cli(*words, "--json", check=False, stdin=stdin)
    assert done.returncode == code, (words, done.stdout, done.stderr)
    assert "Traceback" not in done.stderr
    return json.loads(done.stdout)


def refused(site: Site, *words: str, code: int = 1, stdin: str | None = None) -> str:
    """Run what is to be refused; return the code of the problem, which says more than that."""
    problem = dms(site, *words, code=code, stdin=stdin)
    assert problem["detail"]
    return str(problem["type"]).removeprefix("urn:dms:problem:")


@pytest.fixture(scope="module")
def eve(site: Site) -> dict[str, Any]:
    """An account that may look at things."""
    made: dict[str, Any] = dms(site, "people", "add", "eve", "--role", "viewer")
    return made


@pytest.fixture(scope="module")
def as_eve(site: Site, eve: dict[str, Any]) -> tuple[str, ...]:
    """Return the options with which the command line acts as Eve, from any machine."""
    return ("--url", site.url, "--token", dms(site, "people", "token", "eve")["token"])


def logged_in(link: str) -> tuple[int, str]:
    """Use a login link as a browser does; return the status, and what the page says."""
    with httpx.Client(trust_env=False, follow_redirects=True, timeout=60) as http:
        http.get(link).raise_for_status()
        (token,) = (cookie.value for cookie in http.cookies.jar if "csrf" in cookie.name)
        answer = http.post(link, data={"csrfmiddlewaretoken": token}, headers={"Referer": link})
        return answer.status_code, answer.text


def test_new_account_gets_a_single_use_login_link(site: Site, eve: dict[str, Any]) -> None:
    assert (eve["role"], eve["admin"]) == ("viewer", False)
    status, page = logged_in(eve["login_url"])
    assert (status, "eve" in page) == (200, True)
    assert logged_in(eve["login_url"])[0] != 200
    again = dms(site, "people", "login-link", "eve")
    assert again["name"] == "eve"
    assert logged_in(again["login_url"])[0] == 200
    assert refused(site, "people", "login-link", "nobody") == "not_found"
    assert refused(site, "people", "add", "fay", "--password", stdin="short\n") == "invalid_request"
    accounts = {item["name"]: item for item in dms(site, "people", "list")["items"]}
    assert set(accounts) == {"admin", "eve"}
    facts = {"name": "eve", "did": eve["did"], "role": "viewer", "admin": False, "active": True}
    lately = accounts["eve"].pop("lastlogin")
    assert accounts["eve"] == facts | {"role_lapse": "", "machine_user": "", "teams": [], "limits": []}
    assert lately


def test_role_change_takes_effect_immediately(
    site: Site, eve: dict[str, Any], as_eve: tuple[str, ...]
) -> None:
    assert dms(site, "actor", "cmd", PRUNE, "{}", *as_eve, code=1)["capability"] == PRUNE
    given = dms(site, "people", "role", "eve", "deployer")
    assert given == {
        "name": "eve",
        "role": "deployer",
        "admin": False,
        "did": eve["did"],
        "role_lapse": "",
        "ways": [],
    }
    assert dms(site, "people", "role", "eve") == given
    # Now it is looked at what is asked, which is too little.
    assert refused(site, "actor", "cmd", PRUNE, "{}", *as_eve) == "invalid_request"
    assert refused(site, "people", "role", "admin", "viewer") == "last_administrator"


def test_api_token_allows_only_its_listed_capabilities(site: Site, eve: dict[str, Any]) -> None:
    made = dms(site, "people", "token", "eve", "--can", LIST, "--days", "2", "--label", "reader")
    assert (made["capabilities"], made["deployment"]) == ([LIST], "")
    where = ("--url", site.url, "--token", made["token"])
    assert dms(site, "actor", "cmd", LIST, *where)["Total"] == 0
    assert refused(site, "actor", "cmd", ONBOARDED, *where) == "not_authorized"
    assert refused(site, "people", "token", "eve", "--can", "/dms/user/add") == "not_authorized"
    assert refused(site, "people", "token", "eve", "--days", "0", code=2) == "usage"


def test_audit_log_is_listed_filtered_and_exported(
    site: Site, eve: dict[str, Any], as_eve: tuple[str, ...]
) -> None:
    assert refused(site, "actor", "cmd", "/dms/user/list", *as_eve) == "not_authorized"
    mine = ("activity", "list", "--who", eve["did"], "--path", "/dms/user")
    (entry,) = dms(site, *mine, "--outcome", "refused")["items"]
    assert (entry["actor"], entry["path"], entry["source"]) == (eve["did"], "/dms/user/list", "cli")
    (again,) = dms(site, *mine, "--since", entry["at"], "--limit", "1")["items"]
    # The worker seals every few seconds: perhaps between these two looks.
    assert again | {"seal": entry["seal"]} == entry
    assert dms(site, *mine, "--until", entry["at"]) == {"items": [], "total": 0}
    assert refused(site, "activity", "list", "--since", "soon") == "invalid_request"
    assert refused(site, "activity", "list", "--outcome", "odd", code=2) == "usage"
    lines = site.cli("activity", "export", "--path", "/dms/user/add").stdout.splitlines()
    assert "eve" in [json.loads(line)["request"]["Name"] for line in lines]


def test_key_of_a_running_site_cannot_be_deleted_or_replaced(site: Site) -> None:
    assert refused(site, "key", "delete", "dms", "--yes") == "key_in_use"
    assert refused(site, "key", "new", "dms", "--force") == "key_in_use"
    assert refused(site, "cap", "new", "no name") == "invalid_context"
    assert [item["name"] for item in dms(site, "key", "list")["items"]] == ["dms"]
    assert dms(site, "key", "did", "dms")["did"] == site.document["did"]


@pytest.mark.parametrize(
    "words",
    [
        ("cap", "grant", "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK", "/dms/node/peers"),
        ("people", "add", "erna"),
        ("actor", "msg", "/public/hello", "--context", "dms"),
    ],
    ids=lambda words: " ".join(words[:2]),
)
def test_commands_use_the_running_site_to_sign_without_scrypt(site: Site, words: tuple[str, ...]) -> None:
    done = subprocess.run(
        [sys.executable, "-P", "-c", WITHOUT_SCRYPT, *words],
        env={**os.environ, **site.environment, "DMS_HOME": str(site.home)},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, (done.stdout, done.stderr)


def test_audit_verify_detects_a_tampered_entry(site: Site, eve: dict[str, Any]) -> None:
    verdict = dms(site, "activity", "verify")
    assert (verdict["verified"], verdict["faults"]) == (True, [])
    assert verdict["entries"] > 0
    assert verdict["head"]
    with closing(sqlite3.connect(site.home / "db" / "dms.sqlite3", timeout=60)) as rows, rows:
        (entry,) = rows.execute("SELECT min(id) FROM capabilities_auditentry").fetchone()
        rows.execute("UPDATE capabilities_auditentry SET outcome = 'odd' WHERE id = ?", [entry])
    found = dms(site, "activity", "verify", code=1)
    assert not found["verified"]
    assert [(fault["entry"], fault["what"]) for fault in found["faults"]] == [
        (entry, "the entry has been altered")
    ]


def test_another_computer_logs_in_and_out(site: Site, tmp_path: Path) -> None:
    laptop = Site(tmp_path / "laptop", {"DMS_P2P": "off"})
    link = dms(site, "people", "login-link", "admin")["login_url"]
    command = [sys.executable, "-P", "-m", "dmsweb.cli", "login", site.url, "--no-browser"]
    with subprocess.Popen(
        command,
        env={**os.environ, "DMS_HOME": str(laptop.home)},
        stderr=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as login:
        assert login.stderr is not None
        page = login.stderr.readline().removeprefix("open ").strip()
        code = login.stderr.readline().rpartition(" ")[2].strip()
        with httpx.Client(trust_env=False, follow_redirects=True, timeout=60) as http:
            for url, fields in ((link, {}), (page, {"code": code}), (page, {"code": code, "confirm": "yes"})):
                http.get(url)
                token = next(cookie.value for cookie in http.cookies.jar if "csrf" in cookie.name)
                sent = {"csrfmiddlewaretoken": token, **fields}
                http.post(url, data=sent, headers={"Referer": url}).raise_for_status()
        said = login.communicate(timeout=60)[0]
    assert (login.returncode, "logged in to" in said) == (0, True)
    nodes = [{node["id"] for node in dms(home, "get", "nodes")["items"]} for home in (laptop, site)]
    assert nodes[0] == nodes[1] != set()
    assert (laptop.home / "login.json").stat().st_mode & 0o077 == 0
    dms(laptop, "logout")
    assert refused(laptop, "get", "nodes") == "site_down"
    assert not any(
        token["Name"].startswith("dms on") for token in dms(site, "actor", "cmd", "/dms/token/list")["Tokens"]
    )


def test_commands_that_need_no_running_site_work_while_it_is_down(site: Site, eve: dict[str, Any]) -> None:
    site.cli("down")
    done = site.cli("people", "role", "eve", "viewer", "--json")
    assert (json.loads(done.stdout)["role"], done.stderr) == ("viewer", "")
    path = "/dms/node/logger"
    dms(site, "cap", "grant", "eve", path, "--days", "1")
    (held,) = [item["id"] for item in dms(site, "cap", "list")["items"] if item["capabilities"] == [path]]
    renewed = dms(site, "cap", "renew", str(held))["tok"][0]["dms"]
    assert (renewed["cap"], renewed["sub"]) == ([path], {"uri": eve["did"]})
    assert refused(site, "actor", "cmd", HELLO) == "site_down"
