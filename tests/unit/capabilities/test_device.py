"""The contract with `ledger-cli`, against a stand-in that is a real process and really signs."""

import dataclasses
import os
import time
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules import hardware_wallet
from capabilities.key.rules.did import decode_did_key, encode_did_key
from capabilities.key.rules.hardware_wallet import LedgerKey, read_wallet_key
from capabilities.key.rules.keys import KeyType
from capabilities.key.rules.wallet_signatures import ORDER
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import issue_revocation, issue_token, verify_token
from tests.support import ledger_cli
from tests.support.services import wait_for

pytestmark = pytest.mark.ci

MESSAGE = b"dms:token:{}"


@pytest.fixture(autouse=True)
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    made = ledger_cli.install(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("DMS_PASSPHRASE", "not for the program")
    for name in ("STAND_IN", "STAND_IN_SEED", "DMS_LEDGER_CLI"):
        monkeypatch.delenv(name, raising=False)
    return made


@pytest.fixture(scope="module")
def known(tmp_path_factory: pytest.TempPathFactory) -> LedgerKey:
    """The key of account 3, of which the program was asked once."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DMS_LEDGER_CLI", str(ledger_cli.install(tmp_path_factory.mktemp("program"))))
        return read_wallet_key(3)


def refusal_of(mode: str, call: object, *arguments: object) -> Refusal:
    with pytest.MonkeyPatch.context() as patch, pytest.raises(Refusal) as caught:
        patch.setenv("STAND_IN", mode)
        call(*arguments)  # type: ignore[operator]
    assert caught.value.hint
    return caught.value


def test_token_signed_by_a_ledger_device_passes_normal_verification(known: LedgerKey) -> None:
    did = encode_did_key(known.public)
    assert did.startswith("did:key:zzCHUy")
    assert decode_did_key(did).type is KeyType.Eth
    assert encode_did_key(read_wallet_key(4).public) != did
    now = time.time_ns()
    token = issue_token(known, action="delegate", subject=did, capabilities=["/dms"], expires_ns=now + 10**12)
    verify_token(token, now_ns=now)
    verify_token(issue_revocation(known, token), now_ns=now)
    with pytest.raises(Refusal, match="signature"):
        verify_token(dataclasses.replace(token, capabilities=("/",)), now_ns=now)


@pytest.mark.parametrize("mode", ["high", "low", "flat"])
def test_each_device_signature_encoding_is_normalized_and_verifies(
    mode: str, known: LedgerKey, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STAND_IN", mode)
    signature = known.sign(MESSAGE)
    assert decode_dss_signature(signature)[1] <= ORDER // 2
    assert known.public.verify(MESSAGE, signature)


@pytest.mark.parametrize("mode", ["other message", "plain"])
def test_device_signature_over_another_message_is_refused(mode: str, known: LedgerKey) -> None:
    refusal = refusal_of(mode, known.sign, MESSAGE)
    assert refusal.code == "ledger_wrong_key"
    assert known.address in refusal.detail


def test_signature_from_a_different_device_is_refused(
    known: LedgerKey, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STAND_IN_SEED", "another device")
    assert refusal_of("", known.sign, MESSAGE).code == "ledger_wrong_key"


def test_denial_on_the_device_is_reported_with_the_program_error(known: LedgerKey) -> None:
    refusal = refusal_of("refuse", known.sign, MESSAGE)
    assert refusal.code == "ledger_refused"
    assert "sign failed with exit code 1: Error: denied by the user (0x6985)" in refusal.detail
    assert "signal 9: it printed no reason" in refusal_of("killed", read_wallet_key, 0).detail


@pytest.mark.parametrize(
    ("mode", "said"),
    [
        ("nothing", "no output file"),
        ("fifo", "not a regular file"),
        ("huge", "are allowed"),
        ("write:", "JSON"),
        ("write:\x01\x7fELF", "JSON"),
        ("write:[]", "not a JSON object"),
        ('write:{"key":1,"r":1}', "not a text"),
        ('write:{"key":"","r":"","s":"1"}', "hex"),
        ('write:{"key":"zz","r":"0x","s":"1"}', "hex"),
        ('write:{"key":"02' + "f" * 64 + '","r":"0","s":"1"}', "secp256k1"),
        (f'write:{{"key":"{"0" * 131}","r":"{ORDER:x}","s":"1"}}', "secp256k1|hex"),
        (f'write:{{"key":"04{"1" * 128}","r":"1","s":"{"f" * 65}"}}', "secp256k1|hex"),
        ('write:{"key":"' + "é" * 66 + '","ecdsa":[]}', "hex|not an object"),
    ],
)
def test_malformed_ledger_cli_output_is_refused(mode: str, said: str, known: LedgerKey) -> None:
    for refusal in (refusal_of(mode, read_wallet_key, 0), refusal_of(mode, known.sign, MESSAGE)):
        assert refusal.code == "ledger_output"
        assert any(words in refusal.detail for words in said.split("|")), refusal.detail


def test_address_that_does_not_match_the_public_key_is_refused(known: LedgerKey) -> None:
    text = f'write:{{"key":"{known.public.raw.hex()}","address":"0x{"0" * 40}"}}'
    assert known.address in refusal_of(text, read_wallet_key, 0).detail


def test_compressed_public_key_without_an_address_is_accepted(
    known: LedgerKey, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STAND_IN", f'write:{{"key":"0x{known.public.raw.hex().upper()}"}}')
    assert read_wallet_key(3) == known


def test_hanging_ledger_cli_times_out_and_its_children_are_killed(
    tmp_path: Path, program: Path, known: LedgerKey, monkeypatch: pytest.MonkeyPatch
) -> None:
    fifo = tmp_path / "open"
    os.mkfifo(fifo)
    # The child holds the pipe open as long as it lives.
    program.write_text(f"#!/bin/sh\nexec 3<>{fifo}\necho there >&3\nsleep 1000 &\nwait\n")
    monkeypatch.setattr(hardware_wallet, "NUMBERS", dataclasses.replace(NUMBERS, ledger_sign_timeout_s=2.0))
    reader = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)
    refusal = refusal_of("", known.sign, MESSAGE)
    assert refusal.code == "timed_out"
    assert "no answer within 2 s" in refusal.detail
    assert wait_for(lambda: _closed(reader), what="the end of what hung")
    os.close(reader)


def _closed(reader: int) -> bool:
    try:
        return not os.read(reader, 100)
    except BlockingIOError:
        return False


def test_missing_or_broken_ledger_cli_is_reported_with_a_hint(
    program: Path, known: LedgerKey, monkeypatch: pytest.MonkeyPatch
) -> None:
    program.write_text("#!/nowhere/at/all\n")
    assert "does not start" in refusal_of("", read_wallet_key, 0).detail
    program.unlink()
    refusal = refusal_of("", known.sign, MESSAGE)
    assert refusal.code == "ledger_program_missing"
    assert "DMS_LEDGER_CLI" in refusal.hint
    monkeypatch.setenv("DMS_LEDGER_CLI", "/nowhere/ledger")
    assert "/nowhere/ledger" in refusal_of("", read_wallet_key, 0).detail


def test_oversized_message_is_refused_before_the_device_signs(known: LedgerKey) -> None:
    refusal = refusal_of("killed", known.sign, bytes(NUMBERS.token_wallet_max_bytes + 1))
    assert refusal.code == "ledger_message"
