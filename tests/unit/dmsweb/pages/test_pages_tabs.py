"""The tabs of a deployment: addresses with its name, the one primary action, and the words of the first screen."""

import re
from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.rules.statements import PlainText
from deployments.engine.advance import deployment_advance
from deployments.models import AllocationSample, Deployment
from deployments.pages.rules import ReplicaReading, compute_service_load
from deployments.rules.events import EventKind
from deployments.services.timeline import record_timeline_event
from deployments.updates.rules.text_diff import compute_text_difference
from node.actors import invocation
from node.models import Onboarding
from node.outside import OUTSIDE
from tests.support.web.deployments import end_deployment, start_deployment
from tests.support.web.html import extract_main, extract_text

pytestmark = pytest.mark.ci

BROWSER = {"Accept": "text/html,*/*;q=0.8"}


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", None)


def named(people, name, owner="bob", **values):
    row = people.deploy(owner, **values)
    Deployment.objects.filter(pk=row.pk).update(name=name)
    return row


def opened(people, path, who="bob"):
    """Return the address at which a browser ends, and the id of the deployment that it shows there."""
    answer = people.client(who).get(path, headers=BROWSER, follow=True)
    assert answer.status_code == 200
    return (answer.redirect_chain or [(path,)])[-1][0], answer.context["it"].pk


def primary(people, row, tab=""):
    found = re.findall(r'<(a|button) class="btn btn-primary"[^>]*>(.*?)</\1>', extract_main(people, row, tab))
    return [extract_text(inner) for _, inner in found]


@pytest.mark.parametrize("tail", ["", "logs/?of=web", "terminal/web/", "versions/", "change/", "details/"])
def test_id_url_redirects_a_browser_to_the_name_url(people, tail):
    row = start_deployment(people)
    assert opened(people, f"/deployments/{row.pk}/{tail}") == (f"/deployments/bob/shop/{tail}", row.pk)


def test_name_or_id_prefix_redirects_to_the_requested_tab(people):
    row = start_deployment(people)
    for key in ("shop", row.pk[:8]):
        assert opened(people, f"/deployments/{key}/usage/") == ("/deployments/bob/shop/usage/", row.pk)


def test_reused_name_opens_the_running_deployment_and_the_ended_one_keeps_a_url(people):
    old, new = named(people, "shop", status="Completed"), named(people, "shop", status="Running")
    assert opened(people, f"/deployments/{old.pk}/") == (f"/deployments/bob/shop~{old.pk[:8]}/", old.pk)
    assert opened(people, f"/deployments/{new.pk}/") == ("/deployments/bob/shop/", new.pk)


def test_name_shared_by_two_running_deployments_redirects_to_the_list(people):
    for row in (named(people, "shop", status="Running"), named(people, "shop", status="Running")):
        assert opened(people, f"/deployments/{row.pk}/")[1] == row.pk
    assert people.client("bob").get("/deployments/bob/shop/").url == "/deployments/"


@pytest.mark.parametrize(
    "name", ["new", "logs", "files", "stats", "a/b", "web, db", "..", "größe", "x~12345678"]
)
def test_any_deployment_name_gets_a_working_url(people, name):
    row = named(people, name)
    for tail in ("", "logs/"):
        address, shown = opened(people, f"/deployments/{row.pk}/{tail}")
        assert (address.startswith("/deployments/bob/"), shown) == (True, row.pk)


def test_a_deployment_that_is_called_like_a_tab_is_found_by_its_name(people):
    row = named(people, "logs")
    assert opened(people, "/deployments/bob/logs/")[1] == row.pk


def test_shared_deployment_url_includes_its_owner_when_names_collide(people):
    theirs, own = named(people, "shop"), named(people, "shop", "charlie")
    for path in ("bob/shop", f"bob/shop~{theirs.pk[:8]}", theirs.pk):
        assert people.client("charlie").get(f"/deployments/{path}/", headers=BROWSER).status_code == 404
    share = {"ID": theirs.pk, "With": "charlie", "Level": "see"}
    invocation.invoke(
        identity=people.identity("bob"), path="/dms/node/deployment/share", payload=share, source="rest"
    )
    assert opened(people, f"/deployments/{theirs.pk}/", "charlie") == ("/deployments/bob/shop/", theirs.pk)
    assert opened(people, "/deployments/shop/", "charlie") == ("/deployments/charlie/shop/", own.pk)
    tabs = people.client("charlie").get("/deployments/bob/shop/").context["head"].tabs
    assert [tab.title for tab in tabs] == [
        "Overview",
        "Logs",
        "Versions",
        "Usage",
        "Network",
        "Settings",
        "Details",
    ]


@pytest.mark.parametrize("tail", ["", "settings/", "change/", "rollback/1/", "terminal/web/"])
def test_forms_and_live_updates_on_a_name_url_use_the_id(people, tail):
    row = start_deployment(people)
    client = people.client("bob")
    page = client.get(f"/deployments/bob/shop/{tail}").content.decode()
    main = page[page.index("<main") : page.index("</main>")]
    for form in re.findall(r'<form[^>]*method="post"[^>]*>', main):
        assert f'action="/deployments/{row.pk}/' in form
    (live,) = re.findall(r'data-live-page="([^"]*)"', page)
    assert live.startswith(f"/deployments/{row.pk}/")
    assert b'id="deployment-head"' in client.get(live, headers={"X-Live": "1"}).content
    assert client.post(f"/deployments/bob/shop/{tail}").status_code == 405


def test_terminal_tab_opens_a_running_replica_or_explains_that_none_runs(people):
    row = start_deployment(people)
    assert opened(people, "/deployments/bob/shop/terminal/")[0] == "/deployments/bob/shop/terminal/web/"
    end_deployment(row, "exit_code", 1)
    assert "Nothing runs now" in extract_main(people, row, "terminal/")
    assert "There are no files to show" in extract_main(people, row, "files/")


def test_web_service_shows_an_open_button_and_its_url(people, monkeypatch):
    row = start_deployment(people)
    assert primary(people, row) == []
    ports = {row.allocations.get().pk: [80, 81]}
    monkeypatch.setattr("deployments.pages.detail.PROBES.list_http_ports", lambda rows, asleep: ports)
    assert (primary(people, row), primary(people, row, "settings/")) == (["Open"], ["Share it"])
    page = people.client("bob").get(f"/deployments/{row.pk}/", headers={"Host": "localhost"})
    assert b'data-copy="http://shop.localhost/"' in page.content


@pytest.mark.parametrize(
    ("cause", "remedy"),
    [("exit_code", "Read the log"), ("oom_killed", "Give it more memory"), ("killed", "Start")],
)
def test_failed_deployment_offers_the_fix_for_its_cause_as_primary_action(people, cause, remedy):
    row = start_deployment(people)
    end_deployment(row, cause, 1)
    assert primary(people, row) == [remedy]


def test_more_memory_is_not_offered_if_no_machine_has_more(people):
    row = start_deployment(people)
    Onboarding.objects.update(ram_bytes=row.allocations.get().resources.ram_bytes)
    end_deployment(row, "oom_killed", 137)
    assert primary(people, row) == ["Change"]
    assert "no machine is known to offer more" in people.client("bob").get(f"/deployments/{row.pk}/").text


def test_stopped_deployment_offers_start_as_primary_action(people):
    row = start_deployment(people)
    people.client("bob").post(f"/deployments/{row.pk}/shutdown/")
    deployment_advance(row.pk)
    end_deployment(row, "stopped")
    assert primary(people, row) == ["Start"]


def test_finished_task_offers_its_results_as_primary_action(people):
    row = start_deployment(people, "task", results=["/out/a.txt"])
    assert primary(people, row) == ["Download results"]
    end_deployment(row, "completed")
    assert primary(people, row) == ["Read the log"]
    record_timeline_event(
        row,
        EventKind.RESULTS,
        PlainText("left 1 file"),
        allocation=row.allocations.get(),
        places=["/out/a.txt"],
    )
    assert primary(people, row) == ["Download results"]
    assert f"/deployments/{row.pk}/results/download/" in extract_main(people, row)
    results = "/deployments/bob/shop/files/web/?path=%2Fout"
    assert people.client("bob").get(f"/deployments/{row.pk}/files/").url == results


def test_progress_steps_are_shown_only_during_startup(people):
    starting = people.deploy("bob")
    deployment_advance(starting.pk)
    assert 'aria-current="step"' in extract_main(people, starting)
    assert 'aria-label="Steps"' not in extract_main(people, start_deployment(people))


def test_tabs_before_details_show_no_internal_jargon(people):
    starting, row = people.deploy("bob"), start_deployment(people)
    deployment_advance(starting.pk)
    pages = [extract_main(people, row, tab) for tab in ("", "logs/", "usage/")] + [
        extract_main(people, starting)
    ]
    end_deployment(row, "oom_killed", 137)
    for page in (*pages, extract_main(people, row)):
        assert not re.findall(
            r"(?i)ensemble|allocation|orchestrat|commit|\bbid|here\.|did:", extract_text(page)
        )


def test_service_card_sums_replica_usage_against_the_limit(people):
    row = start_deployment(people, replicas=2)
    for one in row.allocations.all():
        for age_s in (60, 0):
            at = timezone.now() - timedelta(seconds=age_s)
            AllocationSample.objects.create(allocation=one, at=at, cpu_percent=20.0, ram_used_bytes=50 << 20)
    page = extract_main(people, row)
    assert (page.count("<article"), page.count("<polyline")) == (1, 2)
    assert "Cores 0.4 of 1 " in extract_text(page) and "Memory 100 MiB of 512 MiB" in extract_text(page)


def test_stale_reading_is_not_shown_as_current_usage():
    assert (
        compute_service_load([ReplicaReading("a", 300, 5), ReplicaReading("a", 200, 9)], 10, fresh_s=35).used
        is None
    )
    load = compute_service_load([ReplicaReading("a", 40, 0), ReplicaReading("a", 0, 10)], 10, fresh_s=35)
    assert (load.used, load.near, load.curve) == (10, True, "0.0,27.0 100.0,1.0")


def test_a_changed_line_marks_the_words_that_differ():
    gone, new = compute_text_difference("image: web:1.7\n", "image: web:1.8\n").rows
    assert (gone.pieces, new.pieces) == (("image: web:", "1.7", ""), ("image: web:", "1.8", ""))
    assert compute_text_difference("a\n", "b\n").rows[0].pieces == ("a", "", "")
