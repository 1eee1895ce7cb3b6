"""`./dms cap` with contexts of keys in the keystore: what they revoke counts no longer, here and elsewhere."""

import json
import time
from collections.abc import Iterator
from datetime import timedelta

import pytest
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from capabilities.anchor.rules.context import decide_access
from capabilities.key.custody import get_keystore_path
from capabilities.key.rules import keystore
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Context, Identity, Token
from capabilities.selectors import get_site_context, list_held_tokens, select_token_by_key
from capabilities.token.rules.tokens import Token as Signed
from capabilities.token.rules.tokens import TokenList
from capabilities.token.services import list_expiring_grants
from dmsweb.accounts.models import User
from node.models import Node, NodeEvent, Outgoing, Peer
from tests.support.node.messaging import create_local_site
from tests.support.web.people import Dms
from workers.tasks import monitor

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
FRIEND = encode_did_key(PrivateKey.generate().public)
PEERS = "/dms/node/peers"


@pytest.fixture
def dms(command: Dms, monkeypatch: pytest.MonkeyPatch) -> Iterator[Dms]:
    """Run commands at a site with the contexts `org` and `me`, whose keys are cheap to unlock."""
    monkeypatch.setattr(keystore, "_N", 1024)
    with create_local_site():
        for name in ("org", "me"):
            command("cap", "new", name)
        yield command
    for name in ("org", "me"):
        get_keystore_path(name).unlink()


def test_token_revoked_by_a_context_is_denied_locally_and_announced_to_other_sites(dms: Dms) -> None:
    org, me = (dms("key", "did", name)["did"] for name in ("org", "me"))
    dms("cap", "anchor", "--root", org)
    Peer.objects.create(did=encode_did_key(PrivateKey.generate().public), name="there")
    given = {"tok": dms("cap", "grant", "-c", "org", me, "/dms")["tok"]}
    tokens = TokenList.from_document(given).tokens
    dms("cap", "anchor", "-c", "me", "--provide", json.dumps(given))
    dms("cap", "delegate", "-c", "me", FRIEND, PEERS)
    assert decide_access(get_site_context(), me, PEERS, tokens, time.time_ns()).allowed
    assert "only" in dms("cap", "revoke", "-c", "me", json.dumps(given), code=1)["detail"]
    assert not Outgoing.objects.exists()

    dms("cap", "revoke", "-c", "org", json.dumps(given))
    assert "revoked" in decide_access(get_site_context(), me, PEERS, tokens, time.time_ns()).why
    assert Outgoing.objects.get().key == tokens[0].key
    assert dms("cap", "list", "-c", "me")["provide"] == {}
    assert dms("cap", "delegate", "-c", "me", FRIEND, PEERS, code=1)["title"] == "not authorized"
    assert "revoked" in dms("cap", "anchor", "-c", "me", "--provide", json.dumps(given), code=1)["detail"]


def old(row: Token) -> Token:
    """Return the token as it is when 95 of its 100 days have passed."""
    now = timezone.now()
    Token.objects.filter(pk=row.pk).update(
        created_at=now - timedelta(days=95), expires_at=now + timedelta(days=5)
    )
    return Token.objects.get(pk=row.pk)


def test_context_grants_are_listed_and_renewed_but_give_no_access_to_this_site(dms: Dms) -> None:
    org, me = (dms("key", "did", name)["did"] for name in ("org", "me"))
    given = {"tok": dms("cap", "grant", "-c", "org", me, "/dms", "--days", "300")["tok"]}
    dms("cap", "anchor", "-c", "me", "--provide", json.dumps(given))
    dms("cap", "grant", "-c", "org", FRIEND, PEERS, "--audience", me, "--depth", "3")
    dms("cap", "delegate", "-c", "me", FRIEND, PEERS, "--days", "100")
    dms("cap", "grant", FRIEND, PEERS, "--audience", org)
    dms("cap", "anchor", "--root", org)
    assert list_held_tokens(FRIEND) == ()
    rows = [old(row) for row in Token.objects.filter(subject=FRIEND).order_by("pk")]
    assert [row.context for row in rows] == ["org", "me", "dms"]
    monitor.warn_of_expiring_grants()
    told = " ".join(NodeEvent.objects.filter(kind="grant").values_list("text", flat=True))
    for row in rows:
        assert f"./dms people cap renew {row.pk}" in told
        items = {item["id"]: item for item in dms("cap", "list", "-c", row.context)["items"]}
        assert items[row.pk]["ends_soon"]
        (fresh,) = TokenList.from_document({"tok": dms("cap", "renew", str(row.pk))["tok"]}).tokens
        before = Signed.parse(row.document)
        assert (fresh.issuer, fresh.audience, fresh.depth) == (row.issuer, row.audience, before.depth)
        assert (fresh.chain is None) is (before.chain is None)
        assert fresh.expires_ns > time.time_ns() + 99 * 86_400 * 10**9
        assert select_token_by_key(fresh.key).get().context == row.context
    assert list_expiring_grants(timezone.now()) == []
    # By its number, too, it is revoked by the key of its context.
    dms("cap", "revoke", str(rows[0].pk))
    assert Signed.parse(rows[0].document).key in get_site_context().anchors.revoked


def test_delegated_token_cannot_be_renewed_beyond_its_parent(dms: Dms) -> None:
    me = dms("key", "did", "me")["did"]
    given = {"tok": dms("cap", "grant", "-c", "org", me, "/dms")["tok"]}
    dms("cap", "anchor", "-c", "me", "--provide", json.dumps(given))
    dms("cap", "delegate", "-c", "me", FRIEND, PEERS)
    handed = Token.objects.get(subject=FRIEND)
    assert "none of these lasts longer" in dms("cap", "renew", str(handed.pk), code=1)["detail"]
    # What it rests on is renewed, and takes its place in the context that was given it.
    dms("cap", "renew", str(Token.objects.get(subject=me).pk))
    dms("cap", "renew", str(handed.pk))


def test_renew_button_renews_or_shows_the_command_to_run(dms: Dms) -> None:
    dms("cap", "grant", "-c", "org", FRIEND, PEERS)
    row = Token.objects.get(subject=FRIEND)
    client = Client()
    client.force_login(User.objects.get(username="root"))
    click = {"do": "/dms/cap/renew", "id": row.pk}
    assert "its holder needs the new token" in client.post("/capabilities/do/", click).content.decode()
    assert Token.objects.filter(subject=FRIEND, context="org").count() == 2
    Context.objects.filter(name="org").update(key_name="ledger:0")
    page = client.post("/capabilities/do/", click, follow=True).content.decode()
    assert "on a hardware wallet" in page
    assert f"./dms people cap renew {row.pk}" in page
    assert Token.objects.filter(subject=FRIEND).count() == 2


def test_granting_to_a_site_by_name_requires_that_it_joined_by_invitation(dms: Dms) -> None:
    site = Peer.objects.create(did=FRIEND, name="lab", via=Peer.Via.HELLO)
    for words in (("grant", "lab", PEERS), ("delegate", "lab", PEERS), ("anchor", "--root", "lab")):
        assert "without an invitation" in dms("cap", *words, code=1)["detail"]
    Identity.objects.create(did=FRIEND, name="lab", kind=Identity.Kind.PEER)
    browser = Client()
    browser.force_login(User.objects.earliest("pk"))
    form = {"do": "/dms/cap/grant", "subject": "lab", "capabilities": PEERS}
    assert "without an invitation" in browser.post(reverse("capabilities-do"), form).text
    assert not list_held_tokens(FRIEND)

    Peer.objects.filter(pk=site.pk).update(via=Peer.Via.INVITED)
    dms("cap", "grant", "lab", PEERS)
    assert list_held_tokens(FRIEND) and dms("cap", "check", "--who", "lab", "--can", PEERS)["Allowed"]

    twin = Peer.objects.create(did=encode_did_key(PrivateKey.generate().public), name="lab")
    assert set(dms("cap", "grant", "lab", PEERS, code=1)["choices"]) == {FRIEND, twin.did}


def test_a_site_cannot_take_the_name_of_an_account_or_a_machine(dms: Dms) -> None:
    user, node = User.objects.latest("pk"), Node.objects.get()
    for name, owner in ((user.username, user), (node.name, node), (node.peer_id, node)):
        Peer.objects.update_or_create(did=FRIEND, defaults={"name": name, "via": Peer.Via.INVITED})
        [token] = TokenList.from_document(
            {"tok": dms("cap", "grant", "-c", "org", name, PEERS)["tok"]}
        ).tokens
        assert token.subject == owner.identity.did
