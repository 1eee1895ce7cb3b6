"""Plan, queue and drain as people meet them on pages and in the API."""

import json
from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.models import Deployment, QueueGroup
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.web.deployments import make_service_ensemble, submit_service

pytestmark = pytest.mark.ci


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", None)


def test_plan_is_shown_below_the_editor_without_deploying(people):
    source = json.dumps(make_service_ensemble(1))
    page = people.client("bob").post("/deployments/new/", {"source": source, "plan": "1"})
    text = page.content.decode()
    assert page.status_code == 200
    assert "can be placed now" in text
    assert "one needs" in text and "here.one" not in text
    assert not Deployment.objects.exists()
    text = (
        people.client("bob")
        .post("/deployments/new/", {"source": json.dumps(make_service_ensemble(64)), "plan": "1"})
        .content.decode()
    )
    assert "cannot be placed" in text
    assert "64 cores" in text
    refused = people.client("bob").post("/deployments/new/", {"source": "nonsense: 1", "plan": "1"})
    assert refused.status_code == 422


def test_queue_position_is_shown_on_pages_and_in_the_api(people):
    submit_service(people, 2)
    queued = submit_service(people, 1, queue=True)
    second = submit_service(people, 0.5, queue=True)
    client = people.client("bob")
    for path in ("/deployments/", f"/deployments/{second.pk}/"):
        text = client.get(path).content.decode()
        assert "<span>Waiting" in text
        assert "place 2 of 2" in text
    assert "1 core wanted, 0 cores free" in client.get(f"/deployments/{queued.pk}/").content.decode()
    items = client.get("/api/v1/deployments/?ordering=created_at").json()["items"]
    assert [item["queue_place"] for item in items] == [None, 1, 2]
    one = client.get(f"/api/v1/deployments/{second.pk}/").json()
    assert (one["queue_place"], one["queue_length"]) == (2, 2)
    assert one["queued_at"]
    assert one["queue_until"]


def test_queue_page_explains_the_order_and_sets_weights(people):
    submit_service(people, 2)
    submit_service(people, 1, queue=True)
    other = factories.submit_ensemble(
        people.node, people.identity("alice"), make_service_ensemble(1), queue=True
    )
    deployment_advance(other.pk)
    text = people.client("bob").get("/queue/").content.decode()
    assert "bob has used 2 times its entitlement" in text
    assert "another deployment" in text
    assert "200 %" in text
    assert "Change a weight" not in text
    people.client("bob").post("/queue/", {"name": "bob", "weight": "9"})
    assert not QueueGroup.objects.exists()
    admin = people.client("alice")
    said = admin.post("/queue/", {"name": "bob", "weight": "9"}, follow=True).content.decode()
    assert "The weight of bob is 9 from now on." in said
    admin.post("/queue/", {"name": "nobody", "weight": "9"})
    assert QueueGroup.objects.get().identity == people.identity("bob")
    page = people.client("bob").get(
        f"/deployments/{Deployment.objects.get(queued_at__isnull=False, owner=people.identity('bob')).pk}/"
    )
    assert "place 2 of 2: bob has used" in page.content.decode()


def test_editor_queues_a_deployment_only_when_requested(people):
    people.client("bob").post(
        "/deployments/new/", {"source": json.dumps(make_service_ensemble(1)), "queue": "1"}
    )
    people.client("bob").post("/deployments/new/", {"source": json.dumps(make_service_ensemble(1))})
    assert list(Deployment.objects.order_by("created_at").values_list("queue_wanted", flat=True)) == [
        True,
        False,
    ]


def test_node_page_lets_only_an_admin_drain_the_node(people):
    path = f"/nodes/{people.node.pk}/"
    Node.objects.filter(pk=people.node.pk).update(last_seen_at=timezone.now() + timedelta(seconds=30))
    admin = people.client("alice")
    assert "drain-dialog" in admin.get(path).content.decode()
    assert "drain-dialog" not in people.client("bob").get(path).content.decode()
    admin.post(f"{path}drain/", {"reason": "a new disk"})
    text = people.client("bob").get(path).content.decode()
    assert "a new disk" in text
    assert "Drained" in text
    assert people.client("bob").get("/api/v1/nodes/").json()["items"][0]["drain_reason"] == "a new disk"
    people.client("bob").post(f"{path}drain/", {"off": "1"})
    people.node.refresh_from_db()
    assert people.node.draining_at is not None
    admin.post(f"{path}drain/", {"off": "1"})
    people.node.refresh_from_db()
    assert people.node.draining_at is None


def test_quotas_are_shown_and_set_on_their_page(people):
    admin, bob = people.client("alice"), people.client("bob")
    assert "Your account has no limits" in bob.get("/account/quota/").content.decode()
    assert "Your quota" not in bob.get("/").content.decode()
    admin.post(
        "/account/quota/", {"identity": people.identity("bob").did, "cpu_centicores": "1.5", "gpus": "0"}
    )
    submit_service(people, 1)
    for path in ("/account/quota/", "/"):
        text = bob.get(path).content.decode()
        assert "1 core of 1.5 cores" in text
        assert "Change limits" not in text
    text = admin.get("/account/quota/").content.decode()
    assert "1 core of 1.5 cores" in text
    assert "Change limits" in text
    assert (
        "must be a valid number"
        in admin.post(
            "/account/quota/", {"deployments": "1", "cpu_centicores": "x"}, follow=True
        ).content.decode()
    )
    bob.post("/account/quota/", {"cpu_centicores": "unlimited"})
    assert "1 core of 1.5 cores" in bob.get("/account/quota/").content.decode()
    refused = bob.post("/deployments/new/", {"source": json.dumps(make_service_ensemble(1))})
    assert refused.status_code == 409
    assert "1 core used, 1 core wanted, 1.5 cores allowed" in refused.content.decode()


def running_service(people):
    deployment = submit_service(people, 0.5)
    factories.started(deployment.allocations.get())
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    assert deployment.status == "Running"
    return deployment


def test_an_allocation_is_restarted_and_stopped_from_its_page(people):
    deployment = running_service(people)
    client, path = people.client("bob"), f"/deployments/{deployment.pk}/"
    page = client.get(path).content.decode()
    assert 'data-open="control-dialog" data-fill="one"' in page
    answer = client.post(f"{path}allocation/", {"act": "restart", "allocation": "one"}, follow=True)
    assert b"one is being restarted." in answer.content
    row = deployment.allocations.get()
    assert (row.stopping, row.restart_why) == (True, "asked for by bob")
    answer = client.post(f"{path}allocation/", {"act": "stop", "allocation": "one"}, follow=True)
    assert b"one is being stopped." in answer.content
    row.refresh_from_db()
    assert (row.stopping, row.restart_why) == (True, "")


def test_an_ended_deployment_starts_again_from_its_page(people):
    deployment = running_service(people)
    client, path = people.client("bob"), f"/deployments/{deployment.pk}/"
    assert f"{path}start/" not in client.get(path).content.decode()
    factories.report_ended(deployment.allocations.get(), "exit_code", 1)
    assert deployment_advance(deployment.pk) == "Failed"
    assert f"{path}start/" in client.get(path).content.decode()
    answer = client.post(f"{path}start/", follow=True).content.decode()
    assert f"{deployment.name} starts again." in answer
    assert f"{path}start/" not in answer
    assert deployment.allocations.get().attempt == 2


def test_refused_allocation_action_is_explained_on_the_page(people):
    deployment = running_service(people)
    client, path = people.client("bob"), f"/deployments/{deployment.pk}/allocation/"
    unknown = client.post(path, {"act": "explode", "allocation": "here.one"}, follow=True)
    assert b"restart or stop" in unknown.content
    missing = client.post(path, {"act": "restart", "allocation": "here.two"}, follow=True)
    assert b"here.one" in missing.content
    assert not deployment.allocations.get().stopping
    assert people.client("charlie").post(path, {"act": "stop", "allocation": "here.one"}).status_code == 404
    Deployment.objects.filter(pk=deployment.pk).update(status="ShuttingDown")
    late = client.post(path, {"act": "restart", "allocation": "here.one"}, follow=True)
    assert b"start it again when it has ended: <a href=" in late.content
    assert b"control-dialog&quot;" not in late.content
    assert b'data-open="control-dialog"' not in late.content
