"""Pages and the API show the names in events and reasons exactly as people chose them."""

import itertools
import random

import pytest
from django.template import Context, Template
from django.urls import reverse
from django.utils.html import escape

from capabilities.rules.statements import STATEMENT_TYPES
from capabilities.statement_columns import build_reason_columns
from deployments.models import Deployment, DeploymentEvent
from deployments.rules.events import EventKind
from deployments.services.timeline import record_timeline_event
from deployments.statements.attempts import ServiceStarted
from tests.support.statements import AWKWARD_NAMES, build_random_statement

pytestmark = pytest.mark.ci


def test_any_name_survives_the_capital_letter_in_every_kind_of_statement():
    template = Template("{% load dms %}{{ statement|capital }}")
    for statement_type, (seed, name) in itertools.product(STATEMENT_TYPES.values(), enumerate(AWKWARD_NAMES)):
        neutral = build_random_statement(statement_type, random.Random(seed), lambda: "zqzq")
        named = build_random_statement(statement_type, random.Random(seed), lambda name=name: name)
        shown = template.render(Context({"statement": named}))
        assert shown[1:] == escape(neutral.describe().replace("zqzq", name))[1:], statement_type
        if neutral.describe().startswith("zqzq"):
            assert shown.startswith(escape(name)), statement_type


@pytest.mark.django_db
@pytest.mark.parametrize("name", AWKWARD_NAMES)
def test_pages_and_rest_show_an_event_with_the_name_unchanged(people, name):
    # The timeline of a job with one container names no service.
    deployment = people.deploy(status="Running", only_tasks=False)
    started = ServiceStarted(service=name, machine="pc")
    record_timeline_event(deployment, EventKind.ALLOCATION, started)
    client = people.client("bob")
    for route in ("deployment", "deployment-details"):
        assert escape(f"{name} started") in client.get(reverse(route, args=[deployment.pk])).text, route
    assert escape(f"{name} started") in client.get("/").text
    event = client.get(f"/api/v1/deployments/{deployment.pk}/events/").json()["items"][-1]
    assert (event["text"], event["code"], event["fields"]["service"]) == (
        f"{name} started",
        started.code,
        name,
    )


@pytest.mark.django_db
def test_events_and_reasons_of_earlier_releases_are_shown_as_they_are(people):
    deployment = people.deploy(status="Failed")
    DeploymentEvent.objects.create(
        deployment=deployment, kind=EventKind.ALLOCATION, text="node1.worker started"
    )
    reason = build_reason_columns(None) | {"reason": "node1.worker failed with exit code 3"}
    Deployment.objects.filter(pk=deployment.pk).update(**reason)
    client = people.client("bob")
    page = client.get(reverse("deployment", args=[deployment.pk])).text
    assert "node1.worker started" in page
    assert "node1.worker failed with exit code 3" in page
    event = client.get(f"/api/v1/deployments/{deployment.pk}/events/").json()["items"][-1]
    assert (event["text"], event["code"], event["fields"]) == ("node1.worker started", None, None)
