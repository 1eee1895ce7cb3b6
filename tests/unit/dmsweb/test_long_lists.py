"""Lists over many deployments: queries that do not grow, indexes that spare the rows, pages far back."""

import re

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from bench.crowd import add
from bench.list import ASKED, build_places
from capabilities.paging import KeyPaginator, load_page_rows
from deployments.models import Deployment, DeploymentEvent
from deployments.selectors import (
    allocations_visible_to,
    events_visible_to,
    list_deployments,
    list_latest_events,
    visible_to,
)

pytestmark = pytest.mark.ci

FEW, MANY = 10, 200


@pytest.fixture
def crowd(people):
    """Return a function that adds deployments of alice and bob, with 5 allocations and 50 events each."""
    owners, now = [people.identity("alice"), people.identity("bob")], timezone.now()
    return lambda begin, end: add(begin, end, node=people.node, owners=owners, now=now)


def test_every_list_has_a_constant_query_count(crowd, people):
    clients = {name: people.client(name) for name in ("alice", "bob")}

    def asked(count: int) -> dict[tuple[str, str], int]:
        found = {}
        for name, paths in ASKED.items():
            for person in ("alice",) if name == "list-admin" else ("alice", "bob"):
                for path in paths:
                    with CaptureQueriesContext(connection) as queries:
                        answer = clients[person].get(path.format(**build_places(count)))
                    assert answer.status_code == 200, path
                    found[person, path] = len(queries)
        return found

    crowd(0, FEW)
    asked(FEW)
    few = asked(FEW)
    crowd(FEW, MANY)
    many = asked(MANY)
    assert {key: (few[key], many[key]) for key in few if many[key] > few[key]} == {}
    assert max(many.values()) <= 32


def test_pages_return_rows_in_queryset_order(crowd):
    crowd(0, 60)
    rows = (
        Deployment.objects.filter(status="Completed").select_related("owner").order_by("-owner__name", "name")
    )
    assert load_page_rows(rows, 10, 25) == list(rows[10:25])
    pages = KeyPaginator(rows, 25)
    assert [row for number in pages.page_range for row in pages.page(number)] == list(rows)
    with CaptureQueriesContext(connection) as queries:
        owners = [row.owner.name for row in pages.page(1)]
    assert owners == [row.owner.name for row in rows[:25]]
    assert len(queries) == 2  # which, and their rows; how many there are was known


@pytest.mark.sqlite  # another database has another planner
def test_counting_filtering_and_sorting_use_covering_indexes(people):
    for name in ("alice", "bob"):
        rows = visible_to(people.identity(name)).filter(status="Failed").order_by("name").values("pk")
        assert "COVERING INDEX deployment_" in rows.explain()
    held = allocations_visible_to(people.identity("alice")).order_by("-created_at").values("pk")
    assert "COVERING INDEX allocation_" in held.explain()
    newest = events_visible_to(people.identity("alice")).order_by("-at", "-id")[:8]
    assert "INDEX deployment_events_newest" in newest.explain()
    assert "TEMP B-TREE" not in newest.explain()


@pytest.mark.sqlite  # another database has another planner
@pytest.mark.parametrize("person", ["alice", "bob"])
@pytest.mark.parametrize("status", [{}, {"status": "Failed"}])
def test_deep_page_needs_no_sorting(people, person, status):
    rows = (
        list_deployments(people.identity(person)).filter(**status).order_by("-created_at", "-pk").values("pk")
    )
    assert "TEMP B-TREE" not in rows[5_000:5_050].explain()


@pytest.mark.sqlite  # another database has another planner
def test_no_list_reads_the_rows_of_all_deployments(crowd, people):
    crowd(0, FEW)
    with CaptureQueriesContext(connection) as queries:
        for person in ("alice", "bob"):
            client = people.client(person)
            for path in (*ASKED["list-rest"], *ASKED["list-page"]):
                client.get(path.format(**build_places(FEW)))
        asked = {query["sql"] for query in queries if query["sql"].startswith("SELECT")}
    with connection.cursor() as cursor:
        steps = {
            (row[3], sql) for sql in asked for row in cursor.execute(f"EXPLAIN QUERY PLAN {sql}").fetchall()
        }
    # An index that begins with the series finds all listed rows, so such a search is a scan, too.
    whole = re.compile(r"SCAN deployments_deployment\b|SEARCH deployments_deployment .*\(series=\?\)$")
    scans = [(step, sql) for step, sql in steps if whole.match(step)]
    assert scans
    # Home walks along the index, which has the status, and reads only the few rows that it shows.
    scans = [(step, sql) for step, sql in scans if not re.search(r'"created_at" DESC LIMIT \d$', sql)]
    assert [(step, sql) for step, sql in scans if "COVERING INDEX" not in step] == []


@pytest.mark.sqlite  # PostgreSQL keeps long values elsewhere
@pytest.mark.parametrize(
    ("table", "documents"),
    [("version", ["source", "ensemble", "compose_file"]), ("deployment", ["reasons", "demand", "metadata"])],
)
def test_json_columns_are_last_in_the_table(db, table, documents):
    with connection.cursor() as cursor:
        cursor.execute(f"PRAGMA table_info(deployments_{table})")
        columns = [row[1] for row in cursor.fetchall()]
    assert columns[-len(documents) :] == documents


def test_queued_deployments_are_shown_and_filtered_separately(crowd, people):
    crowd(0, FEW)
    bob = people.client("bob")
    listing = bob.get("/deployments/?status=queued").context["listing"]
    assert [(row.deployment.status, row.where) for row in listing.rows] == [
        ("Preparing", "place 2 of 2 in the queue")
    ]
    assert listing.page.paginator.count == 1
    assert listing.totals == {"queued": 1, "Failed": 1, "Running": 1, "Provisioning": 1, "Completed": 1}
    assert bob.get("/deployments/?status=Preparing").context["listing"].rows == []
    Deployment.objects.filter(status="Preparing").update(queued_at=None)
    assert len(bob.get("/deployments/?status=Preparing").context["listing"].rows) == 1
    assert b"Nothing matches" in bob.get("/deployments/?status=queued").content


def test_latest_events_include_only_visible_deployments(crowd, people):
    crowd(0, 60)
    alice, bob, charlie = (people.identity(name) for name in ("alice", "bob", "charlie"))
    for person, seen in ((alice, {alice, bob}), (bob, {bob})):
        mine = DeploymentEvent.objects.filter(deployment__owner__in=seen).exclude(kind="progress")
        assert list_latest_events(person, 8) == list(mine.order_by("-at", "-id")[:8])
    assert list_latest_events(charlie, 8) == []
    old = Deployment.objects.filter(owner=bob, status="Running").order_by("created_at")[0]
    said = DeploymentEvent.objects.create(
        deployment=old, kind="health", text="is well again", at=timezone.now()
    )
    DeploymentEvent.objects.exclude(pk=said.pk).filter(at__gt=said.at).delete()
    assert list_latest_events(bob, 8)[0] == said
    Deployment.objects.filter(pk=old.pk).update(delete_wanted=True)
    assert said not in list_latest_events(bob, 8) + list_latest_events(alice, 8)
    assert not allocations_visible_to(alice).filter(deployment=old).exists()


def test_search_matches_names_id_prefixes_and_reasons(crowd, people):
    crowd(0, FEW)
    client = people.client("alice")

    def found(**asked: str) -> set[str]:
        return {row["name"] for row in client.get("/api/v1/deployments/", asked).json()["items"]}

    last = Deployment.objects.get(name="crowd-9")
    assert found(search="wd-9") == {"crowd-9"}
    assert found(search=last.pk[:12]) == {"crowd-9"}
    assert found(search=last.pk[12:24]) == set()
    assert found(search="64 cores") == {"crowd-2", "crowd-3"}
    assert found(search="64 crowd-2") == {"crowd-2"}
    assert found(search="nothing") == set()


def test_the_admin_filters_timelines_by_kind(crowd, people):
    crowd(0, FEW)
    page = people.client("alice").get("/admin/deployments/deploymentevent/?kind=status")
    shown = page.context["cl"].result_list
    assert {row.kind for row in shown} == {"status"}
    assert [row.at for row in shown] == sorted((row.at for row in shown), reverse=True)
    assert b"recovery" in page.content
