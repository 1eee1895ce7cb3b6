"""What a context signs, and that another context accepts exactly that."""

import pytest

from capabilities.anchor.rules.context import CapabilityContext
from capabilities.key.rules.keys import PrivateKey
from capabilities.token.rules.token_format import issue_token
from capabilities.token.rules.tokens import TokenError, TokenList, verify_token
from tests.support.token_chains import DIDS, KEYS, LATER, NOW, SECOND, make_token

SOON = NOW + 30 * SECOND


def bob(**more: object) -> CapabilityContext:
    return CapabilityContext(DIDS["bob"], **more)  # type: ignore[arg-type]


def test_grant_issues_a_self_signed_delegation() -> None:
    granted = bob().grant(KEYS["bob"], subject=DIDS["eve"], capabilities=["/x"], expires_ns=LATER, depth=1)
    assert (granted.issuer, granted.action, granted.chain) == (DIDS["bob"], "delegate", None)
    verify_token(granted, now_ns=NOW)
    with pytest.raises(TokenError) as caught:
        bob().grant(KEYS["eve"], subject=DIDS["eve"], capabilities=["/x"], expires_ns=LATER)
    assert caught.value.code == "bad_context"


def test_delegate_issues_one_token_per_covering_anchor() -> None:
    wide, narrow = make_token("org", "bob", "/dms", topics=["/t"]), make_token("unit", "bob", "/dms/node")
    state = bob(provide=[wide, narrow, make_token("org", "bob", "/other")])
    minted = state.delegate(KEYS["bob"], subject=DIDS["eve"], capabilities=["/dms/node/x"])
    assert [item.chain for item in minted] == [wide, narrow]
    assert all(item.expires_ns == LATER for item in minted)
    minted = state.delegate(KEYS["bob"], subject=DIDS["eve"], capabilities=["/dms/node"], topics=["/t/a"])
    assert [item.chain for item in minted] == [wide]
    for item in minted:
        verify_token(item, now_ns=NOW)


def test_delegate_refuses_what_no_single_anchor_covers() -> None:
    state = bob(
        provide=[
            make_token("org", "bob", "/a"),
            make_token("org", "bob", "/b"),
            make_token("org", "bob", "/c", depth=1),
        ]
    )
    for paths, expires in ((["/a", "/b"], 0), (["/c"], 0), (["/a"], LATER + 1), (["/"], 0)):
        with pytest.raises(TokenError) as caught:
            state.delegate(KEYS["bob"], subject=DIDS["eve"], capabilities=paths, expires_ns=expires)
        assert caught.value.code == "not_authorized"
        assert caught.value.hint
    assert state.delegate(KEYS["bob"], subject=DIDS["eve"], capabilities=[]) == ()


def test_self_sign_option_selects_the_parent_tokens() -> None:
    anchor = make_token("org", "bob", "/a")
    state = bob(provide=[anchor])

    def chains(how: str) -> list[object]:
        minted = state.delegate(
            KEYS["bob"],
            subject=DIDS["eve"],
            capabilities=["/a"],
            expires_ns=LATER,
            self_sign=how,  # type: ignore[arg-type]
        )
        return [item.chain for item in minted]

    assert (chains("no"), chains("also"), chains("only")) == ([anchor], [anchor, None], [None])
    with pytest.raises(TokenError, match="expiry of its own"):
        state.delegate(KEYS["bob"], subject=DIDS["eve"], capabilities=["/a"], self_sign="only")


def test_request_carries_the_delegation_for_its_reply() -> None:
    """B calls A on the organisation's word; A answers on the delegation that came with the request."""
    caller = bob(provide=[make_token("org", "bob", "/dms")])
    callee = CapabilityContext(DIDS["node"], require=[make_token("node", "org", "/dms")])
    behavior, reply_to = "/dms/node/peers/ping", "/dms/actor/replyto/7"
    blob = caller.provide(
        KEYS["bob"],
        target_did=DIDS["node"],
        own_id=DIDS["actor"],
        target_id=DIDS["nodeid"],
        expires_ns=SOON,
        invoke=[behavior],
        delegate=[reply_to],
    )
    assert [item.action for item in TokenList.parse(blob).tokens] == ["invoke", "invoke", "delegate"]
    callee.consume(DIDS["bob"], blob, NOW)
    callee.require(DIDS["actor"], DIDS["nodeid"], [behavior], NOW)
    with pytest.raises(TokenError):
        callee.require(DIDS["actor"], DIDS["nodeid"], ["/public"], NOW)
    answer = callee.provide(
        KEYS["node"],
        target_did=DIDS["bob"],
        own_id=DIDS["nodeid"],
        target_id=DIDS["actor"],
        expires_ns=SOON,
        invoke=[reply_to],
    )
    callee.discard(blob)
    caller.consume(DIDS["node"], answer, NOW)
    caller.require(DIDS["nodeid"], DIDS["actor"], [reply_to], NOW)
    with pytest.raises(TokenError):
        caller.require(DIDS["nodeid"], DIDS["actor"], ["/dms/actor/replyto/8"], NOW)
    with pytest.raises(TokenError):
        caller.require(DIDS["nodeid"], DIDS["actor"], [reply_to], SOON + 1)


def test_broadcast_tokens_authorize_only_their_topic() -> None:
    sender = bob(provide=[make_token("org", "bob", "/broadcast", topics=["/nunet"])])
    hearer = CapabilityContext(
        DIDS["node"], require=[make_token("node", "org", "/broadcast", topics=["/nunet"])]
    )
    blob = sender.provide_broadcast(
        KEYS["bob"],
        own_id=DIDS["actor"],
        topic="/nunet/hello",
        expires_ns=SOON,
        capabilities=["/broadcast/hello"],
    )
    hearer.consume(DIDS["bob"], blob, NOW)
    hearer.require_broadcast(DIDS["actor"], "/nunet/hello", ["/broadcast/hello"], NOW)
    with pytest.raises(TokenError):
        hearer.require_broadcast(DIDS["actor"], "/nunet/other", ["/broadcast/hello"], NOW)


@pytest.mark.parametrize("useful", ["node", "unit"])
def test_provided_tokens_fit_the_receivers_limit_and_include_the_useful_one(useful: str) -> None:
    """The only token that counts comes last: from the receiver itself, or from the issuer whom it trusts."""
    keys = [PrivateKey.generate() for _ in range(40)] if useful == "node" else [KEYS["org"]] * 40
    others = [
        issue_token(key, action="delegate", subject=DIDS["bob"], capabilities=["/dms"], expires_ns=LATER)
        for key in keys
    ]
    callee = CapabilityContext(DIDS["node"], require=[make_token("node", "unit", "/dms")])
    blob = bob(provide=[*others, make_token(useful, "bob", "/dms")]).provide(
        KEYS["bob"],
        target_did=DIDS["node"],
        own_id=DIDS["actor"],
        target_id=DIDS["nodeid"],
        expires_ns=SOON,
        invoke=["/dms/x"],
        delegate=["/reply"],
    )
    assert callee.admit(DIDS["bob"], DIDS["actor"], DIDS["nodeid"], ["/dms/x"], blob, NOW).allowed
    assert {item.action for item in TokenList.parse(blob).tokens if not item.chain} == {"invoke", "delegate"}


def test_broadcast_tokens_fit_the_receivers_limit() -> None:
    sender = bob(provide=[make_token("org", "bob", "/broadcast", topics=["/t"]) for _ in range(40)])
    blob = sender.provide_broadcast(
        KEYS["bob"], own_id=DIDS["actor"], topic="/t", expires_ns=SOON, capabilities=["/broadcast"]
    )
    assert 2 < len(TokenList.parse(blob).tokens) < 40


def test_providing_no_capabilities_is_rejected() -> None:
    asked = {"target_did": DIDS["node"], "own_id": DIDS["actor"], "target_id": DIDS["nodeid"]}
    with pytest.raises(TokenError, match="no capabilities"):
        bob().provide(KEYS["bob"], **asked, expires_ns=SOON, invoke=[])
    with pytest.raises(TokenError, match="no invocation capabilities"):
        bob().provide(KEYS["bob"], **asked, expires_ns=SOON, invoke=[], delegate=["/r"])
    with pytest.raises(TokenError, match="no capabilities"):
        bob().provide_broadcast(
            KEYS["bob"], own_id=DIDS["actor"], topic="/t", expires_ns=SOON, capabilities=[]
        )


def test_signing_key_must_belong_to_the_context() -> None:
    with pytest.raises(TokenError, match="bad context"):
        bob().revoke(KEYS["eve"], make_token("bob", "eve", "/x"))
    assert bob().revoke(KEYS["bob"], make_token("bob", "eve", "/x")).action == "revoke"
