"""Rows of the list open and stop their work, and a selection is stopped or deleted after one confirmation."""

import re

import pytest
from django.core.cache import cache
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from bench.crowd import add_array
from capabilities.models import AuditEntry, Team
from deployments.models import Access, Array, Deployment, WebAddress
from node.actors.invocation import invoke
from tests.support.deployments import factories
from tests.support.deployments.arrays import ask
from tests.support.rows import create_instance_row
from tests.support.web.arrays import create_array, executors_and_no_probe
from tests.support.web.deployments import submit_job

pytestmark = pytest.mark.ci

__all__ = ["executors_and_no_probe"]

STOP, DELETE = "/deployments/stop/", "/deployments/delete/"


def confirm(question):
    """Submit the form of a confirmation, as a browser would."""
    form = {name: re.findall(f'name="{name}" value="([^"]*)"', question.text) for name in ("id", "confirmed")}
    return question.client.post(question.wsgi_request.get_full_path(), form, follow=True)


def list_stopping():
    return set(Deployment.objects.filter(desired="stop", series="").values_list("pk", flat=True))


def test_stop_acts_only_on_what_the_confirmation_named(people):
    array, job, ended = create_array(people), submit_job(people, "train"), people.deploy(status="Failed")
    hidden = people.deploy("charlie")
    question = people.client("bob").post(f"{STOP}?q=a", {"id": [array.key, job, ended.pk, hidden.pk]})
    assert [target.work.name for target in question.context["targets"]] == ["train", "sweep"]
    assert "of-bob: it has ended already" in question.text and "of-charlie" not in question.text
    assert not (list_stopping() or array.row.stopping)
    Deployment.objects.filter(pk=ended.pk).update(status="Running", name="train")
    result = confirm(question)
    assert list_stopping() == {job} and array.row.stopping
    assert "Stopping: train, sweep." in result.text
    assert result.redirect_chain == [("/deployments/?q=a", 302)]
    assert AuditEntry.objects.filter(source="web", outcome="allowed").count() == 2


def test_confirmation_names_all_dependent_work_that_is_visible_and_not_selected(people):
    prepare = submit_job(people, "prepare")
    train = submit_job(people, "train", prepare)
    submit_job(people, "report", submit_job(people, "merge", train))
    submit_job(people, "confidential", prepare, owner="alice")
    question = people.client("bob").post(STOP, {"id": [prepare, train]})
    assert question.context["warnings"] == [
        "the waiting deployment merge of bob: it waits for train, which is stopped",
        "the waiting deployment report of bob: it waits for merge, which is stopped",
        "this affects 1 of the deployments, schedules and arrays that you may not see",
    ]
    assert not list_stopping()


def test_new_side_effect_since_the_confirmation_requires_confirming_again(people):
    prepare = submit_job(people, "prepare")
    question = people.client("bob").post(STOP, {"id": prepare})
    submit_job(people, "latecomer", prepare)
    second = confirm(question)
    assert "latecomer" in second.text and not list_stopping()
    confirm(second)
    assert list_stopping() == {prepare}


def test_delete_confirmation_warns_of_affected_schedules_and_unnamed_volumes(people):
    bob, client = people.identity("bob"), people.client("bob")
    web = factories.make_allocation(
        "service", executor="docker", execution={"type": "docker", "image": "shop:1"}
    )
    shop = factories.submit_ensemble(people.node, bob, factories.make_ensemble({"web": web}), name="shop")
    ask(
        bob,
        "schedule/set",
        When="@daily",
        Name="tidy",
        OneOff={"ID": "shop", "Service": "web", "Command": ["true"]},
    )
    twins = [people.deploy().pk for _ in range(2)]
    Deployment.objects.update(status="Completed")
    assert client.post(DELETE, {"id": twins[0]}).context["warnings"] == []
    question = client.post(DELETE, {"id": [shop.pk, *twins]})
    assert "schedule tidy" in question.text
    assert not Deployment.objects.filter(delete_wanted=True).exists()


def test_partial_refusal_is_reported_by_name(people):
    awaited = create_array(people, "0")
    awaited.finish()
    submit_job(people, "merge", awaited.key)
    old, restarted = (people.deploy(status="Failed").pk for _ in range(2))
    question = people.client("bob").post(DELETE, {"id": [old, restarted, awaited.key]})
    Deployment.objects.filter(pk=restarted).update(status="Running", name="<b>again")
    result = confirm(question).text
    assert "Deleted: of-bob." in result
    assert "&lt;b&gt;again: it has not ended" in result and "sweep: other work waits" in result
    assert Deployment.objects.get(delete_wanted=True).pk == old and awaited.row.tasks.exists()


def test_view_only_share_offers_no_actions(people):
    job, charlie = submit_job(people, "train"), people.client("charlie")
    ask(people.identity("bob"), "share", ID=job, With="charlie", Level="see")
    assert not re.search("(Stop|Select) train", charlie.get("/deployments/").text)
    assert "train: you may not stop it" in charlie.post(STOP, {"id": job, "confirmed": ""}, follow=True).text
    assert not list_stopping()


@pytest.mark.parametrize("keys", [[], ["\0"], list(range(201))])
def test_empty_or_oversized_selection_is_refused(people, keys):
    assert "Select 1 to 200" in people.client("bob").post(DELETE, {"id": keys}, follow=True).text


def test_sleeping_service_can_be_opened_and_stopped(people):
    sleeper = people.deploy(status="Completed", outcome="stopped", desired="stop", asleep_at=timezone.now())
    create_instance_row(
        sleeper, people.node, "here.web-1", status="stopped", exposed="80", spec={"copy_of": "web"}
    )
    client = people.client("bob")
    actions = client.get("/").context["row_actions"][sleeper.pk]
    assert actions.stoppable and "/here.web/80" in actions.open_url
    assert confirm(client.post(f"{STOP}?home", {"id": sleeper.pk})).redirect_chain == [("/", 302)]
    assert not Deployment.objects.get().paused


@pytest.mark.parametrize("path", ["/", "/deployments/"])
def test_queries_do_not_grow_with_shared_and_public_rows(people, path):
    bob, client = people.identity("bob"), people.client("charlie")
    for behavior, payload in (
        ("organisation/new", {"Name": "lab"}),
        ("team/new", {"Name": "lab/a"}),
        ("organisation/member", {"Organisation": "lab", "User": "charlie"}),
        ("team/member", {"Team": "lab/a", "User": "charlie", "Role": "deployer"}),
    ):
        invoke(identity=people.identity("alice"), path=f"/dms/{behavior}", payload=payload, source="rest")
    counts = []
    for rows in (1, 2, 3):
        service = people.deploy(status="Running", team=Team.objects.get(), only_tasks=False)
        instance = create_instance_row(service, people.node, status="running", exposed="80")
        cache.set(f"probe:{instance.pk}::80", True)
        address = {"name": f"web{rows}", "only": service.pk, "port": 80, "access": Access.values[-1]}
        WebAddress.objects.create(owner=bob, published_by=bob, deployment=service, **address)
        add_array(1, node=people.node, owner=bob)
        Array.objects.update(team=service.team)
        client.get(path)
        with CaptureQueriesContext(connection) as queries:
            page = client.get(path).text
        counts.append(len(queries))
        assert [page.count(label) for label in ("Open of-bob", "Stop of-bob", "Stop sweep")] == [rows] * 3
    assert counts == [counts[0]] * 3


def test_home_counts_the_failed_work_that_its_link_lists(people):
    create_array(people, "0-1").finish(0, 1)
    for owner in ("bob", "charlie"):
        people.deploy(owner, status="Failed")
    client = people.client("bob")
    home = client.get("/")
    assert home.context["totals"] == {"Failed": 2} and "/deployments/?status=Failed" in home.text
    assert len(client.get("/deployments/?status=Failed").context["listing"].rows) == 2


def test_consequences_stand_above_the_list(people):
    jobs = [people.deploy(status="Failed").pk, people.deploy("charlie").pk]
    question = people.client("bob").post(DELETE, {"id": jobs}).text
    assert question.index("logs, results") < question.index('id="left-out"') < question.index('id="targets"')
