"""The usual verbs of REST resources do what their behaviors do, with the same rights and audit entries."""

from typing import Any

import pytest
from django.test import Client
from django.utils import timezone

from capabilities.models import AuditEntry
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment, Secret
from dmsweb.accounts.services import create_user
from node.models import Volume
from node.volumes.services import record_volume_mount
from tests.support.web.people import People
from tests.support.web.rest import TASK, ApiClient

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases="__all__")]


def last_entry() -> tuple[str, str, str, dict[str, Any]]:
    entry = AuditEntry.objects.latest("pk")
    return entry.path, entry.outcome, entry.source, entry.request


def test_a_deployment_is_created_stopped_started_and_deleted(people: People) -> None:
    bob = ApiClient(people.bob)
    made = bob("post", "deployments/", ensemble=TASK, name="report", deadline_s=90)
    key = Deployment.objects.get().pk
    assert (made.status_code, made["Location"]) == (201, f"http://testserver/api/v1/deployments/{key}/")
    shown = made.json()
    assert shown.pop("result")["ensemble_id"] == key
    assert shown == bob("get", f"deployments/{key}/").json() and shown["name"] == "report"
    asked = {"Ensemble": "(removed)", "Name": "report", "DeadlineSeconds": 90}
    assert last_entry() == ("/dms/node/deployment/new", "allowed", "rest", asked)

    early = bob("delete", "deployments/report/")
    assert early.json() == bob("post", "dms/node/deployment/delete", ID="report").json()
    assert early.status_code == 409

    assert bob("post", "deployments/bob/report/stop/?fields=only-a-get-has-them").json()["id"] == key
    assert last_entry() == ("/dms/node/deployment/shutdown", "allowed", "rest", {"ID": "bob/report"})
    deployment_advance(key)
    assert bob("post", f"deployments/{key[:8]}/start").json()["status"] == "Preparing"
    bob("post", "deployments/report/stop/")
    deployment_advance(key)
    assert bob("delete", "deployments/report/").status_code == 204
    assert bob("get", f"deployments/{key}/").status_code == 404


@pytest.mark.parametrize("path", ["deployments/of-bob/restart/", "allocations/{}/restart/"])
def test_allocation_can_be_restarted_through_either_url(people: People, path: str) -> None:
    deployment_advance(people.deploy().pk)
    Deployment.objects.update(status="Running", running_at=timezone.now())
    Allocation.objects.update(status="running")
    assert ApiClient(people.bob)("post", path.format(Allocation.objects.get().pk)).status_code == 200
    assert Allocation.objects.get().restart_why == "asked for by bob"


@pytest.mark.parametrize("name", ["stop", "start", "restart"])
def test_deployment_named_like_an_action_stays_reachable_by_url(people: People, name: str) -> None:
    bob, key = ApiClient(people.bob), people.deploy(name="bob").pk
    Deployment.objects.update(name=name)
    assert bob("get", f"deployments/bob/{name}/").json()["id"] == key
    assert bob("get", f"deployments/{key}/{name}/").status_code == 405
    assert ApiClient(people.charlie)("get", f"deployments/bob/{name}/").status_code == 405
    assert bob("post", f"deployments/bob/{name}/stop/").status_code == 200
    deployment_advance(key)
    assert bob("delete", f"deployments/bob/{name}/").status_code == 204


def test_body_cannot_override_the_id_in_the_url(people: People) -> None:
    one, other = people.deploy(), people.deploy()
    answer = ApiClient(people.bob)("post", f"deployments/{one.pk}/start/", id=other.pk)
    (error,) = answer.json()["errors"]
    assert (error["path"], error["hint"]) == (
        "id",
        "known fields: agreed, allocation_names, deadline_s, force, queue, resume",
    )
    assert last_entry()[:2] == ("/dms/node/deployment/start", "refused")


def test_a_missing_capability_is_refused_and_recorded_before_the_row_is_looked_up(people: People) -> None:
    viewer = ApiClient(create_user("vera", role="viewer"))
    answer = viewer("delete", "volumes/99/")
    assert answer.json() == viewer("post", "dms/node/volume/delete", Name="x").json()
    assert AuditEntry.objects.filter(path="/dms/node/volume/delete", outcome="refused").count() == 2


def test_write_only_token_gets_an_empty_response_body(people: People) -> None:
    ci = ApiClient(people.bob, capabilities=["/dms/node/deployment/new"])
    made = ci("post", "deployments/", ensemble=TASK)
    key = Deployment.objects.get().pk
    assert (made.status_code, made.content) == (204, b"") and key in made["Location"]
    assert ci("post", f"deployments/{key}/stop/").status_code == 403


def test_a_token_for_one_deployment_reaches_no_other(people: People) -> None:
    one, other = people.deploy(), people.deploy()
    bound = ApiClient(people.bob, deployment=one.pk)
    assert bound("post", f"deployments/{other.pk}/stop/").status_code == 404
    assert bound("post", "deployments/", ensemble=TASK).status_code == 403
    assert bound("post", f"deployments/{one.pk}/stop/").status_code == 200


def test_a_session_needs_the_csrf_token_for_every_verb(people: People) -> None:
    browser = Client(enforce_csrf_checks=True)
    browser.force_login(people.bob)
    address = f"/api/v1/deployments/{people.deploy().pk}/"
    for answer in (browser.delete(address), browser.patch(address), browser.post(f"{address}stop/")):
        assert (answer.status_code, "CSRF" in answer.json()["detail"]) == (403, True)
    token = browser.get(address, headers={"accept": "text/html"}).context["csrf_token"]
    stopped = browser.post(f"{address}stop/", {}, "application/json", headers={"x-csrftoken": str(token)})
    assert stopped.status_code == 200


def test_a_secret_is_stored_replaced_and_deleted_and_never_shown(people: People) -> None:
    bob = ApiClient(people.bob)
    answers = [bob("post", "secrets/", name="KEY", secret="hunter2") for _ in range(2)]
    address = f"secrets/{answers[0].json()['id']}/"
    answers += [bob("put", address, secret="hunter2"), bob("post", "secrets/", name="KEY", value="hunter2")]
    answers += [bob("delete", address)]
    assert [one.status_code for one in answers] == [201, 200, 200, 400, 204]
    assert "hunter2" not in str([one.content for one in answers]) + str(list(AuditEntry.objects.values()))
    assert not Secret.objects.exists()


def test_writing_a_secret_of_another_user_does_not_affect_the_admin_secret_of_that_name(
    people: People,
) -> None:
    alice = ApiClient(people.alice)
    alice("post", "secrets/", name="KEY", secret="hers")
    key = ApiClient(people.bob)("post", "secrets/", name="KEY", secret="his own").json()["id"]
    assert alice("delete", f"secrets/{key}/").status_code == 403
    assert alice("put", f"secrets/{key}/", secret="x").status_code == 403
    people.client("alice").post(f"/secrets/{key}/delete/")
    assert Secret.objects.count() == 2


def test_a_volume_is_deleted_by_its_id_among_several_of_its_name(people: People) -> None:
    own, other = (
        record_volume_mount(
            people.node,
            owner=people.identity(who),
            folder=who,
            name="data",
            now=timezone.now(),
            allocation_id="",
        )
        for who in ("alice", "bob")
    )
    assert ApiClient(people.charlie)("delete", f"volumes/{other.pk}/").status_code == 404
    assert ApiClient(people.alice)("delete", f"volumes/{other.pk}/").status_code == 204
    assert list(Volume.objects.filter(delete_wanted=False)) == [own]


def test_a_node_is_renamed_and_drained(people: People) -> None:
    alice, address = ApiClient(people.alice), f"nodes/{people.node.pk}/"
    assert alice("patch", f"nodes/{people.node.name}/", name="attic").json()["name"] == "attic"
    assert alice("post", f"{address}drain/", reason="new disk").json()["drain_reason"] == "new disk"
    assert alice("post", f"{address}drain/", drain=False).json()["draining_at"] is None
    assert alice("delete", f"{address}?force=true").status_code == 409


def test_user_is_created_and_each_patched_field_invokes_its_behavior(people: People) -> None:
    alice = ApiClient(people.alice)
    made = alice("post", "people/", name="dora.d", role="viewer")
    assert (made.status_code, made["Location"]) == (201, "http://testserver/api/v1/people/dora.d/")
    changed = alice("patch", "people/dora.d/", role="operator", active=False).json()
    assert (changed["role"], changed["active"]) == ("operator", False)
    paths = AuditEntry.objects.filter(source="rest").order_by("pk").values_list("path", flat=True)
    assert list(paths) == ["/dms/user/add", "/dms/user/role", "/dms/user/disable"]
    assert [row["name"] for row in alice("get", "people/?active=false").json()["items"]] == ["dora.d"]
    assert alice("post", "people/dora.d/enable/").json()["active"] is True


def test_a_patch_sets_the_team_of_a_deployment_and_null_removes_it(people: People) -> None:
    alice, address = ApiClient(people.alice), f"deployments/{people.deploy('alice').pk}/"
    alice("post", "dms/organisation/new", Name="lab")
    alice("post", "dms/team/new", Name="lab/team")
    alice("post", "dms/team/member", Team="lab/team", User="alice", Role="deployer")
    assert alice("patch", address, team="lab/team").json()["team"] == "lab/team"
    assert alice("patch", address, team=None).json()["team"] is None


def test_empty_patch_invokes_no_behavior(people: People) -> None:
    address, bob = f"deployments/{people.deploy().pk}/", ApiClient(people.bob)
    before = AuditEntry.objects.count()
    assert (bob("patch", address).json()["result"], AuditEntry.objects.count()) == ({}, before)


def test_options_lists_the_permitted_request_fields_and_head_works_like_get(people: People) -> None:
    bob, viewer = ApiClient(people.bob), ApiClient(create_user("vera", role="viewer"))
    assert bob("options", "deployments/").json()["actions"]["POST"]["required"] == ["ensemble"]
    assert "actions" not in viewer("options", "deployments/").json()
    assert set(bob("options", "deployments/x/").json()["actions"]) == {"PUT", "PATCH", "DELETE"}
    assert "ID" in bob("options", "dms/node/deployment/status").json()["actions"]["POST"]["properties"]
    assert bob("options", "no/such/thing").status_code == 404
    assert (bob("head", "deployments/").status_code, bob("head", "deployments/x/").status_code) == (200, 404)
