"""Tokens as they are written and read."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.key.rules.did import encode_did_key
from capabilities.token.rules.tokens import (
    Token,
    TokenError,
    TokenList,
    issue_revocation,
    issue_token,
    verify_token,
)
from tests.support.token_chains import DIDS, KEYS, LATER, NOW, make_chain, make_token

JSON_VALUES: st.SearchStrategy[Any] = (
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8) | st.just([]) | st.just({})
)


def test_json_keeps_wire_order_and_omits_empty_optional_fields() -> None:
    bare = make_token("org", "unit", "/dms", nonce=bytes(12))
    assert (
        bare.signed_bytes()
        == (
            f'dms:token:{{"act":"delegate","iss":{{"uri":"{DIDS["org"]}"}},"sub":{{"uri":"{DIDS["unit"]}"}},'
            f'"aud":{{}},"cap":["/dms"],"nonce":"AAAAAAAAAAAAAAAA","exp":{LATER}}}'
        ).encode()
    )
    full = make_token("unit", "bob", "/dms", audience="node", topics=["/t"], depth=2, chain=bare)
    assert list(full.document()["dms"]) == [
        *("act", "iss", "sub", "aud", "topic", "cap", "nonce", "exp", "depth", "chain", "sig")
    ]
    assert full.text() == json.dumps(full.document(), separators=(",", ":"))
    assert bare.key == f"{DIDS['org']}#{DIDS['unit']}#AAAAAAAAAAAAAAAA"


def test_null_and_empty_capabilities_differ() -> None:
    document = make_token("org", "unit").document()
    empty = Token.parse(document)
    document["dms"]["cap"] = None
    null = Token.parse(document)
    assert b'"cap":[]' in empty.signed_bytes()
    assert b'"cap":null' in null.signed_bytes()
    assert empty != null
    assert empty.capabilities == null.capabilities == ()
    verify_token(empty, now_ns=NOW)
    with pytest.raises(TokenError, match="signature"):
        verify_token(null, now_ns=NOW)


def test_chain_survives_a_round_trip() -> None:
    leaf = make_chain()
    again = Token.parse(json.loads(leaf.text()))
    assert again == leaf
    assert again.digest == leaf.digest
    assert len(list(again.iter_chain())) == 3
    verify_token(again, now_ns=NOW)


def test_token_list_survives_a_round_trip() -> None:
    both = TokenList((make_chain(), make_token("org", "bob", "/x")))
    assert TokenList.parse(both.encode()) == both
    assert json.loads(both.encode()) == both.document()
    assert TokenList().encode() == b"{}"
    assert (
        TokenList.parse(b"{}")
        == TokenList.parse(b'{"tok":null}')
        == TokenList.parse(b'{"TOK":[]}')
        == TokenList()
    )


@pytest.mark.parametrize(
    "blob", [b"", b"[]", b"x", b'{"tok":{}}', b'{"tok":1}', b'{"tok":[1]}', b'{"tok":[{}]}']
)
def test_malformed_token_list_is_rejected(blob: bytes) -> None:
    with pytest.raises(TokenError) as caught:
        TokenList.parse(blob)
    assert caught.value.code == "bad_token"


def test_oversized_token_list_is_rejected() -> None:
    with pytest.raises(TokenError) as caught:
        TokenList.parse(b'{"tok":[]}' + b" " * 16_384)
    assert caught.value.code == "blob_too_big"
    TokenList.parse(b'{"tok":[]}' + b" " * (16_384 - 10))


def test_lenient_parsing_keeps_well_formed_tokens() -> None:
    good = make_token("org", "unit", "/dms")
    blob = f'{{"tok":[{good.text()},{{"ucan":{{}}}},7]}}'.encode()
    kept, faults = TokenList.parse_leniently(blob)
    assert kept == TokenList((good,))
    assert [fault.code for fault in faults] == ["bad_token", "bad_token"]


@pytest.mark.parametrize(
    ("member", "value"),
    [
        ("act", "Invoke"),
        ("act", None),
        ("act", ["invoke"]),
        ("iss", {}),
        ("iss", "did:key:z6Mk"),
        ("iss", {"uri": "nonsense"}),
        ("sub", None),
        ("aud", {"uri": "a:b"}),
        ("aud", {"uri": 1}),
        ("cap", [""]),
        ("cap", ["/dms/"]),
        ("cap", ["dms"]),
        ("cap", ["*"]),
        ("cap", ["/x" * 300]),
        ("cap", ["/x"] * 129),
        ("cap", "/dms"),
        ("topic", [""]),
        ("topic", ["/nunet/"]),
        ("nonce", None),
        ("nonce", ""),
        ("nonce", "AAAA" * 40),
        ("nonce", "A"),
        ("exp", -1),
        ("exp", 2**64),
        ("exp", 1.0),
        ("depth", "1"),
        ("chain", {}),
        ("chain", 5),
        ("sig", 5),
    ],
)
def test_malformed_token_is_rejected(member: str, value: object) -> None:
    document = make_token("org", "unit", "/dms").document()
    document["dms"][member] = value
    with pytest.raises(TokenError) as caught:
        Token.parse(document)
    assert caught.value.code == "bad_token"
    assert caught.value.detail


def test_overlong_token_chain_is_rejected() -> None:
    leaf = make_token("org", "unit", "/dms")
    for _ in range(31):
        leaf = make_token("org", "unit", "/dms", chain=leaf)
    assert Token.parse(leaf.document()) == leaf
    with pytest.raises(TokenError, match="too long"):
        Token.parse(make_token("org", "unit", "/dms", chain=leaf).document())
    for links in (100, 1000):
        bomb = b'{"tok":[' + b'{"dms":{"chain":' * links + b"{}" + b"}}" * links + b"]}"
        with pytest.raises(TokenError):
            TokenList.parse(bomb, max_bytes=1 << 20)


@given(
    st.recursive(
        JSON_VALUES,
        lambda inner: st.dictionaries(
            st.sampled_from(
                ["dms", "act", "iss", "sub", "aud", "cap", "nonce", "exp", "chain", "sig", "uri", "x"]
            ),
            inner,
        ),
        max_leaves=12,
    )
)
def test_random_documents_never_crash(document: Any) -> None:
    try:
        Token.parse({"dms": document})
    except TokenError as error:
        assert error.code == "bad_token"


def test_issuing_rejects_the_same_fields_as_parsing() -> None:
    bad: list[dict[str, Any]] = [
        {"action": "grant"},
        {"action": "broadcast", "audience": DIDS["node"]},
        {"expires_ns": -1},
        {"expires_ns": 2**64},
        {"depth": -1},
        {"subject": ""},
        {"capabilities": [""]},
        {"capabilities": ["/a/"]},
        {"capabilities": ["/a"] * 200},
        {"topics": [""]},
    ]
    good: dict[str, Any] = {
        "action": "delegate",
        "subject": DIDS["unit"],
        "capabilities": ["/"],
        "expires_ns": LATER,
    }
    assert issue_token(KEYS["org"], **good).issuer == encode_did_key(KEYS["org"].public)
    for change in bad:
        with pytest.raises(TokenError) as caught:
            issue_token(KEYS["org"], **(good | change))
        assert caught.value.code == "bad_token"


def test_only_the_issuer_revokes() -> None:
    given_away = make_token("org", "unit", "/dms", audience="node", depth=3)
    revocation = issue_revocation(KEYS["org"], given_away)
    assert (revocation.action, revocation.key) == ("revoke", given_away.key)
    assert revocation.expires_ns == given_away.expires_ns
    assert revocation.capabilities == given_away.capabilities
    verify_token(revocation, now_ns=NOW)
    with pytest.raises(TokenError) as caught:
        issue_revocation(KEYS["eve"], given_away)
    assert caught.value.code == "not_authorized"
