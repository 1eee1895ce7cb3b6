"""The field `state`, and the resources of arrays, schedules, datasets and machines."""

import re

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone
from django.utils.html import strip_tags

from deployments.arrays.feeder import advance_array
from deployments.models import Dataset, DatasetVersion, Part
from node.volumes.services import record_volume_mount
from tests.support.rows import create_instance_row
from tests.support.web.people import People
from tests.support.web.rest import JOB, ApiClient, create_lent_node

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases="__all__")]


def deploy_on_lost_site(people: People) -> None:
    deployment, node = people.deploy(status="Running"), create_lent_node()
    create_instance_row(deployment, node, status="running")
    Part.objects.create(deployment=deployment, site=node.site, epoch=1, lost_at=timezone.now())


def test_state_field_matches_the_label_in_the_dashboard(people: People) -> None:
    now, bob = timezone.now(), ApiClient(people.bob)
    people.deploy()
    bob("post", "deployments/", ensemble=JOB, after=[{"name": "of-bob"}])
    people.deploy(queued_at=now, queue_until=now.replace(year=now.year + 4))
    people.deploy(status="Completed", outcome="stopped", completed_at=now, asleep_at=now)
    people.deploy(status="Completed", outcome="completed", completed_at=now)
    deploy_on_lost_site(people)
    words = ["Not answering", "Finished", "Sleeping", "Waiting", "Waiting", "Finding a machine"]
    rows = bob("get", "deployments/").json()["items"]
    assert [row["state"] for row in rows] == words
    assert [bob("get", f"deployments/{row['id']}/").json()["state"] for row in rows] == words
    cells = re.findall(
        r'<td class="cell-state">(.*?)</td>', people.client("bob").get("/deployments/").text, re.DOTALL
    )
    assert [strip_tags(cell).strip() for cell in cells] == words


def test_array_is_created_cancelled_and_retried(people: People) -> None:
    bob = ApiClient(people.bob)
    created = bob("post", "arrays/", ensemble=JOB, grid=["RATE=1,2"], name="sweep")
    assert (created.status_code, created.json()["state"], created.json()["waiting"]) == (201, "Waiting", 2)
    tasks = bob("get", "arrays/bob/sweep/tasks/?offset=1").json()
    assert (tasks["total"], [task["values"] for task in tasks["items"]]) == (2, [{"RATE": "2"}])
    assert bob("post", "arrays/sweep/cancel/").json()["state"] == "Stopping"
    advance_array(created.json()["id"], lambda allocation: False, timezone.now())
    assert bob("get", "arrays/sweep/").json()["state"] == "Cancelled"
    assert bob("post", "arrays/sweep/retry/").json()["result"]["again"] == 2
    bob("post", "arrays/sweep/cancel/")
    advance_array(created.json()["id"], lambda allocation: False, timezone.now())
    assert [bob(method, "arrays/sweep/").status_code for method in ("delete", "get")] == [204, 404]


def test_schedule_is_created_changed_and_deleted(people: People) -> None:
    bob, request = (
        ApiClient(people.bob),
        {"ensemble": JOB, "when": "@daily", "name": "nightly", "replace": True},
    )
    assert bob("post", "schedules/", **request, dry_run=True).status_code == 400
    assert [bob("post", "schedules/", **request).status_code for _ in range(2)] == [201, 200]
    assert bob("patch", "schedules/nightly/", when="0 3 * * *").json()["when"] == "0 3 * * *"
    assert bob("post", "schedules/bob/nightly/pause/").json()["next_times"] == []
    assert bob("post", "schedules/nightly/resume/").json()["paused"] is False
    assert [run["asked_by"] for run in bob("post", "schedules/nightly/run/").json()["runs"]] == ["bob"]
    assert [bob(method, "schedules/nightly/").status_code for method in ("delete", "get")] == [204, 404]


def test_only_the_owner_changes_a_dataset(people: People) -> None:
    bob, charlie = ApiClient(people.bob), ApiClient(people.charlie)
    for name, api in (("charlie", charlie), ("bob", bob)):
        record_volume_mount(
            people.node,
            owner=people.identity(name),
            folder=name,
            name="scans",
            now=timezone.now(),
            allocation_id="",
        )
        created = api("post", "datasets/", name="scans")
        assert created.status_code == 201, created.json()
    address = f"datasets/{created.json()['id']}/"
    assert charlie("get", address).status_code == 404
    assert bob("patch", address, for_site=True).json()["for_site"] is True
    assert charlie("get", address).json()["owner_name"] == "bob"
    assert (
        charlie("delete", address).status_code == charlie("patch", address, for_site=False).status_code == 403
    )
    assert bob("delete", address).status_code == 204
    assert [row["owner_name"] for row in charlie("get", "datasets/").json()["items"]] == ["charlie"]


def test_machines_are_listed_filtered_and_named(people: People) -> None:
    bob = ApiClient(people.bob)
    (machine,) = bob("get", "machines/?ordering=-gpus_free").json()["items"]
    assert (machine["id"], machine["state"]) == (people.node.peer_id, "Ready")
    assert bob("get", f"machines/{people.node.name}/").json() == machine
    assert [
        bob("get", f"machines/?{query}").json()["total"] for query in ("gpu=true", "search=zzz", "cores=1")
    ] == [0, 0, 1]
    assert [bob("get", f"machines/{rest}").status_code for rest in ("?cores=x", "?ordering=x", "zzz/")] == [
        400,
        400,
        404,
    ]


def test_lists_are_private_and_take_a_constant_number_of_queries(people: People) -> None:
    bob, charlie, counts = ApiClient(people.bob), ApiClient(people.charlie), []
    for total in (1, 2, 3):
        name = f"work{total}"
        deploy_on_lost_site(people)
        bob("post", "arrays/", ensemble=JOB, indices="0-1", name=name)
        bob("post", "schedules/", ensemble=JOB, when="@daily", name=name)
        bob("post", f"schedules/{name}/run/")
        DatasetVersion.objects.create(
            dataset=Dataset.objects.create(owner=people.identity("bob"), name=name), number=1
        )
        for path in ("deployments/", "arrays/", "schedules/", "datasets/"):
            assert charlie("get", path).json()["total"] == 0
            with CaptureQueriesContext(connection) as queries:
                assert bob("get", path).json()["total"] == total
            counts.append((path, len(queries)))
    assert counts[4:8] == counts[8:]
