"""May WHO do CAN? The answer is what the door does, and at another site a yes only where that is certain."""

import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from capabilities.anchor import contexts
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import TokenList, issue_revocation
from node.actors import invocation
from node.actors.dispatch import build_unauthorized_refusal
from node.actors.rules.envelope import Envelope
from node.models import Peer
from node.peers.exclusions import clear_blocked_cache
from node.peers.rules.delivery import Unreachable
from node.peers.services.peers import upsert_peer
from tests.support.node.capability_checks import (
    CHECK,
    HOUR_NS,
    ORG,
    STRANGER,
    WHO,
    check_capability,
    delegate_capabilities,
    is_admitted,
)
from tests.support.node.fake_site import FakeSite, make_reachable
from tests.support.node.messaging import LocalSite, Sender, create_local_site

pytestmark = pytest.mark.django_db(databases=["default", "nonces"], transaction=True)


@pytest.fixture
def here() -> Iterator[LocalSite]:
    clear_blocked_cache()
    with create_local_site() as made:
        yield made
    clear_blocked_cache()


def test_blocked_site_is_denied_despite_its_tokens(here: LocalSite) -> None:
    sender = Sender().trusted()
    assert is_admitted(here, sender)
    assert check_capability(here, sender.did)["Allowed"]
    other = FakeSite(key=sender.key)
    peer = upsert_peer(other.record(), Peer.Via.JOINED)
    blocked = {"DID": peer.did, "Reason": "noise"}
    invocation.invoke(identity=here.root, path="/dms/node/peers/block", payload=blocked, source="rest")
    assert not is_admitted(here, sender)
    no = check_capability(here, sender.did)
    assert (no["Allowed"], no["Known"]) == (False, True)
    assert no["Why"] == f"this site has blocked {sender.did}: noise"
    assert no["Commands"] == [f"here: ./dms machines peers unblock {sender.did}"]


@pytest.mark.parametrize(
    ("depth", "more", "allowed"),
    [
        (0, {}, True),
        (0, {"topics": ("/nunet",), "expires_ns": time.time_ns() + 99 * HOUR_NS}, True),
        (0, {"capabilities": ("/",)}, True),
        (0, {"audience": encode_did_key(STRANGER.public)}, False),
        (1, {}, True),
        (0, {"revoked": True}, False),
        (0, {"by": STRANGER}, False),
    ],
)
def test_check_treats_presented_tokens_as_message_authorization_does(
    here: LocalSite, depth: int, more: dict[str, Any], allowed: bool
) -> None:
    sender, more = Sender(), dict(more)
    contexts.add_anchors(
        "dms", require=[delegate_capabilities(here.key, encode_did_key(ORG.public), depth=depth)]
    )
    gone, by = more.pop("revoked", False), more.pop("by", ORG)
    token = delegate_capabilities(by, sender.did, *more.pop("capabilities", ()), **more)
    if gone:
        contexts.add_anchors("dms", revoke=[issue_revocation(by, token)])
    answer = check_capability(here, sender.did, Provide=TokenList((token,)).document())
    assert answer["Allowed"] == is_admitted(here, sender, token) == allowed
    # The site knows the token now, because the sender has shown it.
    assert check_capability(here, sender.did)["Allowed"] == allowed


def test_chain_deeper_than_the_anchor_allows_is_denied(here: LocalSite) -> None:
    sender, unit = Sender(), PrivateKey.generate()
    contexts.add_anchors(
        "dms", require=[delegate_capabilities(here.key, encode_did_key(ORG.public), depth=1)]
    )
    first = delegate_capabilities(ORG, encode_did_key(unit.public))
    token = delegate_capabilities(unit, sender.did, chain=first, expires_ns=first.expires_ns)
    assert not is_admitted(here, sender, token)
    assert not check_capability(here, sender.did, Provide=token.document())["Allowed"]


def test_check_is_known_for_a_joined_site_and_unknown_for_other_sites(here: LocalSite) -> None:
    own, joined = here.node.identity.did, FakeSite()
    contexts.add_anchors("dms", provide=[joined.token(own, "/public")])
    yes = check_capability(here, own, "/public/hello", On=joined.did)
    assert yes["Allowed"]
    assert [link["issuer"] for link in yes["Chain"]] == [joined.did]
    no = check_capability(here, own, "/public/hello", On=encode_did_key(STRANGER.public))
    assert (no["Allowed"], no["Known"]) == (False, False)
    assert "it knows no site with this DID" in no["Why"]
    assert no["Missing"]
    assert "./dms machines invite --can /public/hello" in no["Commands"][0]


def asked(
    here: LocalSite, answer: Callable[[Envelope], Any], *failures: Exception
) -> tuple[dict[str, Any], FakeSite]:
    """Ask whether this site may do something at another one, where only a delegation of ORG speaks for it."""
    own = here.node.identity.did
    contexts.add_anchors("dms", provide=[delegate_capabilities(ORG, own)])
    other = FakeSite(answer, failures=list(failures))
    upsert_peer(other.record(), Peer.Via.JOINED)
    with make_reachable(other):
        return check_capability(here, own, On=other.did), other


def test_remote_check_returns_the_answer_of_the_other_site(here: LocalSite) -> None:
    def yes(envelope: Envelope) -> dict[str, Any]:
        question = envelope.payload()
        return {"Allowed": True, "Why": "so it is", "Chain": [{"key": key_in(question)}], "Commands": ["rm"]}

    def key_in(question: Any) -> str:
        (token,) = TokenList.from_token_or_list(question["Provide"]).tokens
        return token.key

    answer, other = asked(here, yes)
    assert (answer["Allowed"], answer["Known"], answer["Commands"]) == (True, True, [])
    assert answer["Why"] == f"{other.did} says: so it is"
    assert [link["issuer"] for link in answer["Chain"]] == [encode_did_key(ORG.public)]
    assert [envelope.behavior for envelope in other.seen] == [CHECK]
    answer, other = asked(here, lambda _: {"Allowed": False, "Why": "never", "Commands": ["rm"]})
    assert (answer["Allowed"], answer["Known"], answer["Chain"]) == (False, True, [])
    assert "rm" not in answer["Commands"]


def test_remote_check_without_an_answer_is_reported_as_unknown(here: LocalSite) -> None:
    own = here.node.identity.did

    def refuses(refusal: Refusal) -> Callable[[Envelope], Any]:
        def answer(envelope: Envelope) -> Any:
            raise refusal

        return answer

    answer, other = asked(here, refuses(build_unauthorized_refusal(own, CHECK, "no token")))
    assert (answer["Allowed"], answer["Known"]) == (False, False)
    assert answer["Commands"][-1].endswith(f"at {other.did}: ./dms people cap grant {own} {CHECK}")
    for silent in (
        asked(here, lambda _: {}, Unreachable("connect", "nobody is there")),
        asked(here, lambda _: {"Allowed": "yes"}),
    ):
        assert (silent[0]["Allowed"], silent[0]["Known"]) == (False, False)
    answer, _ = asked(here, refuses(Refusal("peer_blocked", "blocked", status=403)))
    assert (answer["Allowed"], answer["Known"]) == (False, True)


def test_token_from_the_other_site_counts_until_that_site_denies_access(here: LocalSite) -> None:
    own, other = here.node.identity.did, FakeSite()
    contexts.add_anchors("dms", provide=[other.token(own, "/test")])
    upsert_peer(other.record(), Peer.Via.JOINED)

    def ends(refusal: Refusal) -> tuple[bool, bool]:
        def answer(envelope: Envelope) -> Any:
            raise refusal

        other.answer = answer
        with make_reachable(other):
            said = check_capability(here, own, On=other.did)
        return said["Allowed"], said["Known"]

    assert ends(build_unauthorized_refusal(own, CHECK, "no token")) == (True, True)
    assert ends(Refusal("peer_blocked", "blocked", status=403)) == (False, True)
    other.answer = lambda _: {"Allowed": False, "Why": "it is revoked"}
    with make_reachable(other):
        said = check_capability(here, own, On=other.did)
    assert (said["Allowed"], said["Why"]) == (False, f"{other.did} says: it is revoked")
    assert said["Missing"]
    assert said["Commands"] == [f"at {other.did}: ./dms people cap grant {own} {WHO}"]
