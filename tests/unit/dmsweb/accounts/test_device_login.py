"""A command line on another computer gets an API token, once a person has confirmed its code."""

import hashlib

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.device.services import (
    claim_device_token,
    confirm_device_login,
    get_pending_device_login,
    start_device_login,
)
from dmsweb.accounts.models import DeviceLogin
from dmsweb.accounts.token.services import authenticate_api_token

SECRET = "a secret of the command line"
CHALLENGE = hashlib.sha256(SECRET.encode()).hexdigest()


def begun(client, name="laptop", challenge=CHALLENGE):
    answer = client.post(
        "/api/v1/login/begin", {"Challenge": challenge, "Name": name}, content_type="application/json"
    )
    return answer.status_code, answer.json()


def test_confirmed_device_code_yields_an_api_token_once(people, client):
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
    assert (authenticate_api_token(token).user, authenticate_api_token(token).name) == (
        people.bob,
        "dms on <b>laptop</b>",
    )
    assert claimed().status_code == 410
    assert bob.post("/account/device/", {"code": typed, "confirm": "yes"}).status_code == 404


def test_invalid_device_code_or_challenge_is_refused_with_a_hint(people, client):
    answer = people.client("bob").post("/account/device/", {"code": "XXXX-XXXX"})
    assert answer.status_code == 404
    assert b"type the code that the command line shows" in answer.content
    status, problem = begun(client, challenge="x" * 64)
    assert (status, "64 hex digits" in problem["detail"]) == (422, True)


def test_only_the_first_confirmation_counts_and_its_token_is_stored_encrypted(people):
    code = start_device_login(CHALLENGE, "laptop", "192.0.2.1")
    first, second = get_pending_device_login(code), get_pending_device_login(code)
    confirm_device_login(first, "the first token")
    with pytest.raises(Refusal, match="no login waits"):
        confirm_device_login(second, "the second token")
    assert b"token" not in bytes(DeviceLogin.objects.get().sealed_token)
    assert claim_device_token(SECRET) == "the first token"


def test_pending_device_logins_expire_and_are_limited_in_number(db, monkeypatch):
    monkeypatch.setitem(NUMBERS.__dict__, "device_logins_max", 4)
    code = start_device_login(CHALLENGE, "laptop", "192.0.2.1")
    assert get_pending_device_login(code).name == "laptop"
    start_device_login("1" * 64, "another", "192.0.2.1")
    with pytest.raises(Refusal, match="DMS_DEVICE_LOGINS_MAX"):
        start_device_login("0" * 64, "one too many", "192.0.2.1")
    assert start_device_login("0" * 64, "of another address", "192.0.2.2")
    DeviceLogin.objects.update(expires_at=timezone.now())
    with pytest.raises(Refusal, match="no login waits"):
        get_pending_device_login(code)
    with pytest.raises(Refusal, match="expired"):
        claim_device_token(SECRET)
    assert start_device_login("0" * 64, "again", "192.0.2.1")
    assert DeviceLogin.objects.count() == 1
