"""Capabilities through the door: contexts shown, anchors all or nothing, roots never, grants only of what one holds."""

import json
import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities import selectors, services
from capabilities.anchor import contexts
from capabilities.anchor.rules.context import decide_access
from capabilities.key.custody import get_keystore_path, read_keystore_passphrase
from capabilities.key.rules import keystore
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Anchor, AuditEntry, Identity
from capabilities.models import Token as TokenRow
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.api_scope import ApiTokenScope
from capabilities.token.rules.chains import ChainCache
from capabilities.token.rules.tokens import (
    Token,
    TokenError,
    TokenList,
    issue_revocation,
    issue_token,
    issue_waiver,
    verify_token,
)
from capabilities.token.services import renew_grant
from node.actors import invocation
from tests.support.node.messaging import LocalSite, create_local_site

pytestmark = pytest.mark.django_db
HOUR_NS = 3600 * 10**9
ORG, EVE = PrivateKey.generate(), PrivateKey.generate()
PEERS = "/dms/node/peers"


@pytest.fixture
def here() -> Iterator[LocalSite]:
    with create_local_site() as made:
        yield made


def call(invoker: Identity, path: str, **request: Any) -> dict[str, Any]:
    return invocation.invoke(identity=invoker, path=path, payload=request, source="rest").wire()


def listed(*found: Token) -> dict[str, Any]:
    return TokenList(found).document()


def signed(key: PrivateKey, subject: str, *paths: str, **more: Any) -> Token:
    more.setdefault("expires_ns", time.time_ns() + HOUR_NS)
    return issue_token(key, action="delegate", subject=subject, capabilities=paths, **more)


def refused(invoker: Identity, path: str, **request: Any) -> Refusal:
    with pytest.raises(Refusal) as caught:
        call(invoker, path, **request)
    return caught.value


def test_anchoring_is_atomic_and_a_message_cannot_add_a_root(here: LocalSite) -> None:
    good = signed(here.key, encode_did_key(ORG.public), PEERS)
    given = signed(ORG, here.node.identity.did, "/dms")
    altered = replace(given, capabilities=("/",))
    fault = refused(here.root, "/dms/cap/anchor", Require=listed(good), Provide=listed(altered))
    assert "signature" in fault.detail
    root = refused(here.root, "/dms/cap/anchor", Root=[{"uri": encode_did_key(EVE.public)}])
    assert (root.code, root.status, root.reasons[0].path) == ("root_not_by_message", 403, "Root")
    roots = set(Anchor.objects.values_list("kind", flat=True))
    assert roots == {"root"}
    assert call(here.root, "/dms/cap/anchor", Require=listed(good), Provide=given.document())["OK"]
    shown = call(here.root, "/dms/cap/list")
    assert shown["Require"] == listed(good)
    assert shown["Provide"] == listed(given)
    assert shown["Roots"] == [{"uri": here.root.did}]
    assert shown["DID"] == {"uri": here.node.identity.did}
    malformed = refused(here.root, "/dms/cap/require/anchor", Token={"tok": [{"dms": {"act": "eat"}}]})
    assert malformed.reasons[0].path == "Token"
    assert AuditEntry.objects.filter(path="/dms/cap/anchor", outcome="allowed").count() == 1


def test_revocation_immediately_invalidates_derived_tokens(here: LocalSite) -> None:
    trusted = signed(here.key, encode_did_key(ORG.public), "/dms", expires_ns=time.time_ns() + 2 * HOUR_NS)
    call(here.root, "/dms/cap/require/anchor", Token=listed(trusted))
    given = signed(ORG, encode_did_key(EVE.public), "/dms/node")
    derived = signed(EVE, here.person.did, PEERS, chain=given, expires_ns=given.expires_ns)
    context = selectors.get_site_context()
    assert decide_access(context, here.person.did, PEERS, [derived], time.time_ns()).allowed
    revocation = issue_revocation(ORG, given)
    call(here.root, "/dms/cap/revoke/anchor", Token=listed(revocation))
    context = selectors.get_site_context()
    decision = decide_access(context, here.person.did, PEERS, [derived], time.time_ns())
    assert not decision.allowed
    assert "revoked" in decision.why
    foreign = replace(revocation, issuer=encode_did_key(EVE.public))
    assert "signature" in refused(here.root, "/dms/cap/revoke/anchor", Token=listed(foreign)).detail


def test_waiving_a_token_invalidates_it_and_its_derived_tokens(here: LocalSite) -> None:
    services.grant_capabilities(
        here.node.identity, here.person.did, ["/dms/cap", "/dms/node"], timedelta(days=1)
    )
    row = TokenRow.objects.latest("pk")
    call(here.person, "/dms/cap/delegate", Subject=encode_did_key(EVE.public), Capabilities=[PEERS])
    eve = services.ensure_peer_identity(encode_did_key(EVE.public))
    assert refused(here.root, "/dms/cap/waive", ID=row.pk).status == 404
    (waiver,) = TokenList.from_document(call(here.person, "/dms/cap/waive", ID=row.pk)["Token"]).tokens
    # Other releases take it for the revocation of a token that nobody issued.
    verify_token(waiver, now_ns=time.time_ns())
    assert (waiver.action, waiver.issuer, waiver.subject) == ("revoke", row.subject, row.issuer)
    assert not TokenRow.objects.filter(issuer=waiver.issuer, subject=waiver.subject).exists()
    assert not services.authorize(here.person, PEERS).allowed
    assert "given up" in services.authorize(eve, PEERS).why
    row.refresh_from_db()
    assert row.revoked_at


def test_token_from_another_site_can_be_waived_and_received_waivers_apply(here: LocalSite) -> None:
    given = signed(ORG, here.node.identity.did, "/dms/node")
    call(here.root, "/dms/cap/provide/anchor", Token=listed(given))
    call(here.root, "/dms/cap/waive", Key=given.key)
    assert not selectors.get_site_context().anchors.provide
    assert "given up" in refused(here.root, "/dms/cap/provide/anchor", Token=listed(given)).detail
    # Another site gives up what this one granted to it.
    token = services.grant_capabilities(
        here.node.identity, encode_did_key(EVE.public), [PEERS], timedelta(days=1)
    )
    with pytest.raises(TokenError, match="who holds the token"):
        issue_waiver(ORG, token)
    eve = services.ensure_peer_identity(encode_did_key(EVE.public))
    assert services.authorize(eve, PEERS).allowed
    call(here.root, "/dms/cap/revoke/broadcast", Token=listed(issue_waiver(EVE, token)))
    assert not services.authorize(eve, PEERS).allowed


def test_only_roots_grant_as_the_node_and_others_delegate_only_what_they_hold(here: LocalSite) -> None:
    subject = encode_did_key(EVE.public)
    services.grant_capabilities(
        here.node.identity, here.person.did, ["/dms/cap", "/dms/node"], timedelta(days=1)
    )
    assert refused(here.person, "/dms/cap/grant", Subject=subject, Capabilities=["/"]).status == 403
    too_much = refused(here.person, "/dms/cap/delegate", Subject=subject, Capabilities=["/dms"])
    assert too_much.code == "not_authorized"
    assert "/dms/cap, /dms/node" in too_much.detail
    made = call(
        here.person, "/dms/cap/delegate", Subject=subject, Capabilities=[PEERS], LifetimeSeconds=10**9
    )
    (token,) = TokenList.from_document(made["Token"]).tokens
    assert token.issuer == here.person.did
    assert token.chain is not None
    assert token.expires_ns <= token.chain.expires_ns
    eve = services.ensure_peer_identity(subject)
    assert services.authorize(eve, f"{PEERS}/list").allowed
    assert not services.authorize(eve, "/dms/node/hardware").allowed
    # To trust somebody for what one may not do would be a way to do it.
    own = signed(EVE, here.person.did, "/")
    assert refused(here.person, "/dms/cap/require/anchor", Token=listed(own)).status == 403
    # Eve's token ends when the token on which it rests is revoked.
    row = TokenRow.objects.get(subject=here.person.did, capabilities=["/dms/cap", "/dms/node"])
    assert refused(here.person, "/dms/cap/revoke", ID=row.pk).status == 404
    assert call(here.root, "/dms/cap/revoke", ID=row.pk)["Token"]["tok"]
    assert not services.authorize(eve, f"{PEERS}/list").allowed


def test_root_can_delegate_a_capability_granted_by_another_site(here: LocalSite) -> None:
    subject, node = encode_did_key(EVE.public), here.node.identity.did
    given = signed(ORG, node, "/dms/node", audience=encode_did_key(ORG.public))
    wide = signed(ORG, node, "/dms/node", "/dms/deployment")
    call(here.root, "/dms/cap/provide/anchor", Token=listed(given, wide))
    asked = {"Subject": subject, "Capabilities": [PEERS], "Anchor": wide.key}
    made = call(here.root, "/dms/cap/delegate", **asked, Depth=1)
    (token,) = TokenList.from_document(made["Token"]).tokens
    verify_token(token, now_ns=time.time_ns())
    assert (token.issuer, token.subject, token.chain, token.depth) == (node, subject, wide, 1)
    assert token.expires_ns == wide.expires_ns
    row = TokenRow.objects.get(subject=subject)
    with pytest.raises(Refusal, match="none of these lasts longer"):
        renew_grant(row)
    # It is taken back here like any other.
    call(here.root, "/dms/cap/revoke", ID=row.pk)
    assert token.key in selectors.get_site_context().anchors.revoked

    fault = refused(
        here.root, "/dms/cap/delegate", **asked | {"Capabilities": [PEERS, "/x"]}, LifetimeSeconds=7200
    )
    assert [reason.path for reason in fault.reasons] == ["LifetimeSeconds", "Capabilities"]
    assert refused(here.root, "/dms/cap/delegate", **asked | {"Anchor": "a#b#c"}).status == 404
    services.grant_capabilities(here.node.identity, here.person.did, ["/dms"], timedelta(days=1))
    assert refused(here.person, "/dms/cap/delegate", **asked).status == 403
    # What is for use at one site alone stays so: it is listed, and lets nobody in here.
    made = call(here.root, "/dms/cap/delegate", **asked | {"Anchor": given.key})
    assert TokenList.from_document(made["Token"]).tokens[0].audience == given.audience
    kept = TokenRow.objects.filter(subject=subject).order_by("pk")
    assert list(kept.values_list("context", flat=True)) == ["dms", "dms"]


def test_api_token_cannot_delegate_beyond_its_scope_or_expiry(here: LocalSite) -> None:
    services.grant_capabilities(
        here.node.identity, here.person.did, ["/dms/cap", "/dms/node"], timedelta(days=9)
    )
    until = timezone.now() + timedelta(hours=1)
    person = services.apply_api_scope(here.person, ApiTokenScope(("/dms/cap/delegate", PEERS), until=until))
    asked = {"Subject": encode_did_key(EVE.public), "LifetimeSeconds": 86_400.0}
    fault = refused(person, "/dms/cap/delegate", Capabilities=["/dms/node/hardware"], **asked)
    assert "the API token in use covers only" in fault.detail
    made = call(person, "/dms/cap/delegate", Capabilities=[PEERS], **asked)
    (token,) = TokenList.from_document(made["Token"]).tokens
    assert token.expires_ns <= until.timestamp() * 10**9


def test_denied_check_suggests_a_command_that_grants_the_access(here: LocalSite) -> None:
    eve = encode_did_key(EVE.public)
    asked = {"Who": eve, "Can": PEERS}
    no = call(here.root, "/dms/cap/check", **asked)
    assert not no["Allowed"]
    assert no["Commands"] == [f"here: ./dms people cap grant {eve} {PEERS}"]
    call(here.root, "/dms/cap/grant", Subject=eve, Capabilities=["/dms/node"], Depth=3)
    yes = call(here.root, "/dms/cap/check", **asked)
    assert yes["Allowed"]
    assert [link["holds"] for link in yes["Chain"]] == [True]
    assert yes["Chain"][0]["depth"] == 3
    services.grant_capabilities(here.node.identity, here.person.did, ["/dms/cap"], timedelta(days=1))
    assert refused(here.person, "/dms/cap/check", **asked).hint.endswith(here.person.did)
    assert call(here.person, "/dms/cap/check", Who=here.person.did, Can="/dms/cap/list")["Allowed"]
    assert refused(here.root, "/dms/cap/check", Who="did:key:zz", Can=PEERS).reasons[0].path == "Who"
    there = call(here.root, "/dms/cap/check", Who=here.node.identity.did, Can=PEERS, On=eve)
    assert not there["Allowed"]
    assert f"./dms machines invite --can {PEERS}" in there["Commands"][0]


def test_contexts_of_other_keys_are_separate_and_saved_in_private_files(here: LocalSite) -> None:
    path = get_keystore_path("alice")
    keystore.write_keystore(path, keystore.seal_key("alice", ORG, read_keystore_passphrase()))
    try:
        made = contexts.create_context("alice")
        assert made.did == encode_did_key(ORG.public)
        given = signed(EVE, made.did, "/dms", "/a&b/ü")
        contexts.add_anchors("alice", roots=[encode_did_key(EVE.public)], provide=[given])
        # They say nothing about what the node lets anybody do.
        assert not services.authorize(
            services.ensure_peer_identity(encode_did_key(EVE.public)), "/dms/node"
        ).allowed
        assert refused(here.person, "/dms/cap/list", Context="alice").status in (403, 404)
        assert call(here.root, "/dms/cap/list", Context="alice")["Provide"] == listed(given)
        for _ in range(8):
            file = contexts.context_save("alice")
        assert oct(file.stat().st_mode & 0o777) == "0o600"
        assert len(list(file.parent.glob("alice.cap*"))) == 1 + 5
        saved = json.loads(file.read_bytes())
        # As the reference writes it, byte for byte.
        assert '"/a\\u0026b/ü"'.encode() in file.read_bytes()
        assert list(saved) == ["did", "roots", "require", "provide", "revoke"]
        assert contexts.remove_anchors("alice", roots=[encode_did_key(EVE.public)], provide=[given]) == 2
        assert not Anchor.objects.filter(context="alice").exists()
        # As older files of the reference are: capitals, and lists missing.
        older = {
            name.capitalize(): value for name, value in saved.items() if name not in ("revoke", "require")
        }
        older["DID"] = older.pop("Did")
        held = contexts.context_load("alice", json.dumps(older).encode())
        assert held.provide == (given,)
        assert held.roots == {encode_did_key(EVE.public)}
        with pytest.raises(Refusal, match="the file belongs to"):
            contexts.context_load("dms", file.read_bytes())
        with pytest.raises(Refusal, match="there is a context alice already"):
            contexts.create_context("alice")
        with pytest.raises(Refusal, match="cannot be the name"):
            contexts.create_context("../alice")
        with pytest.raises(Refusal) as unknown:
            contexts.load_context("nobody")
        assert "existing contexts: dms, user, alice" in unknown.value.hint
    finally:
        path.unlink()
        for old in path.parent.parent.glob("cap/alice.cap*"):
            old.unlink()


def test_user_context_is_created_on_first_use(here: LocalSite) -> None:
    path = get_keystore_path(keystore.USER)
    path.unlink(missing_ok=True)
    assert contexts.list_context_names() == ["dms", "user"]
    try:
        # A question about somebody else's key makes nothing.
        call(
            here.root,
            "/dms/cap/check",
            Who=encode_did_key(EVE.public),
            Can=PEERS,
            On=encode_did_key(ORG.public),
        )
        assert not path.exists()
        did = call(here.root, "/dms/cap/list", Context="user")["DID"]["uri"]
        assert did == encode_did_key(
            keystore.unseal_key(keystore.read_keystore(path), read_keystore_passphrase()).public
        )
        contexts.add_anchors("user", roots=[encode_did_key(EVE.public)])
        assert (
            contexts.load_context("user").did
            == did
            == encode_did_key(contexts.load_context_signer("user").public)
        )
        assert contexts.list_context_names() == ["dms", "user"]
        assert [file.name for file in path.parent.glob("*user*")] == [path.name]
    finally:
        path.unlink(missing_ok=True)


def test_a_thousand_revocations_are_anchored_in_one_request(here: LocalSite) -> None:
    given = [signed(ORG, encode_did_key(EVE.public), "/dms") for _ in range(1000)]
    contexts.add_anchors("dms", revoke=[issue_revocation(ORG, one) for one in given])
    context = selectors.get_site_context()
    assert len(context.anchors.revoked) == 1000
    for one in (given[0], given[-1]):
        with pytest.raises(TokenError, match="revoked"):
            verify_token(one, now_ns=time.time_ns(), revoked=context.anchors.revoked, cache=ChainCache())
