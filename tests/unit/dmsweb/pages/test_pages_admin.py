"""The admin: every model is there, rows with invariants cannot be changed, actions go through the door."""

import re

import pytest
from allauth.account.models import EmailAddress
from allauth.mfa.models import Authenticator
from allauth.socialaccount.models import SocialAccount, SocialApp, SocialToken
from allauth.usersessions.models import UserSession
from django.apps import apps
from django.contrib import admin
from django.urls import NoReverseMatch, reverse

from capabilities.admin import ReadOnlyAdmin
from capabilities.models import AuditEntry, Role, Token
from deployments.engine.advance import deployment_advance
from deployments.models import Deployment, QueueGroup
from dmsweb.accounts.models import ApiToken
from dmsweb.accounts.services import create_login_link
from dmsweb.accounts.token.services import create_api_token
from node.models import Node, Reservation, Volume
from tests.support.deployments import factories
from tests.support.deployments.factories import GIB

pytestmark = pytest.mark.ci

OURS = ("accounts", "capabilities", "node", "deployments", "workers", "pages")
MODELS = [model for label in OURS for model in apps.get_app_config(label).get_models()]
EDITABLE = {"User", "Node"}
# Rows that behaviors add, through forms of the panel.
ADDED = {"Token", "Quota", "QueueGroup", "Deployment"}


@pytest.mark.django_db(databases="__all__")
@pytest.mark.parametrize("model", MODELS, ids=lambda model: model.__name__)
def test_every_model_is_in_the_admin(model, people):
    people.deploy("bob")
    name = f"admin:{model._meta.app_label}_{model._meta.model_name}"
    client = people.client("alice")
    assert client.get(reverse(f"{name}_changelist")).status_code == 200
    assert model in admin.site._registry
    assert client.get(reverse(f"{name}_add")).status_code == (200 if model.__name__ in ADDED else 403)
    row = model._default_manager.first()
    if row is not None:
        assert client.get(reverse(f"{name}_change", args=[row.pk])).status_code == 200
        assert client.post(reverse(f"{name}_delete", args=[row.pk]), {"post": "yes"}).status_code == 403
        if model.__name__ not in EDITABLE:
            assert client.post(reverse(f"{name}_change", args=[row.pk]), {}).status_code == 403


def test_login_credentials_are_read_only_in_the_admin(people):
    """An address, a provider or a second factor of somebody else would be a way into their account."""
    others = {model: shown for model, shown in admin.site._registry.items() if model not in MODELS}
    assert {EmailAddress, SocialAccount, Authenticator, UserSession} <= set(others)
    assert all(isinstance(shown, ReadOnlyAdmin) for shown in others.values())
    client, bob = people.client("alice"), people.bob
    client.post(create_login_link(people.alice))
    secret = Authenticator.objects.create(user=bob, type="totp", data={"secret": "hidden-from-all"})
    token = SocialToken.objects.create(
        account=SocialAccount.objects.create(user=bob, provider="oidc", uid="1"), token="hidden-from-all"
    )
    app = SocialApp.objects.create(provider="oidc", name="x", client_id="1", secret="hidden-from-all")
    address = EmailAddress.objects.create(user=bob, email="bob@example.org")
    for row in (secret, token, token.account, app, address, UserSession.objects.get()):
        name = f"admin:{row._meta.app_label}_{row._meta.model_name}"
        for page in (reverse(f"{name}_changelist"), reverse(f"{name}_change", args=[row.pk])):
            answer = client.get(page)
            assert answer.status_code == 200
            assert b"hidden-from-all" not in answer.content
            assert client.session.session_key.encode() not in answer.content
    assert client.post(reverse("admin:account_emailaddress_add"), {}).status_code == 403


@pytest.mark.parametrize("page", ["/admin/"])
def test_node_without_detected_hardware_is_not_shown_with_0_cores(people, page):
    client = people.client("alice")
    assert "not detected yet" not in client.get(page).text
    Node.objects.update(hardware={})
    text = client.get(page).text
    assert "not detected yet" in text and ">0 cores" not in text


def test_admin_redirects_non_staff_users(people):
    assert people.client("bob").get("/admin/").status_code == 302


def test_shut_down_invokes_the_behavior(people):
    deployment = people.deploy("bob")
    data = {"action": "shut_down", "_selected_action": [deployment.pk]}
    people.client("alice").post(reverse("admin:deployments_deployment_changelist"), data)
    deployment.refresh_from_db()
    assert deployment.stopping or deployment.status in {"ShuttingDown", "Completed", "Failed"}
    entry = AuditEntry.objects.get(path="/dms/node/deployment/shutdown")
    assert (entry.source, entry.actor, entry.outcome) == ("admin", people.identity("alice").did, "allowed")


@pytest.mark.parametrize(("action", "why"), [("restart", "alice"), ("stop", "")])
def test_allocation_actions_invoke_audited_behaviors(people, action, why):
    deployment = people.deploy("bob")
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    factories.started(row)
    deployment_advance(deployment.pk)
    data = {"action": action, "_selected_action": [row.pk]}
    answer = people.client("alice").post(
        reverse("admin:deployments_allocation_changelist"), data, follow=True
    )
    row.refresh_from_db()
    assert row.stopping
    assert why in row.restart_why
    assert bool(row.restart_why) is bool(why)
    assert f"Allocation hello of bob/of-bob on {row.node} is " in answer.content.decode()
    entry = AuditEntry.objects.get(path=f"/dms/node/allocation/{action}")
    assert (entry.source, entry.actor, entry.outcome) == ("admin", people.identity("alice").did, "allowed")
    # Nothing happens to an ended allocation, and the person reads why.
    factories.report_ended(row, "stopped")
    Deployment.objects.filter(pk=deployment.pk).update(status="Completed")
    again = people.client("alice").post(reverse("admin:deployments_allocation_changelist"), data, follow=True)
    explanation = {"stop": "has already ended", "restart": "while it is running; start it again"}[action]
    assert re.search(f"<div>Allocation hello[^<]*{explanation}", again.text)


def test_releasing_a_reservation_shuts_down_its_deployment(people):
    deployment = people.deploy("bob")
    line = Reservation.objects.create(
        node=people.node, owner=deployment.owner, deployment_id=deployment.pk,
        allocation_id=f"{deployment.pk}_here.hello",
        cpu_centicores=50, ram_bytes=GIB, disk_bytes=GIB,
    )  # fmt: skip
    data = {"action": "release", "_selected_action": [line.pk]}
    people.client("alice").post(reverse("admin:node_reservation_changelist"), data)
    assert AuditEntry.objects.filter(path="/dms/node/deployment/shutdown", source="admin").count() == 1


def test_queue_weight_can_be_set_from_the_admin(people):
    client, page = people.client("alice"), reverse("admin:deployments_queuegroup_add")
    assert f'href="{page}"' in client.get("/admin/").content.decode()
    answer = client.post(page, {"name": "bob", "weight": "2"}, follow=True)
    assert answer.redirect_chain == [(page, 302)]
    assert "The weight of bob is 2 from now on." in answer.content.decode()
    assert QueueGroup.objects.get(identity=people.identity("bob")).weight == 2
    assert AuditEntry.objects.get(path="/dms/node/queue/share").source == "admin"


def test_a_volume_is_deleted_with_its_files(people):
    owner = people.identity("bob")
    rows = [Volume.objects.create(node=people.node, owner=owner, folder="f", name=name) for name in "ab"]
    client, page = people.client("alice"), reverse("admin:node_volume_changelist")
    change = [reverse("admin:node_volume_change", args=[row.pk]) for row in rows]
    answer = client.post(page, {"action": "delete_volumes", "_selected_action": [rows[0].pk]}, follow=True)
    said = answer.content.decode()
    assert "Volume a is deleted" in said
    assert [address in said for address in change] == [False, True]
    assert list(Volume.objects.filter(delete_wanted=True)) == rows[:1]
    entry = AuditEntry.objects.get(path="/dms/node/volume/delete")
    assert (entry.source, entry.outcome) == ("admin", "allowed")


def test_admin_action_revokes_an_api_token(people):
    create_api_token(people.bob, "laptop")
    row = ApiToken.objects.get()
    data = {"action": "revoke", "_selected_action": [row.pk]}
    people.client("alice").post(reverse("admin:accounts_apitoken_changelist"), data)
    assert not ApiToken.objects.filter(revoked_at=None).exists()


def test_the_owner_sets_allowances_and_it_is_audited(people):
    path = reverse("admin:node_node_change", args=[people.node.pk])
    people.client("alice").post(path, {"location": '{"country": "CH"}', "allowances": '["privileged"]'})
    node = Node.objects.get()
    assert (node.allowances, node.location) == (["privileged"], {"country": "CH"})
    assert node.hardware == people.node.hardware
    assert AuditEntry.objects.filter(path="/dms/node/allowances", source="admin").exists()


def test_admin_form_cannot_change_active_flag_or_password(people):
    client, bob = people.client("alice"), people.bob
    page = reverse("admin:accounts_user_change", args=[bob.pk])
    form = {"username": "eve", "email": "eve@example.org", "last_name": "Example", "password": "x"}
    assert client.post(page, form).status_code == 302  # without is_active, which a form sends for "yes" alone
    with pytest.raises(NoReverseMatch):
        reverse("admin:auth_user_password_change", args=[bob.pk])
    after = type(bob).objects.get(pk=bob.pk)
    assert (after.last_name, after.username, after.email) == ("Example", "bob", "")
    assert (after.is_active, after.password) == (True, bob.password)


def test_model_plural_names_are_spelled_correctly():
    names = [str(model._meta.verbose_name_plural) for model in admin.site._registry]
    assert [name for name in names if re.search(r"(sss|[^s]ss|[^aeiou]ys)$|\b(api|vm)\b", name)] == []


def test_a_role_shows_each_of_its_paths_on_a_line(people):
    role = Role.objects.create(name="drainer", title="Drains.", capabilities=["/dms/node/drain", "/public"])
    page = people.client("alice").get(reverse("admin:capabilities_role_change", args=[role.pk])).text
    assert "/dms/node/drain<br>/public" in page
    assert "Drains." in page


def test_the_heading_of_a_token_with_many_paths_is_short(people):
    token = max(Token.objects.all(), key=lambda row: len(str(row)))
    page = people.client("alice").get(reverse("admin:capabilities_token_change", args=[token.pk])).text
    (heading,) = re.findall(r"<h1[^>]*>(.*?)</h1>", page)
    assert len(heading) <= 100 < len(str(token))


def test_admin_index_counts_the_rows_of_each_table(people):
    for _ in range(2):
        people.deploy("bob")
    page = people.client("alice").get("/admin/").text
    counts = dict(re.findall(r'<li><a href="([^"]+)">[^<]+</a> <span[^>]*>([^<]*)<', page))
    assert len(counts) == len(admin.site._registry)
    assert (counts["/admin/deployments/deployment/"], counts["/admin/accounts/user/"]) == ("2", "3")


def test_json_fields_are_rendered_as_lists(people):
    deployment, client = people.deploy("bob"), people.client("alice")
    for name, row in (("deployments_deployment", deployment), ("node_node", people.node)):
        page = client.get(reverse(f"admin:{name}_change", args=[row.pk])).text
        assert '<dl class="outline">' in page
        assert not re.search(r"[{\[]&quot;|>(\{\}|\[\]|null)<", page)
    listed = {
        f"{model.__name__}.{field.name}"
        for model, shown in admin.site._registry.items()
        for field in model._meta.fields
        if field.get_internal_type() == "JSONField" and field.name in shown.list_display
    }
    assert listed == set()


def test_location_and_allowances_are_edited_as_text_lines(people):
    client, path = people.client("alice"), reverse("admin:node_node_change", args=[people.node.pk])
    assert "has no name" in client.post(path, {"location": "Bern"}).text
    client.post(path, {"location": "country: CH\r\ncity: Bern", "allowances": "devices\r\nprivileged"})
    node = Node.objects.get()
    assert (sorted(node.allowances), node.location) == (
        ["devices", "privileged"],
        {"country": "CH", "city": "Bern"},
    )
    assert "city: Bern" in client.get(path).text
