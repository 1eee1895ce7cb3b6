"""Envelopes: exact bytes, strict reading, signatures over everything, replies."""

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.key.rules.keys import KeyType, PrivateKey
from capabilities.rules.refusal import Refusal
from node.actors.rules.envelope import Envelope, EnvelopeError, compose_envelope, encode_payload
from node.actors.rules.handle import EMPTY, Handle

NOW = 1_700_000_000_000_000_000
ALICE, BOB = PrivateKey.generate(), PrivateKey.generate(KeyType.Secp256k1)
A, B = Handle.from_key(ALICE.public), Handle.from_key(BOB.public, "user-1")
TEXTS = st.text(st.sampled_from('ab/<>&"\\\u2028\n\b\0é\U0001f600\ufffd'), max_size=12)
UINT64 = st.integers(0, 2**64 - 1)
ENVELOPES = st.builds(
    Envelope,
    to=st.sampled_from([A, B, EMPTY]),
    behavior=TEXTS,
    sender=st.sampled_from([A, B]),
    nonce=UINT64,
    expires_ns=UINT64,
    reply_to=TEXTS,
    topic=TEXTS,
    message=st.none() | st.binary(max_size=20),
    capabilities=st.binary(max_size=20),
)


def hello(**change: Any) -> Envelope:
    values: dict[str, Any] = {
        "to": A,
        "behavior": "/public/hello",
        "sender": B,
        "payload": {"n": 2**64 - 1},
        "nonce": 7,
        "now_ns": NOW,
    }
    return compose_envelope(**(values | change))


def code_of(data: bytes) -> str:
    with pytest.raises(EnvelopeError) as caught:
        Envelope.parse(data)
    assert caught.value.detail.startswith("invalid message")
    return caught.value.code


def test_envelope_matches_the_wire_format() -> None:
    envelope = hello(reply_to="/r", topic="/t", capabilities=b"{}")
    assert (
        envelope.signed_bytes()
        == (
            f'dms:msg:{{"to":{A.text()},"be":"/public/hello","from":{B.text()},"nonce":7,'
            f'"opt":{{"exp":{NOW + 30_000_000_000},"cont":"/r","topic":"/t"}},'
            f'"msg":"eyJuIjoxODQ0Njc0NDA3MzcwOTU1MTYxNX0=","cap":"e30="}}'
        ).encode()
    )
    signed = envelope.sign(BOB)
    assert signed.to_json().startswith(envelope.to_json()[:-1] + b',"sig":"')
    assert json.loads(signed.to_json()) == signed.document()


def test_empty_and_null_messages_differ() -> None:
    assert b'"msg":""' in hello(payload=None).to_json()
    assert b'"msg":null' in replace(hello(), message=None).to_json()
    assert Envelope.parse(b'{"msg":""}').message == b""
    assert Envelope.parse(b'{"msg":null}').message is Envelope.parse(b"{}").message is None


@given(ENVELOPES)
def test_signed_envelope_survives_a_round_trip(envelope: Envelope) -> None:
    signed = envelope.sign(ALICE if envelope.sender == A else BOB)
    again = Envelope.parse(signed.to_json())
    assert again == signed
    assert again.verify() is True
    assert Envelope.from_document(signed.document()) == signed


@given(ENVELOPES, st.data())
def test_changing_any_envelope_field_breaks_the_signature(envelope: Envelope, data: st.DataObject) -> None:
    signed = envelope.sign(ALICE if envelope.sender == A else BOB)
    other = data.draw(ENVELOPES)
    for name in (
        "to",
        "behavior",
        "sender",
        "nonce",
        "expires_ns",
        "reply_to",
        "topic",
        "message",
        "capabilities",
    ):
        altered = replace(signed, **{name: getattr(other, name)})
        if altered != signed:
            with pytest.raises(EnvelopeError) as caught:
                altered.verify()
            assert caught.value.code == "signature_verification_failed"


def test_unknown_fields_are_neither_signed_nor_kept() -> None:
    signed = hello().sign(BOB)
    document = signed.document() | {"more": {"a": 1}}
    assert Envelope.parse(json.dumps(document).encode()) == signed


def test_field_names_are_case_insensitive() -> None:
    signed = hello(reply_to="/r").sign(BOB)
    document = signed.document()
    odd = {name.upper(): value for name, value in document.items()}
    odd["OPT"] = {name.title(): value for name, value in document["opt"].items()}
    assert Envelope.parse(json.dumps(odd, indent=1).encode()).verify()
    assert code_of(json.dumps(document | {"MSG": "e30="}).encode()) == "invalid_message"


def test_verification_fails_without_signature_or_sender() -> None:
    for envelope in (hello(), replace(hello().sign(BOB), sender=EMPTY), Envelope(A, "/x", EMPTY)):
        with pytest.raises(EnvelopeError) as caught:
            envelope.verify()
        assert caught.value.status == 401


def test_signing_with_a_key_other_than_the_senders_is_refused() -> None:
    with pytest.raises(EnvelopeError) as caught:
        hello().sign(ALICE)
    assert caught.value.code == "invalid_security_context"


def test_invalid_unicode_is_replaced_before_signing() -> None:
    signed = hello(behavior="/x\udcff", sender=replace(B, inbox="\ud800")).sign(BOB)
    assert signed.behavior == "/x\ufffd"
    assert Envelope.parse(signed.to_json()).verify()


def test_lone_surrogate_verifies_as_the_replacement_character() -> None:
    signed = hello(behavior="/x\ufffd").sign(BOB).to_json()
    assert Envelope.parse(signed.replace("\ufffd".encode(), rb"\ud800")).verify()
    with pytest.raises(EnvelopeError, match=r"not UTF-8: .* at byte \d+ \(0xff\)"):
        Envelope.parse(signed.replace("\ufffd".encode(), b"\xff"))


@pytest.mark.parametrize(
    ("path", "value"),
    [
        (("be",), 1),
        (("to",), []),
        (("from",), "x"),
        (("from", "id", "pub"), "AAAA"),
        (("nonce",), -1),
        (("nonce",), 2**64),
        (("nonce",), 1.0),
        (("nonce",), "1"),
        (("nonce",), True),
        (("opt",), 5),
        (("opt", "exp"), 1e18),
        (("opt", "cont"), {}),
        (("msg",), "e30"),
        (("msg",), {"n": 1}),
        (("cap",), "*"),
        (("sig",), 0),
        (("be",), "x" * 2000),
    ],
)
def test_envelope_field_of_the_wrong_type_is_rejected(path: tuple[str, ...], value: object) -> None:
    document = hello(capabilities=b"{}").sign(BOB).document()
    target = document
    for name in path[:-1]:
        target = target[name]
    target[path[-1]] = value
    assert code_of(json.dumps(document).encode()) == "invalid_message"


@pytest.mark.parametrize(
    "data", [b"", b"null", b"[]", b"{", b"\xff", b'{"nonce":NaN}', b"[" * 500_000, b"{}{}"]
)
def test_malformed_bytes_are_an_invalid_message(data: bytes) -> None:
    assert code_of(data) == "invalid_message"


@given(st.binary(max_size=60) | st.text(max_size=60).map(str.encode))
def test_random_bytes_never_crash(data: bytes) -> None:
    try:
        Envelope.parse(data)
    except EnvelopeError:
        return


def test_oversized_envelope_is_rejected() -> None:
    assert code_of(b'{"x":"' + b"a" * (1 << 20) + b'"}') == "invalid_message"
    Envelope.parse(b'{"x":"' + b"a" * ((1 << 20) - 8) + b'"}')


def test_expiry_must_be_neither_past_nor_too_far_ahead() -> None:
    envelope = hello(timeout_s=30)
    last = NOW + 30_000_000_000
    assert (envelope.is_expired(last), envelope.is_expired(last + 1)) == (False, True)
    envelope.check_expiry(last)
    with pytest.raises(EnvelopeError) as caught:
        envelope.check_expiry(last + 1)
    assert caught.value.code == "message_expired"
    assert caught.value.members == {"expires_ns": last, "now_ns": last + 1}
    hello(timeout_s=600).check_expiry(NOW)
    with pytest.raises(EnvelopeError, match="ahead of the clock"):
        hello(timeout_s=601).check_expiry(NOW)
    hello(timeout_s=601).check_expiry(NOW, max_ahead_s=3600)
    assert hello(expires_ns=5).expires_ns == 5
    assert hello(timeout_s=1e12).expires_ns == 2**64 - 1


def test_broadcasts_need_a_topic_and_no_receiver() -> None:
    assert hello(to=EMPTY, topic="/t").broadcast
    assert not hello(to=EMPTY).broadcast
    assert not hello(topic="/t").broadcast


def test_reply_swaps_addresses_and_keeps_the_expiry() -> None:
    asked = hello(reply_to="/r").sign(BOB)
    answer = asked.reply({"ok": True}, nonce=9)
    assert (answer.to, answer.sender, answer.behavior) == (B, A, "/r")
    assert (answer.expires_ns, answer.nonce, answer.reply_to) == (asked.expires_ns, 9, "")
    assert answer.sign(ALICE).verify()
    with pytest.raises(EnvelopeError, match="no behavior to reply to"):
        hello().reply({}, nonce=1)
    call = hello(to=EMPTY, topic="/t", reply_to="/r")
    with pytest.raises(EnvelopeError, match="named sender"):
        call.reply({}, nonce=1)
    assert call.reply({}, nonce=1, source=A).sender == A


def test_payload_must_be_strict_json() -> None:
    assert hello().payload() == {"n": 2**64 - 1}
    assert hello(payload=None).payload() is replace(hello(), message=None).payload() is None
    assert encode_payload([1, "é"]) == b'[1,"\\u00e9"]'
    for message in (b"{", b"NaN", b"[" * 100_000):
        with pytest.raises(EnvelopeError, match="msg"):
            replace(hello(), message=message).payload()
    with pytest.raises(ValueError):
        encode_payload([float("nan")])


def test_envelope_errors_convert_to_problem_documents() -> None:
    with pytest.raises(Refusal) as caught:
        hello().verify()
    problem = caught.value.to_problem()
    assert problem["type"] == "urn:dms:problem:signature_verification_failed"
    assert problem["hint"]
