"""Home and the list of deployments, as a person without special rights reads them."""

from __future__ import annotations

import re

import pytest
from django.utils.html import strip_tags

from deployments.models import DeploymentEvent
from dmsweb.accounts.roles import assign_role
from dmsweb.pages.views import SHOWN
from tests.support.rows import create_instance_row

pytestmark = pytest.mark.slow

LISTS = ["/", "/deployments/"]


@pytest.mark.parametrize("path", LISTS)
def test_list_shows_no_internal_jargon_or_ids(people, path):
    for status in ("Committing", "Running", "Completed"):
        create_instance_row(people.deploy(status=status), people.node, type="task", status="running")
    failed = people.deploy(status="Failed", reason="allocation here.hello ended with code 1")
    words = strip_tags(people.client("bob").get(path).text)
    assert "ended with code 1" in words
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
def test_failure_reason_uses_the_plain_service_name(people, path):
    failed = people.deploy(status="Failed", reason="node1.web failed with exit code 3")
    create_instance_row(failed, people.node, "node1.web", status="failed")
    assert ">web failed with exit code 3<" in people.client("bob").get(path).text


def test_event_uses_the_plain_service_name_even_if_its_deployment_is_not_listed(people):
    oldest, *_ = [people.deploy(status="Running") for _ in range(SHOWN + 1)]
    create_instance_row(oldest, people.node, "node1.web", status="running")
    DeploymentEvent.objects.create(deployment=oldest, kind="allocation", text="node1.web started")
    page = people.client("bob").get("/").text
    assert "<p>web started</p>" in page
    assert f"row-{oldest.pk}" not in page
