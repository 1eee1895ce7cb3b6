"""Revoked access stays revoked: in what a token has created, and after a restore."""

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.apps import apps
from django.conf import settings
from django.db import transaction
from django.test import Client
from django.utils import timezone

from capabilities.models import Credential, Identity, Token
from capabilities.selectors import get_site_identity
from capabilities.services import authorize, grant_capabilities
from deployments.guests.services import enforce_guest_agreements
from deployments.models import Hook, ServiceToken, Sharing, SubnetClient, WebAddress
from dmsweb.accounts.models import ApiToken, LoginLink, PersonInvitation, User
from dmsweb.accounts.token.services import create_api_token
from dmsweb.backup import access
from dmsweb.setup.upgraded import SIGNS
from node.models import Invitation, Node
from node.notices.models import Channel
from tests.support.deployments.updates import make_service
from tests.support.guest_accounts import make_guest_account
from tests.support.web.published_service import PublishedService

pytestmark = pytest.mark.ci
DEPLOYMENT = "/dms/node/deployment"
WEB = {"EnsembleID": "bob/shop", "AllocationName": "web", "Port": 80}
PUBLIC_KEY = "A" * 42 + "E="


def call(token: str, path: str, **body: object) -> Any:
    answer = Client().post(
        f"/api/v1{path}", body, "application/json", headers={"authorization": f"Bearer {token}"}
    )
    assert answer.status_code == 200, answer.text
    return answer.json()


def is_valid(token: str) -> bool:
    return Client().get("/api/v1/me/", headers={"authorization": f"Bearer {token}"}).status_code == 200


def count_credentials() -> dict[type[Credential], int]:
    return {
        ServiceToken: ServiceToken.objects.count(),
        Hook: Hook.objects.count(),
        WebAddress: WebAddress.objects.filter(access="link").count(),
        SubnetClient: SubnetClient.objects.exclude(expires_at__lte=timezone.now()).count(),
        Token: Token.objects.filter(parent__isnull=False, revoked_at=None).count(),
        PersonInvitation: PersonInvitation.objects.count(),
        Invitation: Invitation.objects.filter(ended_at=None).count(),
        Channel: Channel.objects.count(),
    }


@pytest.fixture
def tokens(people: Any, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """A chain of three API tokens, which have created one credential of each kind."""
    monkeypatch.setenv("DMS_ADVERTISE", "https://dms.example.org")
    PublishedService(people).run(web=make_service())
    Node.objects.update(router_engine="kernel")
    grant_capabilities(
        get_site_identity(), people.identity("bob").did, ["/dms/cap/delegate"], timedelta(days=1)
    )
    first = create_api_token(people.alice, "first")
    second = call(first, "/dms/token/new", Name="second")["Token"]
    third = call(second, "/dms/token/new", Name="third", User="bob")["Token"]
    call(third, f"{DEPLOYMENT}/open/token/new", **WEB)
    call(third, f"{DEPLOYMENT}/update/hook/new", ID="shop")
    call(third, f"{DEPLOYMENT}/publish", **WEB, Access="link")
    call(third, f"{DEPLOYMENT}/open/client/new", ID="shop", PublicKey=PUBLIC_KEY)
    call(
        third,
        "/dms/cap/delegate",
        Subject=people.identity("charlie").did,
        Capabilities=[f"{DEPLOYMENT}/list"],
    )
    call(third, "/dms/notice/channel/add", Name="ci", SecretURL="https://127.0.0.1:9/hook")
    call(second, "/dms/user/invite", Role="viewer")
    call(first, "/dms/node/peers/invite")
    # Only a computer's token creates login links, which `test_computers` revokes.
    kinds = {model for model in apps.get_models() if issubclass(model, Credential)} - {LoginLink}
    assert count_credentials() == dict.fromkeys(kinds, 1)
    return [first, second, third]


def test_revoking_a_token_ends_every_credential_that_descends_from_it(people: Any, tokens: list[str]) -> None:
    other = create_api_token(people.alice, "other")
    sibling = call(other, "/dms/token/new", Name="sibling")["Token"]
    ended = call(other, "/dms/token/revoke", Key=tokens[0][:15])["AlsoRevoked"]
    assert [is_valid(token) for token in (*tokens, other, sibling)] == [False, False, False, True, True]
    assert set(count_credentials().values()) == {0}
    assert len(ended) == 2 + len(count_credentials())


def test_revoking_a_token_leaves_its_creator_and_what_that_has_created(tokens: list[str]) -> None:
    call(tokens[0], "/dms/token/revoke", Key=tokens[1][:15])
    assert [is_valid(token) for token in tokens] == [True, False, False]
    assert [model for model, count in count_credentials().items() if count] == [Invitation]


def test_upgrade_names_the_tokens_that_have_outlived_their_creator(tokens: list[str]) -> None:
    ApiToken.objects.filter(name="first").update(revoked_at=timezone.now())
    assert list(SIGNS["orphaned_tokens"](timezone.now())) == ["second of alice"]


def read_access_after(remove: Callable[[], object], monkeypatch: pytest.MonkeyPatch) -> access.ReplacedAccess:
    """Return what the site allows after `remove`, and take the database back to the time before, as a restore does."""
    monkeypatch.setattr(
        access, "get_database_vendor", lambda: "postgresql"
    )  # whose restore reads this database
    backup_at = timezone.now()
    with transaction.atomic():
        remove()
        replaced = access.read_replaced_access(settings.DMS_HOME, backup_at, timezone.now())
        transaction.set_rollback(True)
    return replaced


def test_restore_ends_removed_access_and_names_what_it_cannot_end(
    people: Any, tokens: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    kept = create_api_token(people.alice, "kept")
    call(kept, f"{DEPLOYMENT}/share", ID="bob/shop", With="charlie", Level="see")
    browser = people.client("charlie")

    def remove() -> None:
        call(kept, "/dms/token/revoke", Key=tokens[0][:15])
        call(kept, f"{DEPLOYMENT}/share", ID="bob/shop", With="charlie")
        call(kept, "/dms/user/disable", Name="charlie")
        call(kept, "/dms/user/role", Name="bob", Role="viewer")

    report = access.end_removed_access(read_access_after(remove, monkeypatch))
    assert [is_valid(token) for token in (*tokens, kept)] == [False, False, False, True]
    assert [model for model, count in count_credentials().items() if count] == [Token]
    assert not Sharing.objects.exists()
    assert browser.get("/deployments/").status_code == 302
    assert report["ended"]["accounts"] == ["charlie"]
    assert list(report["to_review"]) == ["roles", "granted capabilities"]
    assert report["to_review"]["roles"] == ["bob is deployer"]


def test_restore_does_not_revive_the_agreement_of_a_guest(
    people: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("lena", "omar"):
        make_guest_account(name)
    token = create_api_token(people.alice, "admin")
    call(token, "/dms/node/peers/block", DID="omar")
    call(token, "/dms/node/peers/unblock", DID="omar")
    replaced = read_access_after(lambda: call(token, "/dms/node/peers/end", DID="lena"), monkeypatch)

    report = access.end_removed_access(replaced)
    enforce_guest_agreements(timezone.now())

    assert report["ended"] == {"agreements with guests": ["agreement with lena"]}
    guests = Identity.objects.filter(kind=Identity.Kind.GUEST)
    assert [guest.name for guest in guests if authorize(guest, f"{DEPLOYMENT}/new").allowed] == ["omar"]


def test_restore_over_another_site_ends_nothing_and_lists_all_access(
    tokens: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    replaced = read_access_after(ApiToken.objects.all().delete, monkeypatch)
    report = access.end_removed_access(
        replace(replaced, audited_at=frozenset({timezone.now() - timedelta(1)}))
    )
    assert all(map(is_valid, tokens))
    assert report["ended"] == {}
    assert report["to_review"]["API tokens"] == ["first of alice", "second of alice", "third of bob"]


def test_restore_keeps_the_last_administrator(tokens: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    replaced = read_access_after(lambda: User.objects.update(is_active=False), monkeypatch)
    report = access.end_removed_access(replaced)
    assert (report["ended"]["accounts"], report["to_review"]["accounts"]) == (["bob", "charlie"], ["alice"])
