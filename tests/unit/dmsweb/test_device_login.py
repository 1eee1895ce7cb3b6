"""A command line on another computer gets an API token, once a person has confirmed its code."""

from __future__ import annotations

import hashlib

import pytest

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.device.services import Logins
from dmsweb.accounts.token.services import token_find

SECRET = "a secret of the command line"
CHALLENGE = hashlib.sha256(SECRET.encode()).hexdigest()


@pytest.fixture(autouse=True)
def nobody_waits(monkeypatch):
    """Begin each test without waiting logins."""
    logins = Logins()
    for module in ("api", "views"):
        monkeypatch.setattr(f"dmsweb.accounts.device.{module}.LOGINS", logins)


def begun(client, name="laptop", challenge=CHALLENGE):
    answer = client.post(
        "/api/v1/login/begin", {"Challenge": challenge, "Name": name}, content_type="application/json"
    )
    return answer.status_code, answer.json()


def test_a_confirmed_code_gives_a_token_once(people, client):
    status, answer = begun(client, "<b>laptop</b>")
    assert (status, answer["Page"]) == (200, "http://testserver/account/device/")

    def claimed():
        return client.post("/api/v1/login/claim", {"Secret": SECRET}, content_type="application/json")

    assert claimed().json() == {"Token": ""}
    bob = people.client("bob")
    typed = answer["Code"].replace("-", " ").lower()
    page = bob.post("/account/device/", {"code": typed}).content.decode()
    assert "Log in &lt;b&gt;laptop&lt;/b&gt;?" in page
    assert claimed().json() == {"Token": ""}  # to type the code is not yet to agree
    assert "is logged in" in bob.post("/account/device/", {"code": typed, "confirm": "yes"}).content.decode()
    token = claimed().json()["Token"]
    assert (token_find(token).user, token_find(token).name) == (people.bob, "dms on <b>laptop</b>")
    assert claimed().status_code == 410
    assert bob.post("/account/device/", {"code": typed, "confirm": "yes"}).status_code == 404


def test_a_wrong_code_or_challenge_says_what_is_right(people, client):
    answer = people.client("bob").post("/account/device/", {"code": "XXXX-XXXX"})
    assert answer.status_code == 404
    assert b"type the code that the command line shows" in answer.content
    status, problem = begun(client, challenge="x" * 64)
    assert (status, "64 hex digits" in problem["detail"]) == (422, True)


def test_logins_end_and_are_bounded():
    now = [0.0]
    logins = Logins(clock=lambda: now[0])
    code = logins.begin(CHALLENGE, "laptop", "192.0.2.1")
    assert logins.waiting(code).name == "laptop"
    for number in range(1, NUMBERS.device_logins_max // 2):
        logins.begin(f"{number:064x}", "another", "192.0.2.1")
    with pytest.raises(Refusal, match="DMS_DEVICE_LOGINS_MAX"):
        logins.begin("0" * 64, "one too many", "192.0.2.1")
    assert logins.begin("0" * 64, "of another address", "192.0.2.2")
    now[0] = NUMBERS.device_login_wait_s
    with pytest.raises(Refusal, match="no login waits"):
        logins.waiting(code)
    with pytest.raises(Refusal, match="expired"):
        logins.claim(SECRET)
    assert logins.begin("0" * 64, "again", "192.0.2.1")
