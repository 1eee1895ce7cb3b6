"""`./dms key` and `./dms cap` with keys on a hardware wallet, whose program is played by a stand-in."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.conf import settings

from capabilities.key.rules import wallet_accounts
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import AuditEntry, Context
from tests.support import ledger_cli
from tests.support.node.messaging import create_local_site
from tests.support.web.people import Dms

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
FRIEND = encode_did_key(PrivateKey.generate().public)
PEERS = "/dms/node/peers"


@pytest.fixture
def dms(command: Dms, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Dms]:
    """Run commands beside a hardware wallet."""
    monkeypatch.setenv("DMS_LEDGER_CLI", str(ledger_cli.install(tmp_path)))
    for name in ("STAND_IN", "STAND_IN_SEED"):
        monkeypatch.delenv(name, raising=False)
    with create_local_site():
        yield command
    for file in settings.DMS_HOME.root.glob(f"{wallet_accounts.ALIASES_FILE}*"):
        file.unlink()


def test_token_chain_can_be_rooted_in_a_ledger_key(
    dms: Dms, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown = dms("key", "did", "ledger")
    assert shown["account"] == 0
    assert shown["address"].startswith("0x")
    made = dms("cap", "new", "ledger")
    assert (made["name"], made["did"]) == ("ledger:0", shown["did"])
    assert dms("cap", "new", "ledger:0", code=1)["title"] == "context exists"
    dms("key", "ledger-alias", "set", "work", "1")
    mine = dms("cap", "new", "ledger:work")
    assert mine["name"] == "ledger:1"

    given = dms("cap", "grant", "-c", "ledger", "ledger:work", "/dms", "--depth", "4", "--days", "9")
    assert f"account 0, {shown['address']}" in given.pop("stderr")
    assert given["tok"][0]["dms"]["sub"] == {"uri": mine["did"]}
    (drawn,) = dms("cap", "inspect", json.dumps(given))["tokens"]
    assert drawn["holds"]
    assert dms("cap", "anchor", "-c", "ledger:work", "--provide", json.dumps(given))["anchored"] == 1

    handed = dms("cap", "delegate", "-c", "ledger:1", FRIEND, PEERS)
    del handed["stderr"]
    (drawn,) = dms("cap", "inspect", json.dumps(handed))["tokens"]
    assert [link["issuer"] for link in drawn["links"]] == [mine["did"], shown["did"]]
    assert drawn["holds"]

    # What stands in the rows is read and changed without the device.
    monkeypatch.setenv("DMS_LEDGER_CLI", "/nowhere/ledger")
    dms("cap", "anchor", "-c", "ledger:work", "--root", FRIEND)
    listed = dms("cap", "list", "-c", "ledger:1")
    assert listed["roots"] == [{"uri": FRIEND}]
    assert len(listed["provide"]["tok"]) == 1
    assert dms("cap", "check", "-c", "ledger:work", "--who", FRIEND, "--can", PEERS)["Allowed"]
    assert dms("cap", "remove", "-c", "ledger:01", "--root", FRIEND)["removed"] == 1
    # The delegation from above still counts.
    assert dms("cap", "check", "-c", "ledger:work", "--who", FRIEND, "--can", PEERS)["Allowed"]
    no = dms("cap", "check", "-c", "ledger:work", "--who", FRIEND, "--can", "/dms/cap", code=1)
    assert no["Commands"] == [f"here: ./dms people cap grant -c ledger:work {FRIEND} /dms/cap"]
    saved = Path(dms("cap", "save", "-c", "ledger:work")["file"])
    assert saved.name == "ledger:1.cap"
    assert dms("cap", "load", "-c", "ledger:work", str(saved))["provide"] == 1
    missing = dms("cap", "revoke", "-c", "ledger", json.dumps(given), code=1)
    assert missing["title"] == "ledger program missing"

    monkeypatch.setenv("DMS_LEDGER_CLI", str(tmp_path / "ledger-cli"))
    revocation = dms("cap", "revoke", "-c", "ledger", json.dumps(given))
    del revocation["stderr"]
    dms("cap", "anchor", "-c", "ledger:work", "--revoke", json.dumps(revocation))
    assert dms("cap", "list", "-c", "ledger:work")["provide"] == {}
    noted = AuditEntry.objects.filter(path="/dms/cap/grant").get()
    assert noted.request["Context"] == "ledger:0"


def test_check_for_a_ledger_context_uses_tokens_held_by_another_local_context(dms: Dms) -> None:
    org, mine = (dms("cap", "new", f"ledger:{account}")["did"] for account in (5, 6))
    assert not dms("cap", "check", "-c", "ledger:5", "--who", mine, "--can", PEERS, code=1)["Allowed"]
    given = dms("cap", "grant", "-c", "ledger:5", mine, "/dms")
    del given["stderr"]
    dms("cap", "anchor", "-c", "ledger:6", "--provide", json.dumps(given))
    yes = dms("cap", "check", "-c", "ledger:5", "--who", "ledger:6", "--can", PEERS)
    assert yes["Allowed"]
    assert [link["issuer"] for link in yes["Chain"]] == [org]


def test_refusal_on_the_ledger_device_is_reported_and_grants_nothing(
    dms: Dms, monkeypatch: pytest.MonkeyPatch
) -> None:
    dms("cap", "new", "org", "--key", "ledger:2")
    assert Context.objects.get(name="org").key_name == "ledger:2"
    monkeypatch.setenv("STAND_IN", "refuse")
    no = dms("cap", "grant", "-c", "org", FRIEND, PEERS, code=1)
    assert "denied by the user" in no["detail"]
    assert "unlock" in no["hint"]
    assert dms("cap", "new", "ledger:3", code=1)["title"] == "ledger refused"
    monkeypatch.setenv("STAND_IN", "")
    monkeypatch.setenv("STAND_IN_SEED", "another device")
    assert dms("cap", "grant", "-c", "org", FRIEND, PEERS, code=1)["title"] == "ledger wrong key"
    assert not AuditEntry.objects.filter(path="/dms/cap/grant").exists()


def test_invalid_ledger_key_names_are_refused(dms: Dms) -> None:
    assert dms("cap", "list", "-c", "ledger:3", code=1)["title"] == "not found"
    assert dms("cap", "list", "-c", "ledger:wrok", code=1)["detail"].startswith("ledger alias not found")
    assert "cannot be negative" in dms("key", "did", "ledger:-1", code=1)["detail"]
    assert "cannot be negative" in dms("key", "ledger-alias", "set", "work", "-1", code=1)["detail"]
    assert dms("key", "ledger-alias", "set", "7", "1", code=1)["title"] == "ledger alias"
    assert dms("key", "ledger-alias", "set", "work", "x", code=2)["title"] == "wrong usage"
    assert dms("cap", "new", "ledger:1", "--key", "org", code=1)["title"] == "invalid context"
    assert dms("key", "new", "ledger:1", code=1)["title"] == "hardware key"
    # A name that only begins like it is a key of the keystore.
    assert "key not found" in dms("key", "did", "ledgers", code=1)["detail"]


def test_ledger_aliases_can_be_set_listed_and_resolved(dms: Dms) -> None:
    assert dms("key", "ledger-alias", "list")["items"] == []
    assert dms("key", "ledger-alias", "set", "work", "1")["before"] is None
    assert dms("key", "ledger-alias", "set", "work", "2")["before"] == 1
    listed = dms("key", "ledger-alias", "list")
    assert (listed["items"], listed["total"]) == ([{"alias": "work", "account": 2}], 1)
    assert dms("key", "did", "ledger:work")["account"] == 2
    assert dms("key", "ledger-alias", "remove", "work")["removed"]
    assert dms("key", "ledger-alias", "remove", "work", code=1)["title"] == "ledger alias not found"
    assert settings.DMS_HOME.path(wallet_accounts.ALIASES_FILE).stat().st_mode & 0o777 == 0o600
