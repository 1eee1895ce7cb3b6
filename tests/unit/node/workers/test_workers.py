"""Inviting a machine: one link, one use; what it is worth is sealed for whoever uses it."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from importlib import import_module
from typing import Any

import pytest
from django.apps import apps
from django.db import connection
from django.utils import timezone

from capabilities import services
from capabilities.key import custody
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.selectors import list_held_tokens
from node.actors.registry import Call
from node.models import Invitation, Node
from node.outside import OUTSIDE
from node.peers.rules.invitations import InvitationLink
from node.peers.services import invitations
from node.workers import rules
from node.workers import services as workers
from node.workers.behaviors import WorkerInviteRequest, workers_invite
from node.workers.services import REDEEM, invite_worker_node, issue_worker_credentials

pytestmark = [pytest.mark.django_db, pytest.mark.postgresql]
GIVEN: dict[str, Any] = {
    "database_url": "postgresql://u:secret@db/dms",
    "redis_url": "redis://:secret@broker/0",
    "certificates": {"broker": "the certificate"},
    "faults": [],
    "warnings": ["look at this"],
}


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Iterator[Call]:
    """A call of an administrator on the host of a site that can be shared."""
    key = PrivateKey.generate()
    custody.cache_node_key(key)
    identity = Identity.objects.create(did=encode_did_key(key.public), kind=Identity.Kind.NODE, name="host")
    node = Node.objects.create(
        identity=identity, name="host", peer_id=key.public.peer_id(), cid=key.public.cid(), public_key=b"k"
    )
    monkeypatch.setattr(OUTSIDE, "shared", lambda: GIVEN)
    monkeypatch.setenv("DMS_ADVERTISE", "https://dms.example.org")
    yield Call(invoker=identity, node=node, now=timezone.now(), is_root=True)
    custody.clear_key_cache()


def invited(host: Call, hours: float = 1.0) -> InvitationLink:
    _, link, _ = invite_worker_node(host, name="two", lifetime=timedelta(hours=hours))
    return InvitationLink.parse(link.text())


def as_holder(host: Call, link: InvitationLink) -> Call:
    holder, _ = Identity.objects.get_or_create(
        did=link.holder, defaults={"kind": Identity.Kind.PEER, "name": "link"}
    )
    return Call(invoker=holder, node=host.node, now=timezone.now())


def test_worker_link_holds_no_site_secret_and_grants_only_redeeming(host: Call) -> None:
    link = invited(host)
    assert "secret" not in link.text()
    assert (link.offers, link.asks) == ((REDEEM,), ())
    (token,) = list_held_tokens(link.holder)
    assert token.capabilities == (REDEEM,)


def test_worker_invitation_is_single_use_and_sealed_for_the_redeeming_key(host: Call) -> None:
    link, key = invited(host), rules.generate_exchange_key()
    answer = issue_worker_credentials(as_holder(host, link), rules.format_public_key_hex(key))
    assert rules.unseal_worker_credentials(answer, key, link.holder) == {
        "database_url": GIVEN["database_url"],
        "redis_url": GIVEN["redis_url"],
        "certificates": GIVEN["certificates"],
        "host_did": host.node.identity.did,
        "release": "",
    }
    for other, holder in ((rules.generate_exchange_key(), link.holder), (key, "did:key:zOther")):
        with pytest.raises(Refusal, match="cannot decrypt"):
            rules.unseal_worker_credentials(answer, other, holder)
    with pytest.raises(Refusal) as refused:
        issue_worker_credentials(as_holder(host, link), rules.format_public_key_hex(key))
    assert refused.value.code == "invitation_used"


@pytest.mark.parametrize(("is_for_host", "note"), [(True, "the spare one"), (False, "host two")])
def test_invitation_note_does_not_decide_whether_site_keys_are_sent(
    host: Call, monkeypatch: pytest.MonkeyPatch, is_for_host: bool, note: str
) -> None:
    monkeypatch.setattr(OUTSIDE, "host_kit", lambda: {"key": "the site's"})
    link, key = invited(host), rules.generate_exchange_key()
    Invitation.objects.update(admits_host=is_for_host, note=note)

    sealed = issue_worker_credentials(as_holder(host, link), rules.format_public_key_hex(key))

    assert ("host" in rules.unseal_worker_credentials(sealed, key, link.holder)) == is_for_host


def test_migration_marks_only_the_machine_invitations_of_hosts(host: Call) -> None:
    for offers, note in (
        ([REDEEM], "host"),
        ([REDEEM], "host two"),
        ([REDEEM], "machine host"),
        ([], "host b"),
    ):
        Invitation.objects.filter(did=invited(host).holder).update(offers=offers, note=note)

    migration = import_module("node.migrations.0042_mark_host_invitations")
    migration.mark_host_invitations(apps, connection.schema_editor())

    assert {row.note for row in Invitation.objects.filter(admits_host=True)} == {"host", "host two"}


def test_expired_or_withdrawn_worker_invitation_is_refused(host: Call) -> None:
    key = rules.format_public_key_hex(rules.generate_exchange_key())
    late, ended = invited(host), invited(host)
    Invitation.objects.filter(did=late.holder).update(expires_at=timezone.now())
    Invitation.objects.filter(did=ended.holder).update(ended_at=timezone.now())
    for link, code in ((late, "invitation_expired"), (ended, "invitation_ended")):
        with pytest.raises(Refusal) as refused:
            issue_worker_credentials(as_holder(host, link), key)
        assert refused.value.code == code


def test_invitation_withdrawn_during_redemption_gives_no_credentials(
    host: Call, monkeypatch: pytest.MonkeyPatch
) -> None:
    link = invited(host)

    def ending() -> dict[str, Any]:
        Invitation.objects.filter(did=link.holder).update(ended_at=timezone.now())
        return GIVEN

    monkeypatch.setattr(OUTSIDE, "shared", ending)
    with pytest.raises(Refusal) as refused:
        issue_worker_credentials(
            as_holder(host, link), rules.format_public_key_hex(rules.generate_exchange_key())
        )
    assert refused.value.code == "invitation_ended"
    assert Invitation.objects.get().used_at is None


def test_worker_invitation_is_valid_only_while_its_creator_is_an_administrator(host: Call) -> None:
    maker = Identity.objects.create(did="did:key:zMaker", kind=Identity.Kind.USER, name="maker")
    link, key = (
        invited(replace(host, invoker=maker)),
        rules.format_public_key_hex(rules.generate_exchange_key()),
    )
    with pytest.raises(Refusal, match="may no longer grant") as refused:
        issue_worker_credentials(as_holder(host, link), key)
    assert refused.value.code == "invitation_ended"
    services.add_root_anchor(maker.did)
    assert issue_worker_credentials(as_holder(host, link), key)


def test_only_an_administrator_invites_a_machine(host: Call) -> None:
    with pytest.raises(Refusal, match="only an administrator") as refused:
        invited(replace(host, is_root=False))
    assert (refused.value.status, refused.value.members["capability"]) == (403, "/")
    assert not Invitation.objects.exists()


def test_worker_name_used_by_a_node_of_any_site_is_refused(host: Call) -> None:
    Node.known.filter(pk=host.node.pk).update(site="did:key:zOther", name="two")
    with pytest.raises(Refusal) as refused:
        invited(host)
    assert refused.value.code == "name_taken"


def test_site_invitation_cannot_be_redeemed_by_a_worker(host: Call) -> None:
    link = invited(host)
    Invitation.objects.filter(did=link.holder).update(offers=["/public"])
    with pytest.raises(Refusal) as refused:
        issue_worker_credentials(
            as_holder(host, link), rules.format_public_key_hex(rules.generate_exchange_key())
        )
    assert refused.value.code == "invitation_unknown"


def test_inviting_a_worker_on_sqlite_is_refused_with_the_setting_to_change(
    host: Call, monkeypatch: pytest.MonkeyPatch
) -> None:
    faults = [("the database is SQLite", "DATABASE_URL=postgresql://..")]
    monkeypatch.setattr(OUTSIDE, "shared", lambda: GIVEN | {"faults": faults})
    with pytest.raises(Refusal) as refused:
        invite_worker_node(host, name="two", lifetime=timedelta(hours=1))
    assert "SQLite" in refused.value.detail
    assert "DATABASE_URL=" in refused.value.hint
    assert not Invitation.objects.exists()


def test_invalid_key_is_refused_without_using_up_the_invitation(host: Call) -> None:
    link = invited(host)
    with pytest.raises(Refusal) as refused:
        workers.issue_worker_credentials(as_holder(host, link), "zz")
    assert refused.value.code == "bad_key"
    assert Invitation.objects.get(did=link.holder).used_at is None


def test_worker_link_cannot_be_used_to_join_a_site(host: Call, monkeypatch: pytest.MonkeyPatch) -> None:
    link = invited(host)
    monkeypatch.setattr(invitations, "get_site_identity", lambda: Identity(did="did:key:zElsewhere"))
    with pytest.raises(Refusal) as refused:
        invitations.parse_site_invitation(link.text())
    assert "./dms machines worker --join" in refused.value.hint


def test_installed_service_suggests_the_site_install_command_for_joining(
    host: Call, settings: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(type(settings.DMS_HOME), "is_service_home", True)
    assert workers_invite(host, WorkerInviteRequest()).command.startswith("sudo ./dms site install --join ")


def test_site_expects_other_machines_only_while_a_worker_invitation_is_valid(host: Call) -> None:
    assert not workers.expects_other_machines(host.now)
    invited(host)
    assert workers.expects_other_machines(host.now)
    assert not workers.expects_other_machines(host.now + timedelta(hours=2))
