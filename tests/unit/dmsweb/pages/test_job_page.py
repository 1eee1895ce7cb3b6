"""The head of a job's page, its card "Where it ran", and the same facts in the REST API."""

from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.models import AllocationAttempt, Deployment
from tests.support.deployments import factories
from tests.support.web.deployments import end_deployment, start_deployment
from tests.support.web.html import extract_main, extract_text

pytestmark = pytest.mark.ci


@pytest.fixture
def job(people):
    execution = {"type": "process", "cmd": ["python", "train.py", "--title", "<b>a b</b>"]}
    row = start_deployment(people, "task", execution=execution)
    three_days_ago = timezone.now() - timedelta(days=3)
    Deployment.objects.update(created_at=three_days_ago - timedelta(hours=1))
    AllocationAttempt.objects.update(started_at=three_days_ago)
    return row


def test_job_page_shows_its_command_as_text_and_the_sums_of_its_periods(people, job):
    text = extract_text(extract_main(people, job))

    assert "python train.py --title '<b>a b</b>'" in text
    assert "Where it ran ran 3 d · waited 1 h" in text


def test_start_time_of_a_job_survives_another_attempt(people, job):
    end_deployment(job, "exit_code", 1)
    start_ended_deployment(job.pk, actor="", name="bob", now=timezone.now())
    deployment_advance(job.pk)
    factories.started(job.allocations.get())
    deployment_advance(job.pk)

    assert AllocationAttempt.objects.count() == 2
    assert "Started 3 d ago" in extract_text(extract_main(people, job, "logs/"))


def test_job_has_five_tabs_and_the_others_in_a_menu(people, job):
    client = people.client("bob")
    tabs = client.get(f"/deployments/{job.pk}/").context["head"].tabs

    assert [tab.title for tab in tabs if not tab.is_in_menu] == [
        "Overview",
        "Logs",
        "Terminal",
        "Files",
        "Settings",
    ]
    assert {
        tab.title: client.get(tab.address).status_code for tab in tabs if tab.is_in_menu
    } == dict.fromkeys(["Versions", "Usage", "Network", "Details"], 200)


def test_rest_api_has_the_command_and_the_periods_of_a_job(people, job):
    client = people.client("bob")
    document = client.get(f"/api/v1/deployments/{job.pk}/job/periods/").json()

    assert (
        client.get(f"/api/v1/deployments/{job.pk}/").json()["command"]
        == "python train.py --title '<b>a b</b>'"
    )
    assert (round(document["running_s"] / 3600), round(document["waiting_s"] / 3600)) == (72, 1)
    assert [(period["state"], period["node"]) for period in document["periods"]] == [
        ("waiting", ""),
        ("running", people.node.name),
    ]
    assert document["started_at"] == document["periods"][1]["start"]


def test_service_has_neither_periods_nor_a_menu_of_tabs(people):
    service = start_deployment(people)
    client = people.client("bob")

    assert client.get(f"/api/v1/deployments/{service.pk}/job/periods/").json()["periods"] == []
    assert "Where it ran" not in extract_main(people, service)
    assert not any(tab.is_in_menu for tab in client.get(f"/deployments/{service.pk}/").context["head"].tabs)


def test_stop_dialog_of_a_job_with_results_says_that_start_continues_with_them(people):
    execution = {"type": "docker", "image": "dms.local/base:1", "cmd": ["sh", "train.sh"]}
    job = start_deployment(people, "task", executor="docker", execution=execution, results=["out"])

    assert "Start continues with these results." in people.client("bob").get(f"/deployments/{job.pk}/").text
