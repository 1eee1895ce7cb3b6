"""Disabling a person ends their rights, delegations and invitations. Enabling them brings their role back."""

import threading
import time
from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.test import Client
from django.utils import timezone

from capabilities import services
from capabilities.anchor.rules.context import decide_access
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Anchor, Token
from capabilities.retention import apply_retention_rules
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_context, list_held_tokens
from capabilities.token.rules.tokens import TokenList, issue_token
from deployments.engine.advance import deployment_advance
from dmsweb.accounts.invitation.services import invite_person
from dmsweb.accounts.models import LoginLink, PersonInvitation, User
from dmsweb.accounts.roles import assign_role, reconcile_roles, save_role
from dmsweb.accounts.services import create_login_link, create_user, set_user_active
from node.actors import invocation
from node.models import Invitation

pytestmark = pytest.mark.postgresql

GUEST_KEY = PrivateKey.generate()
GUEST = encode_did_key(GUEST_KEY.public)
LIST, DRAIN = "/dms/node/deployment/list", "/dms/node/drain"


def allowed(did, path):
    return decide_access(get_site_context(), did, path, list_held_tokens(did), time.time_ns()).allowed


def trust(who, path=LIST):
    """Let `who` anchor a key that nobody knows; return the key of the anchor."""
    token = issue_token(
        PrivateKey.generate(),
        action="delegate",
        subject=GUEST,
        capabilities=(path,),
        expires_ns=time.time_ns() + 10**15,
    )
    payload = {"Token": TokenList((token,)).document()}
    invocation.invoke(identity=who, path="/dms/cap/require/anchor", payload=payload, source="rest")
    return token.key


def trusted():
    """Return the keys of those whose tokens are accepted here."""
    return set(Anchor.objects.filter(kind="require").values_list("key", flat=True))


@pytest.fixture
def dora(people):
    return create_user("dora", admin=True)


@pytest.fixture
def bob(people):
    """Return Bob, who may let the node trust others within Bob's own rights."""
    save_role("trusts", [LIST, DRAIN, "/dms/cap/require"])
    assign_role(people.bob, "trusts")
    return people.identity("bob")


def test_disabling_an_administrator_ends_their_rights_invitations_and_login_links(people, dora):
    link = invite_person(by=dora.identity, role="admin")[1]
    create_login_link(dora)
    now = timezone.now()
    Invitation.objects.create(did=GUEST, created_by=dora.identity, expires_at=now, member_until=now)
    set_user_active(dora, active=False)
    assert not allowed(dora.identity.did, "/")
    answer = Client().post(link, {"name": "dora2", "password": "correct horse battery"})
    assert answer.status_code == 403
    assert not User.objects.filter(username="dora2").exists()
    assert not LoginLink.objects.exists()
    assert Invitation.objects.get().ended_at
    set_user_active(dora, active=True)
    assert allowed(dora.identity.did, "/")
    assert Client().get(link).status_code == 403


def test_invitation_is_invalid_while_its_creator_is_disabled(people, dora):
    link = invite_person(by=dora.identity, role="viewer")[1]
    User.objects.filter(pk=dora.pk).update(is_active=False)
    assert b"is disabled" in Client().get(link).content
    assert PersonInvitation.objects.exists()


def test_disabling_ends_delegations_and_enabling_restores_the_role(people):
    bob = people.identity("bob")
    services.delegate_capabilities(bob, GUEST, [LIST], timedelta(days=1))
    assert allowed(GUEST, LIST)
    set_user_active(people.bob, active=False)
    assert not allowed(GUEST, LIST)
    assert not allowed(bob.did, LIST)
    assert reconcile_roles() == 0
    # A role that is given meanwhile counts once the person is enabled.
    assign_role(people.bob, "operator")
    assert not allowed(bob.did, DRAIN)
    set_user_active(people.bob, active=True)
    assert allowed(bob.did, DRAIN)
    assert not allowed(GUEST, LIST)
    services.delegate_capabilities(bob, GUEST, [LIST], timedelta(days=1))
    assert allowed(GUEST, LIST)


def test_enabling_a_user_does_not_restore_manually_revoked_tokens(people):
    services.revoke_issued_token(people.bob.identity.holding.token)
    set_user_active(people.bob, active=False)
    set_user_active(people.bob, active=True)
    assert not allowed(people.identity("bob").did, LIST)


def test_anchors_are_removed_when_the_user_who_added_them_is_disabled(people, bob):
    trust(bob)
    kept = trust(people.identity("alice"))
    assert len(trusted()) == 2
    set_user_active(people.bob, active=False)
    assert trusted() == {kept}


def test_anchors_are_removed_when_their_creator_loses_the_capability(people, bob):
    lists, _ = trust(bob), trust(bob, DRAIN)
    save_role("trusts", [LIST, "/dms/cap/require"])
    assert trusted() == {lists}
    assign_role(people.bob, "admin")
    assign_role(people.bob, "viewer")
    assert trusted() == {lists}  # which a viewer may do, too
    save_role("drains", [DRAIN])
    assign_role(people.bob, "drains")
    assert trusted() == set()


def test_anchors_are_removed_when_the_underlying_delegation_ends(people, bob):
    services.delegate_capabilities(bob, GUEST, [LIST, "/dms/cap/require"], timedelta(days=1))
    guest = services.ensure_peer_identity(GUEST)
    trust(guest)
    assert len(trusted()) == 1
    set_user_active(people.bob, active=False)
    assert trusted() == set()


@pytest.mark.django_db(databases=["default", "nonces"])
def test_anchors_are_removed_when_the_underlying_grant_expires(people):
    charlie = people.identity("charlie")
    services.grant_capabilities(
        people.node.identity, charlie.did, [DRAIN, "/dms/cap/require"], timedelta(days=1)
    )
    trust(charlie, DRAIN)
    apply_retention_rules(timezone.now())
    assert len(trusted()) == 1
    Token.objects.filter(owner=charlie).update(expires_at=timezone.now())
    apply_retention_rules(timezone.now())
    assert trusted() == set()


def test_enabling_a_user_does_not_restore_old_sessions(people):
    client = Client()
    client.post(create_login_link(people.bob))
    assert client.get("/").status_code == 200
    set_user_active(people.bob, active=False)
    set_user_active(people.bob, active=True)
    assert client.get("/").status_code == 302


def test_role_assigned_while_disabled_applies_after_enabling(people):
    services.revoke_issued_token(people.bob.identity.holding.token)
    set_user_active(people.bob, active=False)
    assign_role(people.bob, "operator")
    set_user_active(people.bob, active=True)
    assert allowed(people.identity("bob").did, DRAIN)


def test_user_disabled_by_an_earlier_release_loses_their_remaining_rights(people, dora):
    User.objects.filter(pk__in=[dora.pk, people.bob.pk]).update(is_active=False)
    reconcile_roles()
    assert not allowed(dora.identity.did, "/")
    assert not allowed(people.identity("bob").did, LIST)


def test_last_administrator_cannot_be_disabled(people):
    with pytest.raises(Refusal, match="only administrator"):
        set_user_active(people.alice, active=False)
    assert allowed(people.identity("alice").did, "/")


@pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
def test_two_administrators_cannot_disable_each_other_concurrently(people, dora):
    writes, outcomes = threading.Event(), []

    def tell(execute, sql, *rest):
        if "BEGIN" in sql or "UPDATE" in sql:
            writes.set()
        return execute(sql, *rest)

    def shut_out():
        try:
            with connection.execute_wrapper(tell):
                set_user_active(people.alice, active=False)
        except Refusal as refusal:
            outcomes.append(refusal.code)
        finally:
            writes.set()
            connection.close()

    thread = threading.Thread(target=shut_out)
    with transaction.atomic():
        set_user_active(dora, active=False)
        thread.start()
        writes.wait()
    thread.join()
    assert outcomes == ["last_administrator"]
    assert User.objects.get(is_superuser=True, is_active=True) == people.alice


@pytest.mark.parametrize("disabled", [True, False])
def test_queued_work_does_not_start_once_its_owner_may_not_deploy(people, disabled):
    waiting = people.deploy("bob", queue_wanted=True, queued_at=timezone.now())
    if disabled:
        set_user_active(people.bob, active=False)
    else:
        assign_role(people.bob, "viewer")
    assert deployment_advance(waiting.pk) == "Failed"
    waiting.refresh_from_db()
    assert (waiting.reason, waiting.queued_at) == ("bob lost the right to deploy while it waited", None)
