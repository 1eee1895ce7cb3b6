"""Who was ended stays out, whatever others gave it, until it is invited again; `cap check` says the same."""

import time
from datetime import timedelta
from importlib import import_module
from typing import Any

import pytest
from django.apps import apps

from capabilities import services
from capabilities.anchor import contexts
from capabilities.models import Anchor
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import Token, issue_token
from node.models import Peer
from node.peers.selectors.live_status import take_network_snapshot
from node.peers.selectors.peers import build_peer_rows
from tests.support.node.fake_site import FakeSite, make_reachable
from tests.support.node.invitations import accept_invitation, create_invitation, invoke
from tests.support.node.messaging import LocalSite
from tests.support.node.pools import send_with_token

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
HELLO, WHO, CHECK, END = "/public/hello", "/test/who", "/dms/cap/check", "/dms/node/peers/end"
HOUR_NS = 3600 * 10**9


def given(by: FakeSite, to: FakeSite, chain: Token | None = None) -> Token:
    """Return what a site lets another do in its network."""
    return issue_token(
        by.key,
        action="delegate",
        subject=to.did,
        capabilities=("/public", "/broadcast", "/test"),
        topics=("/test",),
        expires_ns=chain.expires_ns if chain else time.time_ns() + HOUR_NS,
        chain=chain,
    )


def says(
    here: LocalSite, site: FakeSite, token: Token, path: str = WHO, payload: Any = None, topic: str = ""
) -> Any:
    return send_with_token(here, site, token, path, payload, topic)


def greets(here: LocalSite, site: FakeSite, token: Token) -> Any:
    return says(here, site, token, HELLO, {"Time": time.time_ns(), "Record": site.record().document()})


def allowed(here: LocalSite, who: FakeSite, path: str = WHO) -> bool:
    return bool(invoke(here.root, CHECK, Who=who.did, Can=path)["Allowed"])


@pytest.fixture
def common(here: LocalSite) -> FakeSite:
    """A site that this one has joined, and whose delegates it trusts with an anchor of its own."""
    made = FakeSite(name="common")
    accept_invitation(here, create_invitation(here, Can=["/test"]), made)
    paths = ("/public", "/broadcast", "/test")
    trust = services.grant_capabilities(
        here.node.identity, made.did, paths, timedelta(days=1), topics=["/test"]
    )
    contexts.add_anchors("dms", require=[trust])
    return made


def test_removed_peer_is_refused_despite_a_token_from_a_third_site(here: LocalSite, common: FakeSite) -> None:
    gone = FakeSite(name="gone")
    early = create_invitation(here)
    accept_invitation(here, create_invitation(here, Can=["/test"]), gone)
    token = given(common, gone)
    assert says(here, gone, token) == {"Text": gone.did}
    assert allowed(here, gone)

    invoke(here.root, END, DID=gone.did)
    for answer in (
        says(here, gone, token),
        greets(here, gone, token),
        says(here, gone, token, "/broadcast/heard", {"Text": "x"}, topic="/test/topic"),
    ):
        assert answer["type"].endswith(":peer_ended")
        assert gone.did in answer["detail"]
    assert not Peer.objects.filter(did=gone.did).exists()
    no = invoke(here.root, CHECK, Who=gone.did, Can=WHO)
    assert (no["Allowed"], no["Known"], no["Missing"]) == (False, True, "a new invitation")

    # Nor whom it has let in itself, nor by making it known here, nor by a link that was made for somebody else before.
    friend = FakeSite(name="friend")
    refused = says(here, friend, given(gone, friend, chain=token))
    assert "which this site has ended" in refused["detail"]
    with make_reachable(gone):
        reached = invoke(here.root, "/dms/node/peers/connect", Address=gone.did)
        assert (reached["Status"], gone.seen) == ("FAILED", [])
        assert "has ended its agreement" in reached["Error"]
    assert "after it had made this invitation" in accept_invitation(here, early, gone)["detail"]

    accept_invitation(here, create_invitation(here), gone)
    assert says(here, gone, token) == {"Text": gone.did}
    assert Peer.objects.get(did=gone.did).via == "invited"


def test_removed_peer_loses_root_status_even_after_a_new_invitation(here: LocalSite) -> None:
    gone = FakeSite()
    services.add_root_anchor(gone.did)
    accept_invitation(here, create_invitation(here), gone)
    assert allowed(here, gone)
    invoke(here.root, END, DID=gone.did)
    assert not allowed(here, gone)
    for give in (
        lambda: contexts.add_anchors("dms", roots=[gone.did]),
        lambda: invoke(here.root, "/dms/cap/grant", Subject=gone.did, Capabilities=["/test"]),
    ):
        with pytest.raises(Refusal, match="until it is invited again"):
            give()
    accept_invitation(here, create_invitation(here), gone)
    assert not allowed(here, gone)


def test_access_check_uses_tokens_that_the_peer_presented(here: LocalSite, common: FakeSite) -> None:
    met = FakeSite(name="met")
    assert not allowed(here, met)
    token = given(common, met)
    assert greets(here, met, token)["DID"]["uri"] == here.node.identity.did
    assert says(here, met, token) == {"Text": met.did}
    assert allowed(here, met)
    assert not allowed(here, met, "/dms/node")
    peer = Peer.objects.get(did=met.did)
    (row,) = build_peer_rows(here.root, [peer], take_network_snapshot())
    assert "/test" in dict(row["they"])
    invoke(here.root, END, DID=common.did)
    assert says(here, met, token)["type"].endswith(":not_authorized")
    assert not allowed(here, met)


def test_removed_peers_stay_removed_after_an_upgrade(here: LocalSite, common: FakeSite) -> None:
    gone, back = FakeSite(name="gone"), FakeSite(name="back")
    for site in (gone, back):
        accept_invitation(here, create_invitation(here), site)
        invoke(here.root, END, DID=site.did)
    # As an earlier release left it: one came back by what the common site gave, one was invited.
    Anchor.objects.filter(kind="ended").delete()
    greets(here, gone, given(common, gone))
    accept_invitation(here, create_invitation(here), back)
    assert Peer.objects.count() == 3
    import_module("node.migrations.0013_ended_sites").take_over(apps, None)
    assert set(Peer.objects.values_list("did", flat=True)) == {common.did, back.did}
    assert greets(here, gone, given(common, gone))["type"].endswith(":peer_ended")
    assert "DID" in greets(here, back, given(common, back))
