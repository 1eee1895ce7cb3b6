"""The capability context: whose tokens count, for what, and that no bad token is an error."""

from dataclasses import replace
from typing import Any

import pytest

from capabilities.anchor.rules.anchors import parse_context
from capabilities.anchor.rules.context import AccessDecision, CapabilityContext, decide_access
from capabilities.token.rules.tokens import Token, TokenError, TokenList, issue_revocation
from tests.support.token_chains import DIDS, KEYS, LATER, NOW, SECOND, make_chain, make_token, sign_as

ASKED = "/dms/node/peers"


def blob(*tokens: Token) -> bytes:
    return TokenList(tokens).encode()


def context(**more: object) -> CapabilityContext:
    return CapabilityContext(DIDS["node"], **more)  # type: ignore[arg-type]


def requiring() -> CapabilityContext:
    """Return a context that accepts what the organisation delegates."""
    return context(require=[make_token("node", "org", "/dms", "/public")])


def admitted(state: CapabilityContext, *tokens: Token, asked: str = ASKED, now_ns: int = NOW) -> bool:
    decision = state.admit(DIDS["bob"], DIDS["actor"], DIDS["nodeid"], (asked,), blob(*tokens), now_ns)
    assert decision.why
    assert bool(decision.token_keys) is decision.allowed
    return decision.allowed


def test_unrelated_parties_are_authorized_through_a_shared_organisation() -> None:
    state, leaf = requiring(), make_chain()
    assert state.consume(DIDS["bob"], blob(leaf), NOW) == (leaf,)
    keys = state.require(DIDS["actor"], DIDS["nodeid"], ["/other", ASKED], NOW)
    assert keys == tuple(link.key for link in leaf.iter_chain())
    for subject, audience, asked in (
        ("eve", "nodeid", ASKED),
        ("actor", "eve", ASKED),
        ("actor", "nodeid", "/dms/node"),
    ):
        with pytest.raises(TokenError) as caught:
            state.require(DIDS[subject], DIDS[audience], [asked], NOW)
        assert caught.value.code == "not_authorized"
        assert caught.value.hint
    with pytest.raises(TokenError):
        state.require(DIDS["actor"], DIDS["nodeid"], [], NOW)
    with pytest.raises(TokenError):
        state.require(DIDS["actor"], DIDS["nodeid"], [ASKED], LATER + 1)
    state.discard(blob(leaf))
    with pytest.raises(TokenError):
        state.require(DIDS["actor"], DIDS["nodeid"], [ASKED], NOW)


@pytest.mark.parametrize("trust", ["root", "own", "require"])
def test_each_kind_of_trust_anchor_admits_a_token_chain(trust: str) -> None:
    leaf = make_chain()
    state = {
        "root": context(roots=[DIDS["org"]]),
        "own": CapabilityContext(DIDS["org"]),
        "require": requiring(),
    }[trust]
    assert admitted(state, leaf)
    assert admitted(state, leaf)


def test_token_rooted_at_its_sender_is_stored_but_authorizes_nothing() -> None:
    state = context()
    own = make_token("bob", "actor", "/dms", action="invoke")
    assert state.consume(DIDS["bob"], blob(own), NOW) == (own,)
    with pytest.raises(TokenError, match="trusts no issuer"):
        state.require(DIDS["actor"], DIDS["nodeid"], [ASKED], NOW)
    assert not admitted(state, own)
    assert state.consume(DIDS["eve"], blob(own), NOW) == ()


def test_hostile_tokens_are_skipped_and_the_good_one_counts() -> None:
    state, leaf = requiring(), make_chain()
    parent = leaf.chain
    assert parent is not None
    hostile = [
        replace(leaf, signature=bytes(64)),
        replace(leaf, audience=DIDS["eve"]),
        sign_as("bob", replace(leaf, capabilities=("/dms",))),
        sign_as("bob", replace(leaf, topics=("/x",))),
        sign_as("bob", replace(leaf, expires_ns=LATER + 1)),
        sign_as("bob", replace(leaf, chain=replace(parent, expires_ns=LATER + 9))),
        make_token("eve", "actor", "/", action="invoke"),
        make_token("org", "actor", "/dms", action="invoke", expires_ns=NOW - 1),
    ]
    for bad in hostile:
        assert not admitted(state, bad)
        assert state.consume(DIDS["bob"], blob(bad), NOW) == ()
    assert state.consume(DIDS["bob"], blob(*hostile, leaf), NOW + 1) == (leaf,)


def test_malformed_token_blob_is_rejected() -> None:
    state = requiring()
    for data, code in ((b"x", "bad_token"), (b" " * 16_385, "blob_too_big"), (b"[" * 16_000, "bad_token")):
        with pytest.raises(TokenError) as caught:
            state.consume(DIDS["bob"], data, NOW)
        assert caught.value.code == code
        assert not state.admit(DIDS["bob"], DIDS["actor"], DIDS["nodeid"], (ASKED,), data, NOW).allowed
        state.discard(data)
    assert state.consume(DIDS["bob"], b"", NOW) == state.consume(DIDS["bob"], b"{}", NOW) == ()


def test_refusal_explains_why_each_token_was_rejected() -> None:
    state = requiring()
    expired = make_token("org", "actor", "/dms", action="invoke", expires_ns=NOW - 1)
    other = make_token("org", "actor", "/public", action="invoke")
    decision = state.admit(DIDS["bob"], DIDS["actor"], DIDS["nodeid"], (ASKED,), blob(expired, other), NOW)
    assert "capability expired" in decision.why
    assert "does not cover" in decision.why


def test_a_revocation_takes_effect_at_once() -> None:
    state, leaf = requiring(), make_chain()
    assert admitted(state, leaf)
    state.consume(DIDS["bob"], blob(leaf), NOW)
    parent = leaf.chain
    assert parent is not None
    state.add_roots(revoke=[issue_revocation(KEYS["unit"], parent)], now_ns=NOW)
    assert not admitted(state, leaf)
    with pytest.raises(TokenError):
        state.require(DIDS["actor"], DIDS["nodeid"], [ASKED], NOW)
    assert state.sweep(NOW) == 1
    state.remove_roots(revoke=[parent.key])
    assert admitted(state, leaf)


def test_a_revoked_anchor_is_dropped() -> None:
    anchor = make_token("node", "org", "/dms")
    state = context(require=[anchor])
    assert admitted(state, make_chain())
    state.add_roots(revoke=[issue_revocation(KEYS["node"], anchor)], now_ns=NOW)
    assert state.list_roots(NOW).require == ()
    assert not admitted(state, make_chain())


def test_anchors_are_added_atomically() -> None:
    state, good = context(), make_token("node", "org", "/dms")
    bad = {
        "require": [good, replace(good, signature=bytes(64))],
        "provide": [make_token("org", "node", "/dms", expires_ns=NOW - 1)],
        "revoke": [good],
    }
    for kind, tokens in bad.items():
        with pytest.raises(TokenError, match="verify token"):
            state.add_roots(roots=[DIDS["org"]], **{kind: tokens}, now_ns=NOW)
    forged = sign_as("eve", issue_revocation(KEYS["node"], good))
    with pytest.raises(TokenError, match="verify token"):
        state.add_roots(revoke=[forged], now_ns=NOW)
    with pytest.raises(TokenError, match="verify token"):
        state.add_roots(require=[make_token("node", "org", "/dms", action="invoke")], now_ns=NOW)
    assert state.list_roots(NOW).document(DIDS["node"]) == {
        "did": {"uri": DIDS["node"]},
        "roots": [],
        "require": {},
        "provide": {},
        "revoke": {},
    }


def test_anchors_are_merged_listed_and_removed() -> None:
    state = context()
    small, large = (
        make_token("node", "org", "/dms/node"),
        make_token("node", "org", "/dms", expires_ns=LATER + SECOND),
    )
    topics = make_token("node", "org", "/dms", topics=["/t"], expires_ns=LATER)
    state.add_roots(roots=[DIDS["org"]], require=[small, topics], now_ns=NOW)
    state.add_roots(require=[large, large], provide=[make_token("org", "node", "/dms")], now_ns=NOW)
    listed = state.list_roots(NOW)
    assert listed.roots == frozenset({DIDS["org"]})
    assert listed.require == (topics, large)
    assert len(listed.provide) == 1
    assert state.list_roots(LATER + 1).require == (large,)
    state.remove_roots(roots=[DIDS["org"]], require=[large], provide=listed.provide)
    left = state.list_roots(NOW)
    assert (left.roots, left.require, left.provide) == (frozenset(), (topics,), ())


def test_sweep_removes_expired_tokens() -> None:
    state = requiring()
    for second in range(3):
        leaf = make_token("org", "actor", "/dms", action="invoke", expires_ns=NOW + second * SECOND)
        state.consume(DIDS["org"], blob(leaf), NOW)
    assert state.sweep(NOW + SECOND) == 1
    assert state.sweep(LATER) == 2


def test_broadcast_is_admitted_only_for_covered_topic_and_capability() -> None:
    state = requiring()
    state.add_roots(require=[make_token("node", "org", "/broadcast", topics=["/nunet"])], now_ns=NOW)
    leaf = make_token("org", "actor", "/broadcast", action="broadcast", topics=["/nunet"])

    def heard(topic: str, asked: str = "/broadcast/hello") -> bool:
        decision = state.admit_broadcast(DIDS["org"], DIDS["actor"], topic, (asked,), blob(leaf), NOW)
        return decision.allowed

    assert heard("/nunet/hello")
    assert not heard("/other")
    assert not heard("/nunet/hello", "/dms")
    assert not admitted(state, leaf, asked="/broadcast/hello")
    state.consume(DIDS["org"], blob(leaf), NOW)
    assert state.require_broadcast(DIDS["actor"], "/nunet/hello", ["/broadcast"], NOW) == (leaf.key,)


def test_token_store_size_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("capabilities.anchor.rules.context.SUBJECTS_MAX", 2)
    monkeypatch.setattr("capabilities.anchor.rules.context.TOKENS_PER_SUBJECT_MAX", 3)
    state = context()
    for subject in ("actor", "eve", "bob"):
        for _ in range(5):
            state.consume(DIDS["unit"], blob(make_token("unit", subject, "/x", action="invoke")), NOW)
    assert state.sweep(LATER + 1) == 6


def test_saved_context_keeps_its_anchors() -> None:
    gone = make_token("node", "bob", "/dms")
    state = context(roots=[DIDS["org"]], require=[make_token("node", "org", "/dms")], revoked=["bare key"])
    state.add_roots(
        revoke=[issue_revocation(KEYS["node"], gone)], provide=[make_token("org", "node", "/dms")], now_ns=NOW
    )
    saved = state.anchors.document(DIDS["node"])
    did, anchors = parse_context(saved, NOW)
    assert did == DIDS["node"]
    assert (anchors.roots, anchors.require, anchors.provide) == (
        state.roots,
        state.anchors.require,
        state.anchors.provide,
    )
    assert set(anchors.revoked) == {gone.key}
    old = {"DID": saved["did"], "Roots": saved["roots"], "Require": saved["require"], "Provide": None}
    did, anchors = parse_context(old, NOW)
    assert (anchors.roots, anchors.require) == (state.roots, state.anchors.require)
    assert (anchors.provide, dict(anchors.revoked)) == ((), {})
    assert parse_context(saved, LATER + 1)[1].require == ()
    malformed: list[Any] = [None, [], {"roots": 5}, {"did": 5}, {"require": []}, {"require": {"tok": [5]}}]
    for broken in malformed:
        with pytest.raises(TokenError):
            parse_context(broken, NOW)


class TestPermits:
    """Invocations inside the site."""

    def test_own_did_and_roots_are_allowed_without_a_token(self) -> None:
        state = context(roots=[DIDS["org"]])
        assert decide_access(state, DIDS["node"], "/dms", (), NOW).allowed
        assert decide_access(state, DIDS["org"], "/dms", (), NOW).allowed
        assert not decide_access(state, DIDS["eve"], "/dms", (), NOW).allowed

    @pytest.mark.parametrize("action", ["delegate", "invoke"])
    def test_own_token_allows_only_its_subject_and_capability(self, action: str) -> None:
        held = make_token("node", "bob", "/dms/node", action=action)
        decision = decide_access(context(), DIDS["bob"], ASKED, [held], NOW)
        assert decision.allowed
        assert decision.token_keys == (held.key,)
        assert decision.token == held
        assert not decide_access(context(), DIDS["bob"], "/dms/deployment", [held], NOW).allowed
        assert not decide_access(context(), DIDS["eve"], ASKED, [held], NOW).allowed
        assert not decide_access(context(), DIDS["bob"], ASKED, [held], LATER + 1).allowed
        assert not decide_access(context(revoked=[held.key]), DIDS["bob"], ASKED, [held], NOW).allowed

    def test_foreign_token_counts_only_if_its_issuer_is_trusted(self) -> None:
        held = make_token("org", "bob", "/dms")
        assert decide_access(requiring(), DIDS["bob"], ASKED, [held], NOW).allowed
        assert decide_access(context(roots=[DIDS["org"]]), DIDS["bob"], ASKED, [held], NOW).allowed
        refused = decide_access(context(), DIDS["bob"], ASKED, [held], NOW)
        assert "trusts no issuer" in refused.why

    @pytest.mark.parametrize(
        ("held", "why"),
        [
            (make_token("node", "bob", "/dms", action="broadcast"), "holds no token"),
            (make_token("node", "bob", "/dms", audience="eve"), "for use at"),
            (sign_as("eve", make_token("node", "bob", "/dms")), "signature"),
            (make_token("node", "bob", "/public"), "covers only /public"),
            (make_token("node", "bob"), "covers only nothing"),
        ],
    )
    def test_unsuitable_token_is_denied_with_a_reason(self, held: Token, why: str) -> None:
        decision = decide_access(context(), DIDS["bob"], ASKED, [held], NOW)
        assert not decision.allowed
        assert why in decision.why

    def test_broadcast_needs_a_token_for_its_topic(self) -> None:
        def may(topic: str, held: Token) -> AccessDecision:
            return decide_access(context(), DIDS["bob"], "/broadcast/status", [held], NOW, topic=topic)

        for action in ("delegate", "broadcast"):
            held = make_token("node", "bob", "/broadcast", action=action, topics=["/nunet/hello"])
            assert may("/nunet/hello", held).allowed
            assert may("/nunet/hello/more", held).allowed
            assert "for broadcasts on /nunet/hello, not /nunet/status" in may("/nunet/status", held).why
        assert not may("/t", make_token("node", "bob", "/broadcast", action="invoke", topics=["/t"])).allowed
        assert not may("/t", make_token("node", "bob", "/broadcast", audience="node", topics=["/t"])).allowed
