"""Verification: capabilities and topics only narrow, expiry only shortens, and every fault has its name."""

from collections.abc import Callable
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.token.rules.tokens import (
    ChainCache,
    Token,
    TokenError,
    allows_broadcast,
    allows_delegation,
    allows_invocation,
    anchor_accepts_token,
    has_issuer_in_chain,
    implies,
    is_root_issuer,
    issue_revocation,
    issue_token,
    subsumes,
    verify_token,
)
from tests.support.token_chains import DIDS, KEYS, LATER, NOW, SECOND, Wallet, make_chain, make_token, sign_as

SEGMENTS = st.lists(st.sampled_from(["dms", "node", "peers", "x"]), min_size=1, max_size=4)
PATHS = SEGMENTS.map(lambda parts: "/" + "/".join(parts)) | st.just("/")


def fault_of(leaf: Token, *, now_ns: int = NOW, revoked: frozenset[str] = frozenset()) -> TokenError:
    with pytest.raises(TokenError) as caught:
        verify_token(leaf, now_ns=now_ns, revoked=revoked)
    return caught.value


@pytest.mark.parametrize(
    ("held", "wanted", "answer"),
    [
        ("/dms/node", "/dms/node", True),
        ("/dms/node", "/dms/node/peers/ping", True),
        ("/dms/node", "/dms/nodes", False),
        ("/dms/node", "/dms", False),
        ("/dms/node/", "/dms/node/peers", False),
        ("/", "/anything", True),
        ("/", "", True),
        ("", "/dms", False),
        ("", "", False),
    ],
)
def test_path_implies_itself_and_its_subpaths(held: str, wanted: str, answer: bool) -> None:
    assert implies(held, wanted) is answer


@given(PATHS, PATHS, PATHS)
def test_capability_implication_is_a_partial_order(a: str, b: str, c: str) -> None:
    assert implies(a, a)
    assert not (implies(a, b) and implies(b, c)) or implies(a, c)
    assert not (implies(a, b) and implies(b, a)) or a == b


@given(st.lists(PATHS, max_size=3), st.lists(PATHS, max_size=3), st.integers(-2, 2), st.integers(0, 3))
def test_child_token_cannot_exceed_its_parent(
    held: list[str], wanted: list[str], later: int, depth: int
) -> None:
    parent = make_token("org", "unit", *held, topics=held, depth=depth)
    child = make_token("unit", "bob", *wanted, topics=wanted, chain=parent, expires_ns=LATER + later)
    narrower = all(any(implies(have, want) for have in held) for want in wanted)
    if narrower and later <= 0:
        verify_token(child, now_ns=NOW)
    else:
        assert fault_of(child).check in ("chain_expiry", "chain_topic", "chain_capability")


@given(st.integers(0, 4), st.integers(1, 5))
def test_depth_counts_links_to_the_root(depth: int, links: int) -> None:
    leaf = make_token("org", "org", "/", depth=depth)
    for _ in range(links):
        leaf = make_token("org", "org", "/", chain=leaf)
    if depth and links > depth:
        assert "max token depth exceeded" in fault_of(leaf).detail
    else:
        verify_token(leaf, now_ns=NOW)


def test_token_expires_one_nanosecond_after_its_expiry_time() -> None:
    leaf = make_chain()
    verify_token(leaf, now_ns=LATER)
    fault = fault_of(leaf, now_ns=LATER + 1)
    assert (fault.code, fault.status) == ("capability_expired", 403)
    assert str(LATER) in fault.detail and str(LATER + 1) in fault.detail


def test_token_with_expired_ancestor_is_rejected() -> None:
    first = make_token("org", "unit", "/dms", expires_ns=NOW - 1)
    forged = make_token("unit", "bob", "/dms", chain=first)
    assert fault_of(forged).code == "capability_expired"


TAMPERS: dict[str, Callable[[Token], Token]] = {
    "signature": lambda t: replace(t, signature=bytes(64)),
    "no signature": lambda t: replace(t, signature=b""),
    "subject": lambda t: replace(t, subject=DIDS["eve"]),
    "audience": lambda t: replace(t, audience=DIDS["eve"]),
    "capability": lambda t: replace(t, capabilities=("/dms/node/peers", "/dms/node/x")),
    "null": lambda t: replace(t, capabilities=(), capabilities_null=True),
    "topic": lambda t: replace(t, topics=("/x",)),
    "expiry": lambda t: replace(t, expires_ns=t.expires_ns - 1),
    "depth": lambda t: replace(t, depth=9),
    "nonce": lambda t: replace(t, nonce=bytes(12)),
    "action": lambda t: replace(t, action="delegate"),
    "no chain": lambda t: replace(t, chain=None),
}


CHANGES = [
    (what, position)
    for what in TAMPERS
    for position in range(3)
    if not (what == "no chain" and position == 2) and not (what == "action" and position > 0)
]


@pytest.mark.parametrize(("what", "position"), CHANGES)
def test_token_with_any_altered_link_is_rejected(what: str, position: int) -> None:
    leaf = make_chain()
    links = list(leaf.iter_chain())
    altered = TAMPERS[what](links[position])
    for child in reversed(links[:position]):
        altered = replace(child, chain=altered)
    cache = ChainCache()
    verify_token(leaf, now_ns=NOW, cache=cache)
    for known in (None, cache):
        with pytest.raises(TokenError) as caught:
            verify_token(altered, now_ns=NOW, cache=known)
        assert caught.value.code == "not_authorized"


@pytest.mark.parametrize(
    ("check", "forge"),
    [
        ("chain_capability", lambda parent: make_token("unit", "bob", "/dms", "/other", chain=parent)),
        ("chain_capability", lambda parent: make_token("unit", "bob", "/", chain=parent)),
        ("chain_topic", lambda parent: make_token("unit", "bob", "/dms", topics=["/u"], chain=parent)),
        (
            "chain_expiry",
            lambda parent: make_token("unit", "bob", "/dms", expires_ns=LATER + 1, chain=parent),
        ),
        ("chain_issuer", lambda parent: make_token("eve", "bob", "/dms", chain=parent)),
        ("chain_audience", lambda parent: make_token("unit", "bob", "/dms", chain=parent, audience="")),
        ("chain_audience", lambda parent: make_token("unit", "bob", "/dms", chain=parent, audience="eve")),
        ("chain_audience", lambda parent: make_token("unit", "bob", chain=parent, audience="eve")),
    ],
)
def test_signed_link_that_exceeds_its_parent_is_rejected(check: str, forge: Callable[[Token], Token]) -> None:
    parent = make_token("org", "unit", "/dms", topics=["/t"], audience="node")
    forged = forge(parent)
    if check != "chain_audience":
        forged = sign_as("unit" if check != "chain_issuer" else "eve", replace(forged, audience=DIDS["node"]))
    assert fault_of(forged).check == check


@pytest.mark.parametrize("action", ["invoke", "broadcast", "revoke"])
def test_parent_token_must_be_a_delegation(action: str) -> None:
    parent = make_token("org", "unit", "/dms", action=action)
    assert fault_of(make_token("unit", "bob", "/dms", chain=parent)).check == "chain_action"


def test_signature_by_another_key_is_rejected() -> None:
    assert fault_of(sign_as("eve", make_token("org", "unit", "/dms"))).check == "signature"


def test_issuer_without_public_key_is_rejected() -> None:
    forged = replace(make_token("org", "unit", "/dms"), issuer="did:web:example.org")
    assert fault_of(forged).check == "issuer"


@pytest.mark.parametrize("position", [0, 1, 2])
def test_revocation_applies_to_cached_chains(position: int) -> None:
    leaf, cache = make_chain(), ChainCache()
    verify_token(leaf, now_ns=NOW, cache=cache)
    revoked = {list(leaf.iter_chain())[position].key}
    with pytest.raises(TokenError) as caught:
        verify_token(leaf, now_ns=NOW, revoked=revoked, cache=cache)
    assert caught.value.check == "revoked"
    verify_token(leaf, now_ns=NOW, revoked={"other"}, cache=cache)


def test_expiry_applies_to_cached_chains() -> None:
    leaf, cache = make_chain(), ChainCache()
    verify_token(leaf, now_ns=NOW, cache=cache)
    with pytest.raises(TokenError):
        verify_token(leaf, now_ns=LATER + 1, cache=cache)


def test_revocation_is_valid_when_signed_by_its_issuer_and_not_expired() -> None:
    parent = make_token("org", "unit", "/dms")
    revocation = issue_revocation(KEYS["org"], parent)
    verify_token(revocation, now_ns=NOW, revoked={revocation.key})
    assert fault_of(sign_as("eve", revocation)).check == "signature"
    assert fault_of(revocation, now_ns=LATER + 1).code == "capability_expired"


def test_verification_cache_is_bounded_and_stores_no_invalid_token() -> None:
    cache = ChainCache(size=4)
    for _ in range(10):
        verify_token(make_chain(), now_ns=NOW, cache=cache)
    assert len(cache) == 4
    cache.clear()
    bad = sign_as("eve", make_token("org", "unit", "/dms"))
    with pytest.raises(TokenError):
        verify_token(bad, now_ns=NOW, cache=cache)
    assert len(cache) == 0


def test_invocation_must_match_subject_audience_and_capability() -> None:
    leaf = make_chain("/dms/node/peers")
    assert allows_invocation(leaf, DIDS["actor"], DIDS["nodeid"], "/dms/node/peers/ping")
    assert not allows_invocation(leaf, DIDS["eve"], DIDS["nodeid"], "/dms/node/peers")
    assert not allows_invocation(leaf, DIDS["actor"], DIDS["eve"], "/dms/node/peers")
    assert not allows_invocation(leaf, DIDS["actor"], DIDS["nodeid"], "/dms/node")
    assert not allows_invocation(
        replace(leaf, action="delegate"), DIDS["actor"], DIDS["nodeid"], "/dms/node/peers"
    )
    assert allows_invocation(replace(leaf, audience=""), DIDS["actor"], DIDS["eve"], "/dms/node/peers")


def test_broadcast_must_match_topic_and_capability() -> None:
    leaf = make_token("bob", "actor", "/broadcast", action="broadcast", topics=["/nunet"])
    assert allows_broadcast(leaf, DIDS["actor"], "/nunet/hello", "/broadcast/hello")
    assert not allows_broadcast(leaf, DIDS["actor"], "/other", "/broadcast/hello")
    assert not allows_broadcast(leaf, DIDS["actor"], "/nunet/hello", "/dms")
    assert not allows_broadcast(leaf, DIDS["eve"], "/nunet/hello", "/broadcast/hello")
    assert not allows_broadcast(replace(leaf, audience=DIDS["node"]), DIDS["actor"], "/nunet", "/broadcast")


@pytest.mark.parametrize(
    ("depth", "action", "answer"),
    [
        (0, "delegate", True),
        (1, "delegate", False),
        (1, "invoke", True),
        (2, "delegate", True),
        (2, "broadcast", True),
    ],
)
def test_delegation_needs_remaining_depth(depth: int, action: str, answer: bool) -> None:
    parent = make_token("org", "unit", "/dms", depth=depth)
    wanted = {
        "audience": "",
        "topics": (),
        "expires_ns": LATER,
        "capabilities": ("/dms/x",),
        "action": action,
    }
    assert allows_delegation(parent, issuer=DIDS["unit"], **wanted) is answer  # type: ignore[arg-type]
    assert not allows_delegation(parent, issuer=DIDS["eve"], **wanted)  # type: ignore[arg-type]
    assert not allows_delegation(parent, issuer=DIDS["unit"], **(wanted | {"expires_ns": LATER + 1}))  # type: ignore[arg-type]
    assert not allows_delegation(parent, issuer=DIDS["unit"], **(wanted | {"topics": ("/t",)}))  # type: ignore[arg-type]


def test_require_anchor_accepts_only_covered_chains() -> None:
    leaf = make_chain("/dms/node/peers")
    require = make_token("node", "org", "/dms", expires_ns=LATER)
    assert anchor_accepts_token(require, leaf)
    assert not anchor_accepts_token(make_token("node", "eve", "/dms"), leaf)
    assert not anchor_accepts_token(make_token("node", "org", "/public"), leaf)
    assert not anchor_accepts_token(make_token("node", "org", "/dms", expires_ns=LATER - 1), leaf)
    assert not anchor_accepts_token(make_token("node", "org", "/dms", audience="eve"), leaf)
    assert anchor_accepts_token(make_token("node", "org", "/dms", audience="nodeid"), leaf)
    assert anchor_accepts_token(make_token("node", "org", "/dms", depth=2), leaf)
    assert not anchor_accepts_token(make_token("node", "org", "/dms", depth=1), leaf)
    assert not anchor_accepts_token(make_token("node", "org", "/dms", action="invoke"), leaf)
    assert not anchor_accepts_token(
        require, make_token("org", "actor", "/dms", topics=["/t"], action="invoke")
    )


def test_chain_reports_its_issuers_and_root() -> None:
    leaf = make_chain()
    assert all(has_issuer_in_chain(leaf, DIDS[name]) for name in ("org", "unit", "bob"))
    assert not has_issuer_in_chain(leaf, DIDS["actor"])
    assert is_root_issuer(leaf, DIDS["org"])
    assert not is_root_issuer(leaf, DIDS["bob"])


def test_subsumption_compares_topics() -> None:
    wide = make_token("org", "unit", "/dms", topics=["/a", "/b"], expires_ns=LATER + SECOND)
    assert subsumes(wide, make_token("org", "unit", "/dms/node", topics=["/a"]))
    assert not subsumes(wide, make_token("org", "unit", "/dms/node", topics=["/c"]))
    assert not subsumes(wide, make_token("org", "unit", "/x"))
    assert not subsumes(wide, make_token("org", "bob", "/dms"))
    assert not subsumes(make_token("org", "unit", "/dms"), wide)
    assert not subsumes(make_token("org", "unit", "/dms", depth=1), make_token("org", "unit", "/dms"))


def test_chain_signed_with_ethereum_keys_has_a_size_limit() -> None:
    """Their hash takes long, and a stranger says over how much it goes."""
    wallet = Wallet()
    did = encode_did_key(wallet.public)

    def link(parent: Token | None, paths: int) -> Token:
        return issue_token(
            wallet,
            action="delegate",
            subject=did,
            capabilities=[f"/dms/{number:040}" for number in range(paths)],
            expires_ns=LATER,
            chain=parent,
        )

    leaf = link(link(None, 20), 20)
    sizes = [len(one.signed_bytes()) for one in leaf.iter_chain()]
    assert sum(sizes) < NUMBERS.token_wallet_max_bytes
    verify_token(leaf, now_ns=NOW)
    longer = link(leaf, 20)
    assert len(longer.signed_bytes()) < NUMBERS.token_wallet_max_bytes
    assert fault_of(longer).check == "size"
    # What has been seen before makes no difference.
    cache = ChainCache()
    verify_token(leaf, now_ns=NOW, cache=cache)
    with pytest.raises(TokenError, match="are allowed"):
        verify_token(longer, now_ns=NOW, cache=cache)
    assert fault_of(link(None, 90)).check == "size"
