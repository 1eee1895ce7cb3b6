"""Why, and why not: the answer agrees with what the door decides, and what it proposes opens the door."""

from hypothesis import given, settings
from hypothesis import strategies as st

from capabilities.anchor.rules.context import CapabilityContext, decide_access
from capabilities.token.rules import access_check
from capabilities.token.rules.tokens import Token, TokenList
from tests.support.examples import count_examples
from tests.support.token_chains import DIDS, LATER, NOW, SECOND, make_token

PATHS = ("/", "/dms", "/dms/node", "/dms/node/peers", "/dms/nodes", "/public")
NAMES = ("node", "org", "bob", "eve")


def context(**more: object) -> CapabilityContext:
    return CapabilityContext(DIDS["node"], **more)  # type: ignore[arg-type]


def test_allowed_result_contains_the_granting_token() -> None:
    held = make_token("node", "bob", "/dms/node")
    answer = access_check.check_local_access(context(), DIDS["bob"], "/dms/node/peers", [held], NOW)
    assert answer.allowed
    assert answer.chain == (held,)
    assert access_check.check_local_access(context(), DIDS["node"], "/dms", [], NOW).allowed
    assert access_check.check_local_access(context(roots=[DIDS["org"]]), DIDS["org"], "/dms", [], NOW).allowed


def test_denial_names_missing_grant_and_command_to_add_it() -> None:
    state = context(require=[make_token("node", "org", "/dms")])
    answer = access_check.check_local_access(
        state, DIDS["bob"], "/dms/node", [make_token("node", "bob", "/public")], NOW
    )
    assert not answer.allowed
    assert "covers only /public" in answer.why
    assert DIDS["org"] in answer.missing
    assert answer.commands == (
        f"here: ./dms people cap grant {DIDS['bob']} /dms/node",
        f"at the site of {DIDS['org']}: ./dms people cap grant {DIDS['bob']} /dms/node",
    )
    # A person whom a require anchor names needs only their own signature.
    assert access_check.check_local_access(state, DIDS["org"], "/dms/node", [], NOW).allowed
    assert not access_check.check_local_access(state, DIDS["org"], "/public", [], NOW).allowed


def test_access_check_applies_require_anchors() -> None:
    elsewhere = context(require=[make_token("node", "org", "/dms", audience="eve")])
    assert not access_check.check_local_access(elsewhere, DIDS["org"], "/dms/node", [], NOW).allowed


def test_remote_access_is_certain_only_for_tokens_issued_by_target() -> None:
    state = CapabilityContext(DIDS["bob"])
    given_to_bob = make_token("org", "bob", "/dms", audience="node")
    own = make_token("unit", "bob", "/dms", chain=make_token("node", "unit", "/dms"))
    answer = access_check.check_remote_access(
        state, DIDS["bob"], "/dms/node", DIDS["node"], [given_to_bob, own], NOW
    )
    assert (answer.allowed, answer.known) == (True, True)
    assert answer.chain == tuple(own.iter_chain())
    third = access_check.check_remote_access(
        state, DIDS["bob"], "/dms/node", DIDS["node"], [given_to_bob], NOW
    )
    assert (third.allowed, third.known) == (False, False)
    assert third.chain == (given_to_bob,)
    assert f"only {DIDS['node']} knows" in third.why
    for can, on in (("/public", "node"), ("/dms", "org")):
        refused = access_check.check_remote_access(state, DIDS["bob"], can, DIDS[on], [given_to_bob], NOW)
        assert (refused.allowed, refused.known, refused.chain) == (False, False, ())
        assert DIDS[on] in refused.commands[0]
        assert can in refused.commands[0]
    late = access_check.check_remote_access(state, DIDS["bob"], "/dms", DIDS["node"], [own], LATER + SECOND)
    assert not late.allowed
    assert "expired" in late.why
    revoking = CapabilityContext(DIDS["bob"], revoked=[own.key])
    ended = access_check.check_remote_access(revoking, DIDS["bob"], "/dms", DIDS["node"], [own], NOW)
    assert not ended.allowed
    assert "revoked" in ended.why
    assert access_check.check_remote_access(state, DIDS["node"], "/dms", DIDS["node"], [], NOW).allowed
    # An invitation would give it to the site, and not to somebody else.
    assert (
        "./dms people cap grant"
        in access_check.check_remote_access(state, DIDS["eve"], "/dms", DIDS["node"], [], NOW).commands[0]
    )


TOKENS = st.builds(
    lambda giver, taker, path: make_token(giver, taker, path),
    st.sampled_from(NAMES),
    st.sampled_from(NAMES),
    st.sampled_from(PATHS),
)


@settings(max_examples=count_examples(300), deadline=None)
@given(
    st.lists(TOKENS, max_size=3),
    st.lists(TOKENS, max_size=2),
    st.sets(st.sampled_from(NAMES), max_size=1),
    st.sampled_from(NAMES),
    st.sampled_from(PATHS),
)
def test_access_check_agrees_with_message_authorization(
    held: list[Token], require: list[Token], roots: set[str], who: str, can: str
) -> None:
    state = context(require=require, roots=[DIDS[name] for name in roots])
    answer = access_check.check_local_access(state, DIDS[who], can, held, NOW)
    inside = decide_access(state, DIDS[who], can, held, NOW).allowed
    # A caller from outside brings a token that they signed themselves.
    own = TokenList((make_token(who, "actor", can, action="invoke"),)).encode()
    outside = state.admit(DIDS[who], DIDS["actor"], DIDS["nodeid"], (can,), own, NOW).allowed
    assert answer.allowed == (inside or (outside and any(anchor.subject == DIDS[who] for anchor in require)))
    assert answer.why
    if not answer.allowed:
        assert answer.missing
        # The first command is a grant by the node, and that is enough.
        granted = make_token("node", who, can)
        assert access_check.check_local_access(state, DIDS[who], can, [*held, granted], NOW).allowed
