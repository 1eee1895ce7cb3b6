"""Roles: given, changed and taken away, each at once, by nobody who holds less."""

import time
from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from capabilities.anchor.rules.context import decide_access
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import AuditEntry, Role, RoleHolding, Token
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_context, get_site_identity, list_held_tokens
from capabilities.services import (
    authorize,
    delegate_capabilities,
    grant_capabilities,
    is_root,
    revoke_issued_token,
)
from dmsweb.accounts.roles import (
    LIFETIME,
    assign_role,
    get_role_name,
    reconcile_roles,
    remove_role,
    save_role,
)
from dmsweb.accounts.services import create_user
from dmsweb.celery import app
from node.actors import invocation
from workers.runtime.schedule import BEAT_SCHEDULE

pytestmark = pytest.mark.ci

OLD = ("/public", "/dms/node/deployment", "/dms/node/allocation")
NEW = "/dms/node/deployment/new"
STATUS = "/dms/node/deployment/status"
DRAIN = "/dms/node/drain"


GUEST = encode_did_key(PrivateKey.generate().public)


def allowed(did, path):
    return decide_access(get_site_context(), did, path, list_held_tokens(did), time.time_ns()).allowed


def may(people, name, *paths):
    return [authorize(people.identity(name), path).allowed for path in paths]


def test_new_role_applies_at_once_and_replaces_the_previous_one(people):
    assert get_role_name(people.identity("bob")) == "deployer"
    assert may(people, "bob", NEW, STATUS, DRAIN) == [True, True, False]
    before = people.bob.identity.holding.token
    assign_role(people.bob, "viewer")
    assert may(people, "bob", NEW, STATUS, DRAIN) == [False, True, False]
    before.refresh_from_db()
    assert before.revoked_at
    assign_role(people.bob, "operator")
    assert may(people, "bob", NEW, STATUS, DRAIN) == [True, True, True]


def test_delegation_survives_role_token_renewal_but_not_a_demotion(people):
    bob = people.identity("bob")
    save_role("on-call", [STATUS])
    assign_role(people.bob, "on-call")
    delegate_capabilities(bob, GUEST, [STATUS], timedelta(days=1))
    save_role("on-call", [STATUS, DRAIN])
    assert may(people, "bob", STATUS, DRAIN) == [True, True]
    assert allowed(GUEST, STATUS)
    Token.objects.filter(owner=bob).update(expires_at=timezone.now() + LIFETIME / 3)
    assert reconcile_roles() == 1
    assign_role(people.bob, "operator")
    assert allowed(GUEST, STATUS)
    # What is handed on now rests on the token that lasts.
    assert (
        delegate_capabilities(bob, GUEST, [STATUS], LIFETIME / 2).expires_ns
        > time.time_ns() + LIFETIME.total_seconds() * 0.4e9
    )
    save_role("drains", [DRAIN])
    assign_role(people.bob, "drains")
    assert not allowed(GUEST, STATUS)
    assert may(people, "bob", STATUS, DRAIN) == [False, True]


def test_custom_role_includes_the_self_service_capabilities(people):
    save_role("on-call", [STATUS])
    assign_role(people.bob, "on-call")
    client = people.client("bob")
    page = client.get("/").content.decode()
    for name in ("tokens", "teams"):
        assert f'href="{reverse(name)}"' in page
        assert client.get(reverse(name)).status_code == 200
    made = client.post(reverse("tokens"), {"name": "ci"})
    assert b"is ready" in made.content
    token = RoleHolding.objects.get(identity=people.identity("bob")).token
    assert token is not None
    revoke_issued_token(token)
    page = client.get("/").content.decode()
    assert f'href="{reverse("tokens")}"' not in page
    assert b"Create token" not in client.get(reverse("tokens")).content


def test_administrator_is_a_root_and_the_last_one_cannot_be_demoted(people):
    with pytest.raises(Refusal) as caught:
        assign_role(people.alice, "viewer")
    assert caught.value.code == "last_administrator"
    assign_role(people.bob, "admin")
    people.bob.refresh_from_db()
    assert is_root(people.identity("bob"))
    assert people.bob.is_staff
    assign_role(people.alice, "viewer")
    people.alice.refresh_from_db()
    assert not is_root(people.identity("alice"))
    assert not people.alice.is_staff
    assert may(people, "alice", STATUS, NEW) == [True, False]


def test_user_cannot_assign_or_remove_rights_beyond_their_own(people):
    save_role("people", ["/dms/user", "/dms/role", "/public"])
    assign_role(people.bob, "people")
    bob = people.identity("bob")
    for role in ("admin", "operator", "deployer"):
        with pytest.raises(Refusal) as caught:
            assign_role(people.charlie, role, by=bob)
        assert caught.value.code == "not_authorized"
        assert caught.value.members["capability"]
    with pytest.raises(Refusal):
        save_role("all", ["/"], by=bob)
    with pytest.raises(Refusal):
        assign_role(people.alice, "people", by=bob)
    assert save_role("less", ["/dms/user/list"], by=bob).capabilities == ["/dms/user/list"]
    with pytest.raises(Refusal) as caught:
        invocation.invoke(identity=bob, path="/dms/user/disable", payload={"Name": "alice"}, source="rest")
    assert caught.value.code == "not_authorized"


def test_changing_a_role_changes_what_its_holders_may_do(people):
    save_role("on-call", [STATUS])
    assign_role(people.bob, "on-call")
    assert may(people, "bob", STATUS, DRAIN) == [True, False]
    save_role("on-call", [DRAIN])
    assert may(people, "bob", STATUS, DRAIN) == [False, True]
    with pytest.raises(Refusal) as caught:
        remove_role("on-call")
    assert "bob" in caught.value.detail
    assign_role(people.bob, "viewer")
    remove_role("on-call")
    assert not Role.objects.filter(name="on-call").exists()
    for bad in (
        lambda: save_role("viewer", ["/"]),
        lambda: remove_role("viewer"),
        lambda: save_role("A", ["x"]),
    ):
        with pytest.raises(Refusal):
            bad()
    with pytest.raises(Refusal, match="not found"):
        assign_role(people.bob, "nothing")


def test_existing_accounts_receive_new_role_capabilities_once(people):
    bob = people.identity("bob")
    RoleHolding.objects.filter(identity=bob).update(token=None)
    Token.objects.filter(owner=bob).delete()
    grant_capabilities(get_site_identity(), bob.did, OLD, LIFETIME)
    RoleHolding.objects.filter(identity=bob).update(token=Token.objects.get(owner=bob))
    grant_capabilities(get_site_identity(), bob.did, ["/dms/node/logger"], LIFETIME)
    assert may(people, "bob", "/dms/token/list") == [False]
    assert reconcile_roles() == 1
    assert may(people, "bob", "/dms/token/list", NEW, "/dms/node/logger/status") == [True, True, True]
    assert get_role_name(bob) == "deployer"
    count = Token.objects.count()
    assert reconcile_roles() == 0
    assert Token.objects.count() == count


def test_reconciling_roles_does_not_restore_a_revoked_token(people):
    revoke_issued_token(people.bob.identity.holding.token)
    assert reconcile_roles() == 0
    assert may(people, "bob", NEW) == [False]


def test_revoking_a_role_token_also_revokes_its_predecessors(people):
    save_role("on-call", [STATUS])
    assign_role(people.bob, "on-call")
    assign_role(people.bob, "operator")
    assert may(people, "bob", STATUS, DRAIN) == [True, True]
    revoke_issued_token(Token.objects.get(holding__identity=people.identity("bob")))
    assert may(people, "bob", STATUS, DRAIN) == [False, False]


def test_operator_can_see_and_stop_deployments_of_other_users(people):
    deployment = people.deploy("bob")
    path = f"/deployments/{deployment.pk}/"
    assert people.client("charlie").get(path).status_code == 404
    assign_role(people.charlie, "operator")
    client = people.client("charlie")
    assert client.get(path).status_code == 200
    client.post(f"{path}shutdown/")
    deployment.refresh_from_db()
    assert deployment.stopping


def test_user_management_behaviors_are_audited(people):
    alice = people.identity("alice")

    def ask(path, **payload):
        return invocation.invoke(identity=alice, path=path, payload=payload, source="rest").wire()

    made = ask("/dms/user/add", Name="dora", Role="viewer")
    assert (made["Role"], made["Active"]) == ("viewer", True)
    assert ask("/dms/user/role", Name="dora", Role="operator")["Role"] == "operator"
    assert ask("/dms/user/disable", Name="dora")["Active"] is False
    assert ask("/dms/user/enable", Name="dora")["Active"] is True
    assert {row["Name"] for row in ask("/dms/user/list")["Users"]} >= {"alice", "dora"}
    ask("/dms/role/set", Name="mine", Capabilities=[STATUS])
    names = [row["Name"] for row in ask("/dms/role/list")["Roles"]]
    assert names[:4] == ["viewer", "deployer", "operator", "admin"]
    assert "mine" in names
    ask("/dms/role/remove", Name="mine")
    paths = set(AuditEntry.objects.values_list("path", flat=True))
    assert {"/dms/user/add", "/dms/user/role", "/dms/user/disable", "/dms/role/set"} <= paths
    with pytest.raises(Refusal) as caught:
        invocation.invoke(
            identity=people.identity("bob"), path="/dms/user/add", payload={"Name": "x"}, source="rest"
        )
    assert caught.value.members["capability"] == "/dms/user/add"


def test_viewer_is_not_offered_and_cannot_create_deployments(people):
    assign_role(create_user("vera", "correct horse battery"), "viewer")
    from django.test import Client

    from dmsweb.accounts.models import User

    client = Client()
    client.force_login(User.objects.get(username="vera"))
    page = client.get("/").content
    assert b'href="/deployments/new/"' not in page
    answer = client.post(
        "/api/v1/dms/node/deployment/new", {"Ensemble": "x"}, content_type="application/json"
    )
    assert (answer.status_code, answer.json()["capability"]) == (403, NEW)


def test_role_tokens_are_renewed_before_they_expire(people):
    holding = RoleHolding.objects.get(identity=people.identity("bob"))
    assert holding.token is not None
    half = timezone.now() + LIFETIME / 2 - timedelta(days=1)
    Token.objects.filter(pk=holding.token.pk).update(expires_at=half)
    app.loader.import_default_modules()  # as a worker does
    for _ in range(2):
        app.tasks[BEAT_SCHEDULE["roles"]["task"]]()
    renewed = RoleHolding.objects.get(pk=holding.pk)
    assert renewed.token is not None
    assert renewed.token.pk != holding.token.pk
    assert renewed.token.expires_at > half
    # Once, and the one before it runs out.
    assert Token.objects.filter(owner=people.identity("bob"), revoked_at=None).count() == 2


def test_a_role_keeps_its_title_unless_another_is_given(people):
    def title(**more: str) -> str:
        asked = {"Name": "lead", "Capabilities": ["/dms/node/status"], **more}
        answer = invocation.invoke(
            identity=people.identity("alice"), path="/dms/role/set", payload=asked, source="rest"
        )
        return str(answer.wire()["Title"])

    assert title(Title="Leads a group") == title() == "Leads a group"
    assert title(Title="") == ""
