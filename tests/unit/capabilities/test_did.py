"""did:key against the public vectors, and what is refused."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.key.rules.base58 import b58decode
from capabilities.key.rules.did import InvalidDidError, decode_did_key, encode_did_key, validate_did
from capabilities.key.rules.keys import KeyType, PrivateKey, PublicKey
from tests.support.vectors import read_vectors

PREFIXES = {
    KeyType.Ed25519: "did:key:z6Mk",
    KeyType.Secp256k1: "did:key:zQ3s",
    KeyType.Eth: "did:key:zzCHUy",
    KeyType.Cardano: "did:key:zE4M",
}


@pytest.mark.parametrize("name", ["ed25519-x25519", "secp256k1"])
def test_did_key_encoding_matches_the_public_test_vectors(name: str) -> None:
    kind = KeyType.Secp256k1 if name == "secp256k1" else KeyType.Ed25519
    for did, vector in read_vectors(f"did-key/{name}.json").items():
        key = decode_did_key(did)
        assert key.type is kind
        assert encode_did_key(key) == did
        if "seed" in vector and kind is KeyType.Ed25519:
            assert PrivateKey(kind, bytes.fromhex(vector["seed"])).public == key
        pair = vector["verificationKeyPair"]
        if "publicKeyBase58" in pair:
            assert key.raw == b58decode(pair["publicKeyBase58"])


@pytest.mark.parametrize("kind", KeyType)
def test_each_key_type_has_its_did_prefix_and_round_trips(kind: KeyType) -> None:
    like = KeyType.Secp256k1 if kind is KeyType.Eth else KeyType.Ed25519
    like = KeyType.Secp256k1 if kind is KeyType.Secp256k1 else like
    for _ in range(20):
        key = PublicKey(kind, PrivateKey.generate(like).public.raw)
        assert encode_did_key(key).startswith(PREFIXES[kind])
        assert decode_did_key(encode_did_key(key)) == key


@pytest.mark.parametrize(
    "did",
    [
        "did:key",
        "did:key:",
        "did::z6Mk",
        ":key:z6Mk",
        "did:key:a:b",
        "key:did:z6Mk",
        "did:key:z6Mk0",
        "did:key:m6Mk",
        "did:key:z",
        "did:web:example.org",
        "did:key:z" + "1" * 300,
        "did:key:z6MkiTBz1ymuepAQ4HEHYSF1H8quG5GLVVQR3djdX3mDooW",
        " ",
        "",
    ],
)
def test_invalid_did_key_is_rejected(did: str) -> None:
    with pytest.raises(InvalidDidError):
        decode_did_key(did)


def test_empty_string_and_other_did_methods_pass_validation() -> None:
    assert validate_did("") == ""
    assert validate_did("did:web:example.org") == "did:web:example.org"


@given(st.text(max_size=80))
def test_hostile_text_is_refused_with_a_reason(text: str) -> None:
    for candidate in (text, "did:key:" + text, "did:key:z" + text):
        with pytest.raises(InvalidDidError) as caught:
            decode_did_key(candidate)
        assert caught.value.detail
