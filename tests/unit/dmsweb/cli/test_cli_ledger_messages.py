"""`./dms actor msg` in the name of a hardware wallet: a fresh key signs, and the wallet says that it may."""

import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from capabilities.key.custody import node_key
from capabilities.key.rules import keystore
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.services import add_root_anchor
from capabilities.token.rules.tokens import Token, issue_token
from dmsweb.cli.common.session import Session
from dmsweb.cli.common.signing import build_signed_envelope
from dmsweb.cli.permissions.key import get_key_path, load_hardware_wallet_key
from node.actors.invocation import receive
from node.actors.rules.envelope import Envelope
from tests.support import ledger_cli
from tests.support.node.messaging import DAY_NS, NS, LocalSite, create_local_site, parse_reply

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


class Local(Session):
    """The command line at the site of the test's node."""

    handle: dict[str, Any]

    def get(self, path: str, **params: Any) -> dict[str, Any]:
        """Answer the one question that is asked."""
        assert path == "/actor/handle"
        return self.handle


@pytest.fixture
def here() -> Iterator[LocalSite]:
    with create_local_site() as made:
        yield made


@pytest.fixture
def session(here: LocalSite, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Session:
    monkeypatch.setenv("DMS_LEDGER_CLI", str(ledger_cli.install(tmp_path)))
    made = Local()
    made.handle = here.handle.document()
    return made


def asked(session: Session, *held: Token, path: str = "/test/who", name: str = "ledger:1") -> Envelope:
    made = build_signed_envelope(
        session, path, {}, name=name, dest="", topic="", reply=True, expiry_s=None, held=held
    )
    return Envelope.from_document(made)


def test_wallet_root_signs_messages_through_a_short_lived_delegate_key(
    here: LocalSite, session: Session
) -> None:
    did = encode_did_key(load_hardware_wallet_key(session, "ledger:1").public)
    add_root_anchor(did)
    envelope = asked(session)
    assert envelope.sender.did == did
    assert envelope.sender.id_did != did
    assert 200 * NS < envelope.expires_ns - time.time_ns() < 301 * NS
    # Whoever answers knows for whom the fresh key speaks.
    assert parse_reply(receive(envelope.to_json())) == {"Text": did}


def test_tokens_granted_to_a_wallet_are_attached_to_its_messages(here: LocalSite, session: Session) -> None:
    did = encode_did_key(load_hardware_wallet_key(session, "ledger:1").public)
    refused = parse_reply(receive(asked(session).to_json()))
    assert refused["status"] == 403
    until = time.time_ns() + DAY_NS
    given = issue_token(
        node_key(), action="delegate", subject=did, capabilities=["/test/who"], expires_ns=until, depth=2
    )
    assert parse_reply(receive(asked(session, given).to_json())) == {"Text": did}
    assert parse_reply(receive(asked(session, given, path="/test/echo").to_json()))["status"] == 403


def test_keystore_key_signs_messages_directly(here: LocalSite, session: Session) -> None:
    key = PrivateKey.generate()
    add_root_anchor(encode_did_key(key.public))
    path = get_key_path(session, "carol")
    keystore.write_keystore(path, keystore.seal_key("carol", key, session.home.get_passphrase()))
    try:
        envelope = asked(session, name="carol")
    finally:
        path.unlink()
    assert envelope.sender.did == envelope.sender.id_did == encode_did_key(key.public)
    assert envelope.expires_ns - time.time_ns() < 31 * NS
    assert parse_reply(receive(envelope.to_json())) == {"Text": envelope.sender.did}


def test_wallet_delegation_cannot_be_used_by_another_key(here: LocalSite, session: Session) -> None:
    add_root_anchor(encode_did_key(load_hardware_wallet_key(session, "ledger:1").public))
    good, thief = asked(session), PrivateKey.generate()
    stolen = replace(good, sender=replace(good.sender, public_key=thief.public), nonce=good.nonce + 1)
    assert parse_reply(receive(stolen.sign(thief).to_json()))["status"] == 403
    assert "Text" in parse_reply(receive(good.to_json()))
