"""The pages of deployments: list, detail, editor."""

import json
from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.rules.statements import PlainText
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, AllocationSample, Bid, BidRequest, Deployment, DeploymentEvent
from deployments.pages.examples import extract_leading_comment, load_examples
from deployments.pages.rules import build_launch_steps
from deployments.services.timeline import record_timeline_event
from node.models import Node
from tests.support.deployments.factories import GIB, make_allocation, make_ensemble
from tests.support.rows import create_instance_row

pytestmark = pytest.mark.ci

SOURCE = json.dumps(make_ensemble({"hello": make_allocation()}, metadata={"name": "from-the-editor"}))
REASONS = [
    {
        "check": "gpu",
        "path": "nodes.gpu",
        "message": "GPU memory is too small",
        "needed": "141 GiB",
        "available": "80 GiB",
        "hint": "ask for at most 80 GiB",
    }
]


def test_empty_list_explains_how_to_create_a_deployment(people):
    page = people.client("bob").get("/deployments/").content
    assert b"A deployment is something that runs for you" in page
    assert b"Create your first deployment" in page
    assert b"Nothing matches" in people.client("bob").get("/deployments/?q=zzz").content


def test_totals_count_completed_and_stopped_separately(people):
    for outcome in ("completed", "stopped", "stopped"):
        Deployment.objects.filter(pk=people.deploy("bob").pk).update(status="Completed", outcome=outcome)
    totals = people.client("bob").get("/deployments/").context["listing"].totals
    assert totals == {"Completed": 1, "stopped": 2}


def test_the_list_filters_sorts_and_totals(people):
    for status in ("Running", "Running", "Failed"):
        people.deploy("bob", status=status)
    Deployment.objects.filter(pk=people.deploy("alice", status="Running").pk).update(name="alpha")
    client = people.client("alice")
    listing = client.get("/deployments/?status=Running").context["listing"]
    assert len(listing.rows) == 3
    assert listing.totals == {"Running": 3, "Failed": 1}
    assert len(client.get("/deployments/?owner=bob").context["listing"].rows) == 3
    assert len(client.get("/deployments/?q=alpha").context["listing"].rows) == 1
    names = [row.deployment.name for row in client.get("/deployments/?sort=name").context["listing"].rows]
    assert names == sorted(names)
    assert names[::-1] == [
        row.deployment.name for row in client.get("/deployments/?sort=-name").context["listing"].rows
    ]
    assert client.get("/deployments/?sort=nonsense&status=nonsense&page=nonsense").status_code == 200


def test_name_filter_matches_an_id_only_from_its_short_form_on(people):
    key = people.deploy("bob").pk
    Deployment.objects.update(name="zzz")
    pages = [people.client("bob").get(f"/deployments/?q={key[:length]}") for length in (1, 7, 8, 64)]
    assert [len(page.context["listing"].rows) for page in pages] == [0, 0, 1, 1]


def test_list_is_paginated(people):
    first = people.deploy("bob")
    Deployment.objects.bulk_create(
        Deployment(
            id=f"{number:064x}",
            owner=first.owner,
            orchestrator=first.orchestrator,
            name=f"d{number}",
            version=first.version,
            deadline_at=timezone.now(),
        )
        for number in range(60)
    )
    page = people.client("bob").get("/deployments/?page=2").context["listing"]
    assert page.page.paginator.count == 61
    assert len(page.rows) == 11


@pytest.mark.parametrize("path", ["/", "/deployments/"])
def test_list_query_count_is_constant(path, people):
    client = people.client("alice")
    for _ in range(2):  # jobs of the same name cost one query for all
        people.deploy("bob")
    client.get(path)
    with CaptureQueriesContext(connection) as few:
        client.get(path)
    for number in range(12):
        made = people.deploy(("alice", "bob")[number % 2], status="Running")
        create_instance_row(made, people.node, type="task", status="running")
    with CaptureQueriesContext(connection) as many:
        client.get(path)
    assert len(many) <= len(few) <= 28


def test_detail_page_shows_the_failure_reason_with_resource_numbers(people):
    deployment = people.deploy("bob", status="Failed", reason="no machine can take it", reasons=REASONS)
    asked = BidRequest.objects.create(deployment=deployment, request={})
    Bid.objects.create(
        request=asked, node=people.node, ensemble_node="gpu", verdict="refused", reasons=REASONS
    )
    page = people.client("bob").get(f"/deployments/{deployment.pk}/").content.decode()
    for text in ("What went wrong", "no machine can take it", "141 GiB", "80 GiB", "ask for at most 80 GiB"):
        assert text in page
    assert "stop-dialog" not in page
    details = people.client("bob").get(f"/deployments/{deployment.pk}/details/").content.decode()
    assert "GPU memory is too small (141 GiB wanted, 80 GiB available)" in details


@pytest.mark.parametrize("tab", ["", "details/"])
def test_detail_query_count_is_constant(people, tab):
    deployment = people.deploy("bob", status="Running")
    client = people.client("bob")
    path = f"/deployments/{deployment.pk}/{tab}"

    def add(number: int) -> None:
        create_instance_row(deployment, people.node, f"here.a{number}", type="task")
        DeploymentEvent.objects.create(deployment=deployment, kind="allocation", text="x")

    add(0)
    client.get(path)
    with CaptureQueriesContext(connection) as few:
        client.get(path)
    for number in range(1, 21):
        add(number)
    with CaptureQueriesContext(connection) as many:
        client.get(path)
    assert len(many) == len(few)


def test_shutdown_button_stops_the_deployment(people):
    deployment = people.deploy("bob")
    answer = people.client("bob").post(f"/deployments/{deployment.pk}/shutdown/", follow=True)
    deployment.refresh_from_db()
    assert deployment.stopping or deployment.status in {"ShuttingDown", "Completed", "Failed"}
    assert b"is stopping." in answer.content
    again = people.client("bob").post(f"/deployments/{deployment.pk}/shutdown/", follow=True)
    assert again.status_code == 200


def test_editor_creates_a_deployment(people):
    answer = people.client("bob").post("/deployments/new/", {"source": SOURCE})
    deployment = Deployment.objects.get()
    assert answer["Location"] == f"/deployments/{deployment.pk}/"
    assert (deployment.name, deployment.owner) == ("from-the-editor", people.identity("bob"))


def test_the_editor_keeps_the_text_and_shows_every_error(people):
    source = "allocations:\n  web:\n    executor: nope\n"
    answer = people.client("bob").post("/deployments/new/", {"source": source})
    assert answer.status_code == 422
    assert source in answer.content.decode().replace("\r\n", "\n")
    assert len(answer.context["problems"]) > 1
    assert b'data-line="' in answer.content
    assert not Deployment.objects.exists()


def test_editor_check_reports_errors_with_line_numbers(people):
    client = people.client("bob")
    good = client.post("/deployments/check/", {"source": SOURCE}).json()
    assert good["valid"] is True
    bad = client.post("/deployments/check/", {"source": "allocations:\n  web:\n    executor: nope\n"}).json()
    assert bad["valid"] is False
    assert all({"message", "line"} <= set(error) for error in bad["errors"])
    assert client.post("/deployments/check/", {"source": ""}).json()["valid"] is False


def test_a_new_version_takes_the_place_of_the_running_one(people):
    old = people.deploy("bob", status="Running")
    bob = people.client("bob")
    assert f"End the running {old.name}" in bob.get(f"/deployments/new/?again={old.pk}").content.decode()
    assert (
        "End the running"
        not in people.client("alice").get(f"/deployments/new/?again={old.pk}").content.decode()
    )
    answer = bob.post("/deployments/new/", {"source": SOURCE, "running": old.name, "replace": "1"})
    new = Deployment.objects.get(pk=answer.url.split("/")[2])
    assert (answer.status_code, new.name, new.predecessors) == (302, old.name, [old.pk])


def test_deploy_again_starts_from_the_same_text(people):
    deployment = people.deploy("bob")
    page = people.client("bob").get(f"/deployments/new/?again={deployment.pk}")
    assert page.context["source"] == deployment.source


def test_editor_offers_the_examples(people):
    page = people.client("bob").get("/deployments/new/?example=hello")
    assert "hello" in {example.name for example in load_examples()}
    assert page.context["source"].strip()
    assert extract_leading_comment("# One.\n# Two.\n#\n# More.\nversion: V1") == "One. Two."


def test_partial_response_has_no_page_frame(people):
    deployment = people.deploy("bob")
    partial = people.client("bob").get(f"/deployments/{deployment.pk}/", headers={"X-Live": "1"}).content
    assert b"<html" not in partial
    assert b'id="deployment-head"' in partial


def at(seconds):
    return timezone.now().replace(microsecond=0) + timedelta(seconds=seconds)


class Event:
    """What is read of an event."""

    def __init__(self, seconds, target):
        self.at, self.kind, self.data = START + timedelta(seconds=seconds), "status", {"to": target}


START = at(0)


@pytest.mark.parametrize(
    ("status", "events", "states"),
    [
        ("Preparing", [], "done active waiting waiting waiting"),
        ("Committing", [(2, "Committing")], "done done active waiting waiting"),
        ("Provisioning", [(2, "Committing"), (3, "Provisioning")], "done done done active waiting"),
        ("Running", [(2, "Committing"), (3, "Provisioning"), (4, "Running")], "done done done done done"),
        ("Completed", [(2, "Committing"), (3, "Provisioning"), (4, "Running")], "done done done done done"),
        (
            "ShuttingDown",
            [(2, "Committing"), (3, "Provisioning"), (4, "Running")],
            "done done done done active",
        ),
        ("Failed", [(2, "Committing")], "done done failed waiting waiting"),
        ("Failed", [], "done failed waiting waiting waiting"),
    ],
)
def test_progress_steps_have_the_expected_states_and_durations(status, events, states):
    told = build_launch_steps(
        status=status,
        created=START,
        bids_at=START + timedelta(seconds=1),
        ended=START + timedelta(seconds=9) if status in {"Failed", "Completed"} else None,
        events=[Event(*event) for event in events],
        notes={},
        now=START + timedelta(seconds=10),
    )
    assert " ".join(step.state for step in told) == states
    assert told[0].seconds == 1.0
    assert all(step.seconds is None for step in told if step.state == "waiting")


def test_usage_is_shown_on_the_page_and_hidden_from_other_users(people):
    deployment = people.deploy("bob")
    allocation = create_instance_row(
        deployment,
        people.node,
        status="running",
        granted={"cpu": {"cores": 0.5}, "ram": {"size": GIB}, "disk": {"size": GIB}},
    )
    path = f"/deployments/{deployment.pk}/"
    assert "not measured yet" in people.client("bob").get(f"{path}usage/").content.decode()
    now = timezone.now()
    for seconds, cpu in ((10, 0), (0, 10**9)):
        AllocationSample.objects.create(
            allocation=allocation, at=now - timedelta(seconds=seconds), cpu_ns=cpu, cpu_percent=10.0, kept=True,
            ram_used_bytes=3 << 20, ram_limit_bytes=1 << 30, rx_bytes=2048 * (10 - seconds), tx_bytes=0, pids=3,
        )  # fmt: skip
    text = people.client("bob").get(f"{path}stats/").content.decode()
    assert "20 %" in text
    assert "of 0.5 cores" in text
    assert "3 MiB" in text
    assert "2 KiB/s" in text
    (one,) = people.client("bob").get(f"{path}stats/series/?allocation=here.hello").json()["Allocations"]
    assert one["history"]["cpu_percent"] == [10.0, 10.0]
    assert len(one["history"]["at"]) == 2
    assert people.client("bob").get(f"{path}stats/series/?allocation=nothing").status_code == 404
    assert people.client("charlie").get(f"{path}stats/").status_code == 404
    assert people.client("charlie").get(f"{path}stats/series/").status_code == 404
    assert people.client("bob").get(f"/api/v1/allocations/{allocation.pk}/samples/").json()["total"] == 2
    assert people.client("charlie").get(f"/api/v1/allocations/{allocation.pk}/samples/").status_code == 404


def test_empty_usage_panel_explains_when_figures_appear(people):
    deployment = people.deploy("bob")
    path = f"/deployments/{deployment.pk}/stats/"
    assert "ten seconds after its start" in people.client("bob").get(path).content.decode()
    Deployment.objects.update(completed_at=timezone.now())
    assert "Nothing runs any more" in people.client("bob").get(path).content.decode()


@pytest.mark.parametrize(
    ("status", "health", "detail", "failures", "words"),
    [
        ("running", "healthy", "GET /health -> 200 after 3 ms", 0, ["health: healthy", "200 after 3 ms"]),
        (
            "running",
            "unhealthy",
            "GET /<x> -> 503 after 12 ms",
            3,
            ["health: unhealthy", "GET /&lt;x&gt; -&gt; 503 after 12 ms", "3 failures in a row"],
        ),
        ("running", "starting", "", 0, ["health: starting", "not checked yet"]),
    ],
)
def test_health_is_shown_with_the_last_check_result(people, status, health, detail, failures, words):
    deployment = people.deploy("bob")
    made = {"status": status, "health": health, "health_detail": detail, "health_failures": failures}
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    Allocation.objects.filter(pk=row.pk).update(**made)
    page = people.client("bob").get(f"/deployments/{deployment.pk}/").content.decode()
    for word in words:
        assert word in page
    document = people.client("bob").get(f"/api/v1/allocations/{row.pk}/").json()
    assert [document[key] for key in ("health", "health_detail", "health_failures")] == [
        health,
        detail,
        failures,
    ]


def test_a_restart_is_shown_with_its_reason_and_every_attempt_can_be_read(people):
    deployment = people.deploy("bob")
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    Allocation.objects.filter(pk=row.pk).update(
        attempt=2, early_ends=1, restart_at=timezone.now(), desired_reason="oom_killed: more than 64 MiB"
    )
    row.attempts.update(cause="oom_killed", exit_code=137, ended_at=timezone.now())
    row.attempts.create(number=2, execution_id="second", why="oom_killed: more than 64 MiB")
    page = people.client("bob").get(f"/deployments/{deployment.pk}/").content.decode()
    for words in ("Restarting", "oom_killed: more than 64 MiB", "ended 1 time in a row"):
        assert words in page
    path = f"/api/v1/allocations/{row.pk}/"
    assert people.client("bob").get(path).json()["restart_why"] == "oom_killed: more than 64 MiB"
    found = people.client("bob").get(f"{path}attempts/").json()
    assert found["total"] == 2
    assert [(item["number"], item["cause"], item["exit_code"]) for item in found["items"]] == [
        (2, "", None),
        (1, "oom_killed", 137),
    ]
    assert people.client("charlie").get(f"{path}attempts/").status_code == 404


def test_timeline_can_be_filtered_by_kind_and_exported(people):
    deployment = people.deploy("bob")
    record_timeline_event(deployment, "notice", PlainText("mind the gap"))
    path = f"/deployments/{deployment.pk}/details/"
    whole = people.client("bob").get(path).content.decode()
    assert "mind the gap" in whole and "submitted by" in whole
    one = people.client("bob").get(path, {"event": "notice"}).content.decode()
    assert "mind the gap" in one and "submitted by" not in one
    assert f"as=csv&amp;deployment={deployment.pk}&amp;kind=notice" in one


def test_only_an_ended_deployment_can_be_deleted_from_its_page(people):
    deployment = people.deploy("bob")
    path = f"/deployments/{deployment.pk}/delete/"
    refused = people.client("bob").post(path, follow=True).content
    assert b"only a Completed or Failed deployment" in refused
    Deployment.objects.filter(pk=deployment.pk).update(status="Completed")
    assert people.client("charlie").post(path).status_code == 404
    assert b"is deleted" in people.client("bob").post(path, follow=True).content
    assert people.client("bob").get(f"/deployments/{deployment.pk}/").status_code == 404


COMPOSE = """services:
  web: {image: a, ports: ['80:80'], volumes: ['data:/data']}
  db: {image: b}
volumes: {data: {}}
"""


def test_editor_accepts_a_compose_file_and_lists_the_differences_from_compose(people):
    client = people.client("alice")
    told = client.post("/deployments/check/", {"source": COMPOSE}).json()
    assert told["valid"]
    assert [(item["line"], item["path"]) for item in told["warnings"]] == [(2, "services.web.ports[0]")]
    page = client.post("/deployments/new/", {"source": COMPOSE, "plan": "1"}).content.decode()
    assert "db-web_data" in page
    Node.objects.update(preferences={"ports_own_site": "80-65535"})
    assert client.post("/deployments/check/", {"source": COMPOSE}).json()["warnings"] == []
    broken = client.post("/deployments/check/", {"source": COMPOSE.replace("image: b", "")}).json()
    assert [item["path"] for item in broken["errors"]] == ["services.db"]


def test_new_version_keeps_the_name_when_run_beside_the_old_one(people):
    old = people.deploy("bob", status="Running")
    people.client("bob").post("/deployments/new/", {"source": SOURCE, "running": old.name})
    assert set(Deployment.objects.values_list("name", "desired")) == {(old.name, "run")}
    assert Deployment.objects.count() == 2


def test_deployment_refused_for_a_volume_in_use_can_replace_the_running_one(people):
    volume = {"type": "local", "name": "data", "src": "data", "mount_destination": "/data"}
    tree = make_ensemble({"db": make_allocation("service", volumes=[volume])}, metadata={"name": "shop"})
    bob, source = people.client("bob"), json.dumps(tree)
    assert bob.post("/deployments/new/", {"source": source}).status_code == 302
    refused = bob.post("/deployments/new/", {"source": source})
    assert refused.status_code == 409
    assert "End the running deployment of the same name" in refused.content.decode()
    assert bob.post("/deployments/new/", {"source": source, "running": "", "replace": "1"}).status_code == 302
    old, new = Deployment.objects.order_by("created_at")
    assert (old.name, new.name, new.predecessors) == ("shop", "shop", [old.pk])


def test_lists_show_the_resources_of_a_deployment_until_it_ends(people):
    running, ended = people.deploy(), people.deploy(status="Completed", outcome="completed")
    browser = people.client("bob")
    items = {item["id"]: item for item in browser.get("/api/v1/deployments/").json()["items"]}
    assert items[running.pk]["owner_name"] == "bob"
    assert (items[running.pk]["needed"]["cpu_cores"], items[running.pk]["needed"]["ram_bytes"]) == (
        0.5,
        256 << 20,
    )
    assert items[ended.pk]["needed"] == {}
    rows = {row.deployment.pk: row for row in browser.get("/deployments/").context["listing"].rows}
    assert rows[running.pk].needed.cpu_centicores == 50
    assert rows[ended.pk].needed is None
