"""Taking a right lists the ways that stay open. The door agrees, and the named commands close them."""

import shlex
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest

from capabilities.anchor import contexts
from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.models import Token as TokenRow
from capabilities.services import (
    add_root_anchor,
    delegate_capabilities,
    grant_capabilities,
    load_identity_signer,
)
from capabilities.token.rules.tokens import Token
from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.services import set_user_active
from node.actors import invocation
from node.models import Peer, ShownToken
from node.peers.exclusions import clear_blocked_cache
from node.peers.services.peers import upsert_peer
from tests.support.node.capability_checks import ORG, STRANGER, WHO, check_capability, is_admitted
from tests.support.node.capability_checks import delegate_capabilities as given
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import LocalSite, Sender, create_local_site
from tests.support.web.people import Dms

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases=["default", "nonces"], transaction=True)]
THIRD = encode_did_key(ORG.public)


@pytest.fixture
def here() -> Iterator[LocalSite]:
    with create_local_site() as made:
        yield made
    clear_blocked_cache()


def call(here: LocalSite, path: str, **payload: Any) -> dict[str, Any]:
    return invocation.invoke(identity=here.root, path=path, payload=payload, source="rest").wire()


def granted(here: LocalSite, did: str, *paths: str, anchored: bool = False) -> tuple[Token, int]:
    token = grant_capabilities(here.node.identity, did, paths or ["/test"], timedelta(days=1))
    if anchored:
        contexts.add_anchors("dms", require=[token])
    return token, TokenRow.objects.latest("pk").pk


def joined(here: LocalSite) -> tuple[Sender, int]:
    sender = Sender()
    upsert_peer(FakeSite(key=sender.key).record(), Peer.Via.JOINED)
    return sender, granted(here, sender.did, anchored=True)[1]


def close(here: LocalSite, command: Dms, way: dict[str, Any]) -> None:
    for line in way["Command"].split(" && "):
        words = shlex.split(line)[1:]
        if words[:3] == ["machines", "peers", "end"]:  # this verb needs a running site
            call(here, "/dms/node/peers/end", DID=words[3])
        else:
            command(*words)


def test_revocation_reports_access_that_remains_through_a_third_site(here: LocalSite, command: Dms) -> None:
    sender, number = joined(here)
    granted(here, THIRD, anchored=True)
    # Its own token decides about this message. The other one only comes along.
    own, third = Token.parse(TokenRow.objects.get(pk=number).document), given(ORG, sender.did, WHO)
    assert is_admitted(here, sender, own, third)
    (way,) = command("cap", "revoke", str(number))["ways"]
    assert "holds a token from" in way["Through"]
    assert (way["Capabilities"], way["Command"]) == ([WHO], f"./dms machines peers end {sender.did}")
    assert "its work here is stopped" in way["Effect"]
    assert check_capability(here, sender.did)["Allowed"] and is_admitted(here, sender, own, third)
    close(here, command, way)
    assert not check_capability(here, sender.did)["Allowed"] and not is_admitted(here, sender, own, third)
    assert call(here, "/dms/cap/revoke", ID=number)["Ways"] == []


def test_revocation_mentions_a_possible_token_from_a_trusted_site(here: LocalSite) -> None:
    sender, number = joined(here)
    assert call(here, "/dms/cap/revoke", ID=number)["Ways"] == []
    granted(here, THIRD, anchored=True)
    (way,) = call(here, "/dms/cap/revoke", ID=number)["Ways"]
    assert "has shown none" in way["Through"]
    assert not check_capability(here, sender.did)["Allowed"]


def test_presented_token_counts_once_its_issuer_is_trusted(here: LocalSite) -> None:
    sender, number = joined(here)
    call(here, "/dms/cap/revoke", ID=number)
    assert not is_admitted(here, sender, given(ORG, sender.did))
    assert not check_capability(here, sender.did)["Allowed"]
    granted(here, THIRD, anchored=True)
    assert check_capability(here, sender.did)["Allowed"]


def test_each_remaining_access_path_has_a_command_that_closes_it(here: LocalSite, command: Dms) -> None:
    sender = Sender().trusted()
    number = granted(here, sender.did)[1]
    granted(here, sender.did, WHO)
    granted(here, sender.did, "/dms/node/status")  # not what is taken
    add_root_anchor(encode_did_key(STRANGER.public))
    contexts.add_anchors("dms", require=[given(here.key, sender.did), given(here.key, THIRD, "/")])
    brought = [given(ORG, sender.did), given(STRANGER, sender.did)]
    assert all(is_admitted(here, sender, token) for token in brought)
    ways = call(here, "/dms/cap/revoke", ID=number)["Ways"]
    assert len(ways) == 5
    for way in ways:
        assert check_capability(here, sender.did)["Allowed"] and is_admitted(here, sender, *brought)
        close(here, command, way)
    assert not check_capability(here, sender.did)["Allowed"] and not is_admitted(here, sender, *brought)


def test_removing_an_anchor_reports_the_remaining_agreement_token(here: LocalSite, command: Dms) -> None:
    sender = Sender()
    token, number = granted(here, sender.did, anchored=True)
    (way,) = call(here, "/dms/cap/remove", Kind="require", Key=token.key)["Ways"]
    assert way["Command"] == f"./dms people cap revoke {number}"
    add_root_anchor(sender.did)
    assert command("cap", "remove", "--root", sender.did)["ways"] == [way]
    assert is_admitted(here, sender)
    close(here, command, way)
    assert not is_admitted(here, sender)


def test_blocking_a_site_also_denies_keys_that_it_delegated_to(here: LocalSite, command: Dms) -> None:
    sender, friend = joined(here)[0], Sender()
    (way,) = call(here, "/dms/node/peers/block", DID=sender.did)["Ways"]
    passed_on = given(sender.key, friend.did)
    assert is_admitted(here, friend, passed_on)
    close(here, command, way)
    assert not is_admitted(here, friend, passed_on)


def test_blocking_on_the_site_page_lists_remaining_access_paths(people) -> None:
    other = FakeSite()
    upsert_peer(other.record(), Peer.Via.JOINED)
    grant_capabilities(people.node.identity, other.did, ["/test"], timedelta(days=1))
    page = people.client("alice").post(f"/peers/{Peer.objects.get().pk}/block/", follow=True).content.decode()
    clear_blocked_cache()
    assert (
        "it gets none. Still open: 1 way" in page
        and f'data-copy="./dms machines peers end {other.did}"' in page
    )


def test_demotion_lists_the_grants_that_exceed_the_new_role(here: LocalSite, command: Dms) -> None:
    assign_role(here.person.user, "deployer")
    granted(here, here.person.did, "/dms/node/deployment/list")  # a viewer may do that, too
    number = granted(here, here.person.did, "/dms/node/deployment/new")[1]
    (way,) = command("people", "role", here.person.user.username, "viewer")["ways"]
    assert (way["Capabilities"], way["Command"]) == (
        ["/dms/node/deployment/new"],
        f"./dms people cap revoke {number}",
    )


def test_grants_of_a_disabled_account_fail_both_authorization_and_the_check_command(here: LocalSite) -> None:
    sender = Sender(key=load_identity_signer(here.person))
    granted(here, sender.did)
    assert check_capability(here, sender.did)["Allowed"] and is_admitted(here, sender)
    set_user_active(here.person.user, active=False)
    assert not is_admitted(here, sender)
    assert "is disabled" in check_capability(here, sender.did)["Why"]


def test_only_a_root_sees_remaining_tokens_of_other_users(here: LocalSite) -> None:
    friend = Sender().did
    granted(here, here.person.did, "/test", "/dms/cap/revoke")
    granted(here, friend)
    key = delegate_capabilities(here.person, friend, ["/test"], timedelta(hours=1)).key
    answer = invocation.invoke(
        identity=here.person, path="/dms/cap/revoke", payload={"Key": key}, source="rest"
    )
    assert answer.wire()["Ways"] == []
    assert len(call(here, "/dms/cap/revoke", Key=key)["Ways"]) == 1


def test_storage_of_presented_tokens_is_bounded(here: LocalSite) -> None:
    stranger, (site, _) = Sender(), joined(here)
    assert not is_admitted(here, stranger, given(ORG, stranger.did))
    assert not ShownToken.objects.exists()
    for _ in range(NUMBERS.shown_tokens_max // 8 + 1):
        assert is_admitted(here, site, *(given(ORG, site.did) for _ in range(8)))
    assert ShownToken.objects.count() == NUMBERS.shown_tokens_max
