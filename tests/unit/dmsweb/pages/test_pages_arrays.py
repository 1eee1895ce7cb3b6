"""An array is one line among the deployments, has a page with its tasks, and comes from the form."""

import csv
import io
import re
import tarfile
from datetime import timedelta
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from bench.array import LISTS
from bench.crowd import add, add_array
from deployments.arrays.pages.lines import ArrayLine
from deployments.models import Allocation, Array, Deployment
from dmsweb.sockets.live import filter_allowed_groups
from tests.support.deployments import factories
from tests.support.results import store_results
from tests.support.web.arrays import create_array, executors_and_no_probe, get_array_url
from tests.support.web.deployment_form import NEW, SUMMARY, make_form_data
from workers.logs.storage import store_log_pieces

__all__ = ["executors_and_no_probe"]

pytestmark = pytest.mark.ci


def names(rows: Any) -> list[str]:
    return [row.array.name if isinstance(row, ArrayLine) else row.deployment.name for row in rows]


def test_the_list_home_and_the_search_show_an_array_once_and_none_of_its_tasks(people):
    batch = create_array(people)
    batch.end(0)
    batch.end(1, 3)
    batch.turn()
    bob = people.client("bob")
    listed, home = bob.get("/deployments/"), bob.get("/")
    assert names(listed.context["listing"].rows) == names(home.context["rows"]) == ["sweep"]
    assert listed.context["listing"].totals == home.context["totals"] == {"Running": 1}
    assert b"1 of 6 done, 1 failed, 2 running" in listed.content
    assert [hit.url for one in bob.get("/search/?q=sweep").context["found"] for hit in one.hits] == [
        get_array_url(batch)
    ]
    assert b"sweep" not in people.client("charlie").get("/deployments/").content


@pytest.mark.parametrize("sort", ["-created", "created", "name", "-name", "status", "-owner"])
def test_arrays_and_deployments_share_the_order_and_the_pages_of_the_list(people, sort):
    now, bob = timezone.now(), people.identity("bob")
    add(0, 60, node=people.node, owners=[bob], now=now)
    for number in (3, 30, 57):
        beside = Deployment.objects.get(name=f"crowd-{number}")
        made = add_array(2, node=people.node, owner=bob)
        Array.objects.filter(pk=made.pk).update(
            name=f"{beside.name}a", created_at=beside.created_at + timedelta(seconds=1)
        )
    client = people.client("bob")
    pages = [client.get("/deployments/", {"sort": sort, "page": page}).context["listing"] for page in (1, 2)]
    shown = [name for page in pages for name in names(page.rows)]
    assert (len(pages[0].rows), len(shown), len(set(shown))) == (50, 63, 63)
    if "name" in sort or "created" in sort:
        rising = shown[::-1] if sort.startswith("-") else shown
        assert rising[rising.index("crowd-57") + 1] == "crowd-57a"


def test_deployment_list_filters_apply_to_arrays(people):
    create_array(people, "0-1", Name="lucky").finish()
    create_array(people, "0-1", Name="unlucky").finish(1)
    add_array(3, node=people.node, owner=people.identity("charlie"))
    people.deploy("bob", status="Failed")

    def found(**asked: str) -> list[str]:
        return names(people.client("alice").get("/deployments/", asked).context["listing"].rows)

    assert (found(status="Completed"), found(status="Failed")) == (["lucky"], ["of-bob", "unlucky"])
    assert found(status="queued") == found(owner="charlie") == ["sweep"]
    assert (found(q="lucky"), found(site="jobs"), found(status="Running")) == (["unlucky", "lucky"], [], [])


@pytest.mark.sqlite  # another database has another planner
def test_large_array_adds_no_list_queries_and_its_page_is_paginated(people):
    bob, client = people.identity("bob"), people.client("bob")
    add(0, 10, node=people.node, owners=[bob], now=timezone.now())

    def asked(*paths: str) -> list[str]:
        with CaptureQueriesContext(connection) as queries:
            assert {client.get(path).status_code for path in paths} == {200}
        return [query["sql"] for query in queries if query["sql"].startswith("SELECT")]

    def plan(sql: str) -> str:
        with connection.cursor() as cursor:
            return "\n".join(row[3] for row in cursor.execute(f"EXPLAIN QUERY PLAN {sql}").fetchall())

    small = add_array(10, node=people.node, owner=bob)
    asked(*LISTS)
    few, of_small = asked(*LISTS), asked(f"/deployments/arrays/{small.pk}/")
    small.delete()
    page = f"/deployments/arrays/{add_array(10_000, node=people.node, owner=bob).pk}/"
    many, of_large = asked(*LISTS), asked(f"{page}?page=150")
    assert (len(many), len(of_large)) == (len(few), len(of_small))
    assert [sql for sql in many if "arraytask" in sql] == []
    merged = plan(next(sql for sql in many if "UNION ALL" in sql and "deployments_array" in sql))
    assert "MERGE (UNION ALL)" in merged and "COVERING INDEX deployment_" in merged
    for sql in (sql for sql in [*of_large, *asked(f"{page}?state=waiting&page=150")] if "arraytask" in sql):
        assert not re.search("SCAN|TEMP B-TREE", plan(sql)), sql


def test_the_page_filters_tasks_by_state_index_and_line(people):
    batch = create_array(people, "%2", Lines=["<b>one</b>", "two", "three 1", "four"])
    batch.end(2, 3)
    batch.turn()
    bob = people.client("bob")

    def found(**asked: str) -> list[int]:
        return [row.task.index for row in bob.get(get_array_url(batch), asked).context["tasks"].rows]

    assert (found(state="failed"), found(state="running"), found(state="waiting")) == ([2], [1, 3], [4])
    assert (found(q="1"), found(q="FOUR"), found(q="9" * 30), found(state="done")) == ([1, 3], [4], [], [])
    assert found(state="nonsense", page="x", q="\0") == [1, 2, 3, 4]
    page = bob.get(get_array_url(batch)).content.decode()
    assert "&lt;b&gt;one" in page and f"/deployments/{batch.task(2).deployment_id}/logs/" in page
    assert batch.row.watched_at is not None


def test_task_page_links_to_its_array_and_hides_start_and_delete(people):
    batch = create_array(people, "0")
    batch.finish(0)
    page = people.client("bob").get(f"/deployments/{batch.task(0).deployment_id}/")
    assert get_array_url(batch) in page.content.decode()
    assert not (page.context["head"].startable or b"delete-dialog" in page.content)


def test_the_buttons_cancel_an_array_run_the_rest_again_and_delete_it(people):
    batch, bob = create_array(people), people.client("bob")
    assert b"cancel it first" in bob.post(f"{get_array_url(batch)}delete/", follow=True).content
    stopping = bob.post(f"{get_array_url(batch)}cancel/", follow=True)
    assert stopping.context["line"].shown == "ShuttingDown" and b"Run the rest" not in stopping.content
    for index in (0, 1):
        batch.end(index, cause="stopped")
    batch.turn()
    assert b"Run the rest again" in bob.get(get_array_url(batch)).content
    assert b"sweep runs 6 tasks again" in bob.post(f"{get_array_url(batch)}retry/", follow=True).content
    batch.turn()
    batch.finish()
    assert b"sweep is deleted" in bob.post(f"{get_array_url(batch)}delete/", follow=True).content
    assert bob.get(get_array_url(batch)).status_code == 404


@pytest.mark.django_db(transaction=True, databases="__all__")  # another thread reads the archive
def test_archive_has_the_logs_and_safe_result_files_of_each_ended_task(people):
    batch = create_array(
        people,
        "0-2",
        Grid=['state==1+1,-0.5,"ü,b"'],
        Ensemble=factories.make_ensemble({"main": factories.make_allocation(results=["/out"])}),
    )
    batch.end(0)
    batch.end(1, 3)
    batch.turn()
    row = Allocation.objects.get(deployment=batch.task(0).deployment_id)
    long = b"a long log\n" * 100_000
    store_log_pieces(row, row.attempt, [[(1, 1, long), (2, 2, b"warned\n")]])
    store_results(row, "/out/empty", "0=")

    async def read(answer: Any) -> bytes:
        return b"".join([chunk async for chunk in answer])

    whole = async_to_sync(read)(people.client("bob").get(f"{get_array_url(batch)}results/"))
    with tarfile.open(fileobj=io.BytesIO(whole)) as archive:
        files = {one.name: archive.extractfile(one).read() for one in archive}
    assert list(files) == [
        "tasks.csv",
        "0/stdout.log",
        "0/stderr.log",
        "0/results/out/empty",
        "1/stdout.log",
        "1/stderr.log",
    ]
    assert (files["0/stdout.log"], files["0/stderr.log"]) == (long, b"warned\n")
    table = list(csv.DictReader(io.StringIO(files["tasks.csv"].decode())))
    assert [(task["index"], task["grid.state"], task["state"], task["exit_code"]) for task in table] == [
        ("0", "'=1+1", "done", "0"),
        ("1", "-0.5", "failed", "3"),
        ("2", "ü,b", "running", ""),
    ]
    assert float(table[0]["duration_s"]) == round((row.ended_at - row.started_at).total_seconds(), 3)
    assert table[2]["duration_s"] == ""


def test_page_shows_image_command_and_size(people):
    execution = {"type": "docker", "image": "trainer:2", "cmd": ["echo", "<b>"]}
    ensemble = factories.make_ensemble(
        {"main": factories.make_allocation(executor="docker", execution=execution)}
    )
    page = people.client("bob").get(get_array_url(create_array(people, "0", Ensemble=ensemble))).text
    assert "trainer:2" in page and "echo &#x27;&lt;b&gt;&#x27;" in page and "0.5 cores" in page


@pytest.mark.parametrize(
    ("indices", "fields"),
    [
        ("0,2%1", {"Grid": ['A=" a,b",c,""']}),
        ("2-4", {"Lines": ["a", "b", "", "d"]}),
        ("3-7:2", {"Machines": "own"}),
    ],
)
def test_run_again_submits_the_same_tasks_as_a_new_array(people, indices, fields):
    batch, bob = create_array(people, indices, Retries=2, **fields), people.client("bob")
    url = f"{get_array_url(batch)}rerun/"
    assert "has not ended" in bob.post(url, follow=True).text
    batch.finish()
    assert people.client("alice").post(url).status_code == 403
    old, new = batch.row, bob.post(url, follow=True).context["it"]
    assert (Array.objects.count(), new.waiting) == (2, old.done)
    for field in ("name", "ensemble", "grid", "at_once", "retries", "retry_pause_s", "machines"):
        assert getattr(new, field) == getattr(old, field)
    assert set(new.tasks.values_list("index", "line")) == set(old.tasks.values_list("index", "line"))


def test_array_updates_reach_only_users_who_can_see_it(people):
    group = f"array.{create_array(people).key}"
    heard = {
        name: filter_allowed_groups(people.identity(name), [group]) for name in ("alice", "bob", "charlie")
    }
    assert heard == {"alice": [group], "bob": [group], "charlie": []}


def test_form_previews_and_submits_an_array(people):
    bob = people.client("bob")
    form = make_form_data(name="mine", type="task") | {
        "array-indices": "%2",
        "array-lines": "\r\na b\r\nc",
        "array-retries": "1",
    }
    assert bob.post(SUMMARY, form).context["many_told"].startswith("2 tasks, 2 at once; a failed one")
    answer = bob.post(NEW, form)
    made = Array.objects.get()
    assert (answer["Location"], made.name, made.at_once, made.retries) == (
        f"/deployments/arrays/{made.pk}/",
        "mine",
        2,
        1,
    )
    assert dict(made.tasks.values_list("index", "line")) == {2: "a b", 3: "c"}


@pytest.mark.parametrize(
    ("wrong", "told"),
    [
        ({"array-indices": "9-1"}, "has no index"),
        ({"array-retries": "-1"}, "no number of retries"),
        ({"field-type": "service"}, "an array needs tasks"),
    ],
)
def test_invalid_array_form_shows_the_error_and_keeps_its_values(people, wrong, told):
    bob, form = people.client("bob"), make_form_data(type="task") | {"array-indices": "0-3"} | wrong
    assert told in bob.post(SUMMARY, form).context["many_fault"].detail
    answer = bob.post(NEW, form)
    assert answer.status_code == 422 and f'value="{form["array-indices"]}"' in answer.content.decode()
    assert not (Array.objects.exists() or Deployment.objects.exists())
