"""Pages say each thing once, and their bars and help fit what they stand beside."""

import re
from types import SimpleNamespace

import pytest
from django.utils import timezone

from capabilities.rules.statements import PlainText
from deployments.compose import compose_fields
from deployments.compose.translation import translate_compose
from deployments.engine.advance import deployment_advance
from deployments.jobs.rules.timeline_text import describe_job_event, describe_job_events, drop_repeated_events
from deployments.models import Deployment
from deployments.pages.rules import FILE_KEYS, SERVICE_KEYS
from deployments.results.statements import ResultsStored
from deployments.rules.events import EventKind
from deployments.rules.failures import Cause
from deployments.statements import absences
from deployments.statements.attempts import AttemptFailed, ServicePending, ServiceStarted
from deployments.statements.failures import (
    EndedWithAgreement,
    ServiceFailed,
    StoppedByLender,
    build_end_cause,
)
from deployments.statements.pauses import DeploymentPaused
from deployments.statements.replacement import ServicesRetired, VersionChanged
from deployments.statements.requests import DeploymentStartRequested
from deployments.statements.status import Stopping
from dmsweb.cli.deployments.timeline import ReceivedEvent, describe_received_job_events
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.require import ROOT
from tests.support.web.deployments import end_deployment, start_deployment
from tests.support.web.html import extract_main, extract_text


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", None)


def test_failure_descriptions_contain_the_word_failed_at_most_once():
    assert not [
        cause for cause in Cause if str(ServiceFailed("web", build_end_cause(cause))).count("failed") > 1
    ]


@pytest.mark.parametrize("cause", ["exit_code", "start_failed", "oom_killed"])
def test_a_failure_has_one_badge_one_sentence_and_one_event(people, cause):
    deployment = start_deployment(people, "task")
    end_deployment(deployment, cause, 3)
    overview = extract_text(extract_main(people, deployment))
    assert overview.lower().count("failed") == 2, overview
    assert "everything has started" not in overview
    page = people.client("bob").get(f"/deployments/{deployment.pk}/details/").context["page"]
    assert sum("failed" in line.text for line in page.timeline) == 1
    assert sum("failed" in event.text for event in people.client("bob").get("/").context["events"]) == 1


def test_timeline_of_a_job_is_in_plain_words_on_its_page_and_in_show(people):
    deployment = start_deployment(people, "task")
    end_deployment(deployment, "exit_code", 3)
    client, machine = people.client("bob"), people.node.name
    sentences = [
        "submitted by bob",
        f"preparing to start on {machine}",
        f"the job started on {machine}",
        "the job failed with exit code: as reported",
    ]
    page = client.get(f"/deployments/{deployment.pk}/details/").context["page"]
    assert [line.text for line in page.timeline] == sentences
    events = client.get(f"/api/v1/deployments/{deployment.pk}/events/").json()["items"]
    assert {"web started", "everything has started"} <= {event["text"] for event in events}
    assert [text for _, text in describe_received_job_events(events)] == sentences


@pytest.mark.parametrize(
    ("event", "sentence"),
    [
        (ServicePending("main", "site2"), ""),
        (ServicePending("main", "site2", "image 62 %"), "on site2: image 62 %"),
        (Stopping(ServiceFailed("main", build_end_cause(""))), "stopping: the job failed"),
        (DeploymentPaused(("main",), ("main",)), "the job is paused"),
        (ServiceStarted("main", "main"), "the job started on main"),
        (
            ServicePending("main", "ben", "restarting: asked for by anna", is_restart=True),
            "preparing to start on ben",
        ),
        (ServicesRetired(("main",), ("ben",), VersionChanged()), "the job was changed, so it starts again"),
        (
            absences.SiteCountsAsLost(
                "ben", ("ben",), absences.SiteSilent(28, "http://ben cannot be reached")
            ),
            "ben has not answered for 28 s",
        ),
        (PlainText("here.main started"), "here.main started"),
    ],
)
def test_events_of_a_job_do_not_name_its_service(event, sentence):
    assert describe_job_event(event) == sentence


def describe_events(*lines):
    return list(describe_job_events(ReceivedEvent("", kind, statement) for kind, statement in lines).values())


def test_stop_by_the_lender_appears_once():
    assert describe_events(
        (EventKind.ALLOCATION, AttemptFailed("main", "ben", build_end_cause(Cause.STOPPED_THERE), True)),
        (EventKind.RESULTS, ResultsStored("main", 1)),
        (EventKind.STATUS, StoppedByLender("main", "ben")),
    ) == ["the job was stopped by the lender of ben", "its results were saved (1 B)"]


def test_end_of_an_agreement_appears_once():
    ended = absences.SiteAgreementEnded("ben", by_other_site=True)
    assert describe_events(
        (EventKind.RECOVERY, absences.SiteCountsAsLost("ben", ("ben",), ended)),
        (EventKind.RECOVERY, absences.ServicesWrittenOff(("main",), ("ben",), ended, Cause.AGREEMENT_ENDED)),
        (EventKind.STATUS, EndedWithAgreement("main", "ben", str(ended))),
    ) == ["ben has ended its agreement with this site", "the job can no longer run on ben"]


def test_refused_start_neither_stops_the_job_nor_saves_results():
    results = (EventKind.RESULTS, ResultsStored("main", 1))
    assert describe_events(
        results,
        (EventKind.ALLOCATION, AttemptFailed("main", "ben", build_end_cause(Cause.REFUSED, "paused"), True)),
        (EventKind.RECOVERY, ServicesRetired(("main",), ("ben",), PlainText("paused"))),
        results,
    ) == ["its results were saved (1 B)", "ben did not start the job: paused"]


@pytest.mark.parametrize(
    ("cause", "pins", "is_shown"),
    [
        ("exit_code", None, True),
        ("refused", None, False),
        ("exit_code", {"python": "3.11.7", "versions": {}}, False),
    ],
)
def test_tight_rights_are_mentioned_only_beside_failures_that_they_may_explain(people, cause, pins, is_shown):
    container = factories.make_allocation(executor="docker", execution={"type": "docker", "image": "a"})
    Node.objects.update(executors={"docker": {"available": True, "detail": "", "hint": ""}})
    ensemble = factories.make_ensemble({"web": container})
    deployment = factories.submit_ensemble(Node.objects.get(), people.identity("bob"), ensemble)
    deployment_advance(deployment.pk)
    deployment.allocations.update(status="failed", reason=cause, rights="tight", pins=pins)
    assert ("NET_RAW" in extract_main(people, deployment)) is is_shown


def test_recurring_events_are_listed_again():
    lines = [
        (EventKind.START, DeploymentStartRequested("bob")),
        (EventKind.STATUS, Stopping(PlainText("too late"))),
        (EventKind.ALLOCATION, PlainText("web stopped")),
        (EventKind.STATUS, PlainText("too late")),
    ]
    events = [SimpleNamespace(kind=kind, statement=statement) for kind, statement in lines]
    assert drop_repeated_events(events * 2, has_one_allocation=True) == events[:3] * 2


def test_a_sleeping_service_shows_no_exit_code(people):
    deployment, now = start_deployment(people), timezone.now()
    deployment.allocations.update(
        status="terminated", reason="stopped", detail="stopped on request", exit_code=143
    )
    Deployment.objects.filter(pk=deployment.pk).update(status="Completed", asleep_at=now, completed_at=now)
    overview = extract_text(extract_main(people, deployment))
    assert "Sleeping" in overview
    assert "on request" not in overview and "exit code" not in overview


def test_the_bars_of_an_idle_machine_are_empty(people):
    page = people.client("alice").get("/nodes/").text
    assert re.findall(r'class="pool-meter"[^>]*><rect width="(\d+)%', page) == ["0", "0"]


def test_no_meter_uses_free_capacity_as_its_width():
    free_width = re.compile(r'width="\{(\{|% widthratio) [\w.]*free')
    assert not [file for file in (ROOT / "templates").rglob("*.html") if free_width.search(file.read_text())]


@pytest.mark.parametrize(("query", "shown"), [("start=compose", "compose"), ("example=hello", "ensemble")])
def test_the_editor_has_help_for_its_format(people, query, shown):
    page = people.client("bob").get(f"/deployments/new/?{query}").text
    assert set(re.findall(r'data-help="(\w+)"(?! hidden)', page)) == {shown}


def test_the_compose_help_has_real_keys_and_valid_snippets():
    assert {key.name for key in FILE_KEYS} - compose_fields.ROOT == {"x-dms"}
    assert {key.name for key in SERVICE_KEYS} - compose_fields.SERVICE == {"x-dms"}
    assert not translate_compose("\n".join(key.snippet for key in FILE_KEYS)).errors


def test_the_back_button_cannot_show_a_live_fragment(people):
    assert people.client("bob").get("/search/?q=a", headers={"X-Live": "1"})["Cache-Control"] == "no-store"
