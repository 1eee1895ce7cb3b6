"""Home and the list of deployments, as a person without special rights reads them."""

import re

import pytest
from django.utils.html import strip_tags

from capabilities.statement_columns import build_reason_columns
from deployments.rules.events import EventKind
from deployments.services.timeline import record_timeline_event
from deployments.statements.attempts import ServiceStarted
from deployments.statements.failures import ServiceFailed, build_end_cause
from dmsweb.accounts.roles import assign_role
from dmsweb.pages.views import SHOWN
from tests.support.rows import create_instance_row

pytestmark = pytest.mark.ci

LISTS = ["/", "/deployments/"]


@pytest.mark.parametrize("path", LISTS)
def test_list_shows_no_internal_jargon_or_ids(people, path):
    for status in ("Committing", "Running", "Completed"):
        create_instance_row(people.deploy(status=status), people.node, type="task", status="running")
    reason = ServiceFailed("hello", build_end_cause("exit_code", "exit code 1", 1))
    failed = people.deploy(status="Failed", **build_reason_columns(reason))
    words = strip_tags(people.client("bob").get(path).text)
    assert "failed with exit code 1" in words
    assert re.findall(r"(?i)ensemble|allocation|orchestrat|committing|here\.\w|did:key", words) == []
    assert failed.pk[:8] not in words


@pytest.mark.parametrize("path", LISTS)
def test_a_list_has_at_most_one_primary_action(people, path):
    people.deploy()
    assert people.client("bob").get(path).text.count("btn-primary") <= 1


@pytest.mark.parametrize("path", LISTS)
def test_an_empty_list_offers_no_deployment_to_a_viewer(people, path):
    assign_role(people.bob, "viewer")
    page = people.client("bob").get(path).text
    assert "share with you appear here" in page
    assert "/deployments/new/" not in page


@pytest.mark.parametrize("asked", ["Preparing", "Committing"])
def test_states_with_the_same_label_are_counted_and_filtered_together(people, asked):
    for status in ("Preparing", "Committing", "Running"):
        people.deploy(status=status)
    listing = people.client("bob").get("/deployments/", {"status": asked}).context["listing"]
    assert listing.totals == {"Preparing": 2, "Running": 1}
    assert (len(listing.rows), listing.page.paginator.count) == (2, 2)


def test_home_counts_only_active_deployments(people):
    for status in ("Running", "Running", "Provisioning", "Completed"):
        people.deploy(status=status)
    people.deploy("charlie", status="Running")
    assert people.client("bob").get("/").context["totals"] == {"Provisioning": 1, "Running": 2}


def test_row_shows_a_service_count_only_while_some_services_are_not_running(people):
    deployment = people.deploy(status="Running")
    create_instance_row(deployment, people.node, "here.web", status="running")
    client = people.client("bob")
    assert "1 of 1 running" not in client.get("/deployments/").text
    create_instance_row(deployment, people.node, "here.db", status="failed")
    assert "1 of 2 running" in client.get("/deployments/").text


def test_live_list_fragment_keeps_its_node_subscription(people):
    part = people.client("alice").get("/deployments/", headers={"X-Live": "1"}).text
    assert f"node.{people.node.pk}" in part


@pytest.mark.parametrize("path", LISTS)
def test_failure_reason_keeps_the_name_of_its_service(people, path):
    reason = ServiceFailed("volume", build_end_cause("exit_code", "exit code 3", 3))
    people.deploy(status="Failed", **build_reason_columns(reason))
    assert ">volume failed with exit code 3<" in people.client("bob").get(path).text


def test_home_shows_the_event_of_a_deployment_that_is_not_listed(people):
    oldest, *_ = [people.deploy(status="Running") for _ in range(SHOWN + 1)]
    record_timeline_event(oldest, EventKind.ALLOCATION, ServiceStarted("web", "pc"))
    page = people.client("bob").get("/").text
    assert "<p>web started</p>" in page
    assert f"row-{oldest.pk}" not in page
