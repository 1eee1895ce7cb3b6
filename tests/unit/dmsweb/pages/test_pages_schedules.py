"""Schedules in the form, the list and the search."""

import json
from datetime import UTC, datetime

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deployments.models import Deployment, Schedule
from deployments.rules.states import RunState
from deployments.schedules.rules import DueRun
from deployments.schedules.runs import create_schedule_runs
from deployments.schedules.statements import PreviousRunUnfinished
from tests.support.deployments import factories

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases="__all__")]
TASK = factories.make_ensemble({"hello": factories.make_allocation()}, metadata={"name": "<b>nightly"})


def test_form_creates_a_schedule_and_reopens_it_for_replacement(people):
    client, text = people.client("bob"), json.dumps(TASK | {"schedule": "@daily"})
    made = client.post("/deployments/new/", {"source": text}, follow=True)
    row = Schedule.objects.get()
    assert "At 00:00 every day (UTC)" in made.content.decode()
    assert "<b>nightly" not in made.content.decode()
    again = client.post("/deployments/new/", {"source": text})
    assert (again.status_code, "Replace my schedule" in again.content.decode()) == (409, True)
    options = client.get(f"/deployments/new/?schedule={row.pk}").context["options"]
    assert (options.replace, options.when) == (True, "")
    client.post("/deployments/new/", {"source": text, "replace": "1", "when": "every 2h"})
    assert client.get(f"/deployments/new/?schedule={row.pk}").context["options"].when == "every 2h"
    assert people.client("charlie").get(f"/deployments/new/?schedule={row.pk}").status_code == 404
    assert f"/schedules/{row.pk}/" in client.get("/search/?q=nightly").content.decode()


def test_the_list_has_one_line_for_each_schedule_at_a_constant_number_of_queries(people):
    client, counts = people.client("bob"), []
    for name in ("one", "two", "three"):
        client.post("/deployments/new/", {"source": json.dumps(TASK), "running": name, "when": "@daily"})
        client.post(f"/schedules/{Schedule.objects.get(name=name).pk}/act/", {"act": "run"})
        with CaptureQueriesContext(connection) as queries:
            page = client.get("/deployments/").content.decode()
        counts.append(len(queries))
    assert (Deployment.objects.count(), page.count('<tr id="schedule-'), page.count('<tr id="row-')) == (
        3,
        3,
        0,
    )
    assert counts[1] == counts[2]


def test_service_page_links_to_its_running_hours(people):
    client = people.client("bob")
    service = factories.make_ensemble(
        {"web": factories.make_allocation("service")}, hours="mon-fri 08:00-18:00"
    )
    page = client.post("/deployments/new/", {"source": json.dumps(service)}, follow=True)
    assert "Hours: Mon-Fri 08:00-18:00 (UTC)" in page.content.decode()
    assert "runs in these hours" in client.get(f"/schedules/{Schedule.objects.get().pk}/").content.decode()


def test_page_says_why_a_run_was_skipped_and_leaves_the_time_zone_to_the_reader(people):
    client = people.client("bob")
    client.post(
        "/deployments/new/", {"source": json.dumps(TASK), "when": "@daily", "time_zone": "Asia/Tokyo"}
    )
    row, due_at = Schedule.objects.get(), datetime(2027, 1, 2, 15, tzinfo=UTC)
    create_schedule_runs(row, [DueRun(due_at, RunState.SKIPPED, PreviousRunUnfinished())])
    page = client.get(f"/schedules/{row.pk}/").text
    assert "The run before it had not ended" in page
    assert f'<time datetime="{due_at.isoformat()}"' in page
    assert "JST" not in page
