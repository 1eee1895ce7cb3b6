"""Setting a schedule, who may do what with it, and the rights, quota and price of its runs."""

from datetime import timedelta

import pytest

from deployments.images.retention import list_scheduled_images
from deployments.models import Deployment, Schedule
from deployments.uploads.services import list_file_digests_in_use
from dmsweb.accounts.services import set_user_active
from node.models import Node
from node.notices.models import Notice
from tests.support.deployments import factories
from tests.support.deployments.scene import make_service, make_shop_ensemble
from tests.support.deployments.schedules import ScheduleClock, make_nightly_ensemble

pytestmark = pytest.mark.ci

HOUR = timedelta(hours=1)


def last(clock: ScheduleClock) -> tuple[str, str]:
    clock.at(HOUR)
    run = clock.shown()["Runs"][0]
    return run["State"], run["Reason"]


def costs(amount: str) -> None:
    Node.objects.update(price={"amount": amount, "currency": "EUR"})


def test_ensemble_with_a_schedule_is_refused_as_a_plain_deployment(clock: ScheduleClock) -> None:
    assert (
        clock.scene.refusal("new", Ensemble=make_nightly_ensemble(schedule="@daily")).code
        == "ensemble_has_schedule"
    )


@pytest.mark.parametrize(
    ("asked", "told"),
    [
        ({"When": ""}, "nothing says when"),
        ({"When": "every 1s"}, "too often"),
        ({"TimeZone": "Mars"}, "not a time zone"),
        ({"Ensemble": make_shop_ensemble() | {"hours": "08:00-09:00"}}, "has `hours`"),
        (
            {"Ensemble": factories.make_ensemble({"a": make_service(environment=["A=${secret:NONE}"])})},
            "NONE",
        ),
        ({"Ensemble": None}, "give Ensemble"),
    ],
)
def test_a_schedule_that_could_never_run_is_refused_at_once(clock: ScheduleClock, asked, told) -> None:
    assert (
        told
        in clock.scene.refusal(
            "schedule/set", **{"Ensemble": make_nightly_ensemble(), "When": "@daily"} | asked
        ).detail
    )


def test_a_service_that_never_ends_gets_a_warning(clock: ScheduleClock) -> None:
    assert "web, db may never end" in clock.set(tree=make_shop_ensemble())["Warnings"][0]
    assert clock.set(tree=make_shop_ensemble(), Replace=True, MaxRuntimeSeconds=60)["Warnings"] == []


def test_replacing_a_schedule_keeps_past_runs_and_applies_from_the_next(clock: ScheduleClock) -> None:
    key = clock.set()["Schedule"]["ID"]
    clock.at(HOUR)
    assert (
        clock.scene.refusal("schedule/set", Ensemble=make_nightly_ensemble(), When="@daily").code
        == "schedule_exists"
    )
    assert (
        clock.scene.refusal("update", EnsembleID="nightly", Ensemble=make_nightly_ensemble()).code
        == "run_of_a_schedule"
    )
    foreseen = clock.set("every 30m", make_nightly_ensemble("failing"), Replace=True, DryRun=True)[
        "Difference"
    ]
    assert [one["path"] for one in (*foreseen["allocations"][0]["members"], *foreseen["others"])] == [
        "image",
        "schedule",
    ]
    assert clock.shown()["When"] == "0 * * * *"
    assert clock.set("every 30m", make_nightly_ensemble("failing"), Replace=True)["Schedule"]["ID"] == key
    clock.at(HOUR / 2)
    assert [run["State"] for run in clock.shown()["Runs"]] == ["failed", "completed"]


def test_changing_the_times_keeps_the_other_settings(clock: ScheduleClock) -> None:
    clock.set("0 3 * * *", IfRunning="queue")
    changed = clock.scene.ask("schedule/change", ID="nightly", TimeZone="Europe/Berlin")
    assert (changed["IfRunning"], changed["Next"][:2]) == (
        "queue",
        ["2027-03-27T02:00:00Z", "2027-03-28T01:00:00Z"],
    )


def team_made(clock: ScheduleClock) -> None:
    scene = clock.scene
    scene.ask("/dms/organisation/new", scene.root, Name="lab")
    scene.ask("/dms/team/new", scene.root, Name="lab/team")
    for name, role in (("alice", "deployer"), ("bob", "viewer")):
        scene.ask("/dms/organisation/member", scene.root, Organisation="lab", User=name)
        scene.ask("/dms/team/member", scene.root, Team="lab/team", User=name, Role=role)


def test_past_runs_of_a_schedule_are_shared_with_its_current_team(clock: ScheduleClock) -> None:
    scene = clock.scene
    team_made(clock)
    key = scene.ask("schedule/run", ID=clock.set()["Schedule"]["ID"])["EnsembleID"]
    clock.set(Replace=True, Team="lab/team")
    assert scene.ask("status", scene.bob, ID=key)["Status"]
    clock.set(Replace=True, Team="")
    assert scene.refusal("status", scene.bob, ID=key).status == 404


def test_run_with_a_limited_share_keeps_it_when_the_schedules_team_changes(clock: ScheduleClock) -> None:
    team_made(clock)
    key = clock.scene.ask("schedule/run", ID=clock.set(Team="lab/team")["Schedule"]["ID"])["EnsembleID"]
    Deployment.objects.filter(pk=key).update(team_level="see")
    clock.set(Replace=True, Team="")
    run = Deployment.objects.get(pk=key)
    assert (str(run.team), run.team_level) == ("lab/team", "see")


def test_others_see_and_change_a_schedule_only_through_its_team(clock: ScheduleClock) -> None:
    scene = clock.scene
    team_made(clock)
    key = clock.set()["Schedule"]["ID"]
    verbs = [f"schedule/{verb}" for verb in ("run", "pause", "resume", "change", "delete")]
    assert scene.ask("list/schedules", scene.bob)["Total"] == 0
    assert {scene.refusal(verb, scene.bob, ID=key).status for verb in (*verbs, "info/schedule")} == {404}
    clock.set(Replace=True, Team="lab/team")
    assert scene.ask("info/schedule", scene.bob, ID="alice/nightly")["ID"] == key
    assert {scene.refusal(verb, scene.bob, ID=key).status for verb in verbs} == {403}
    scene.ask("/dms/team/member", scene.root, Team="lab/team", User="bob", Role="deployer")
    made = Deployment.objects.get(pk=scene.ask("schedule/run", scene.bob, ID=key)["EnsembleID"])
    assert (made.owner, str(made.team)) == (scene.alice, "lab/team")
    clock.work()
    scene.ask("/dms/team/member", scene.root, Team="lab/team", User="alice", Role="viewer")
    state, reason = last(clock)
    assert (state, "alice has the role viewer in the team lab/team" in reason) == ("refused", True)


def test_run_checks_current_rights_and_repeated_refusals_send_one_notice(clock: ScheduleClock) -> None:
    scene = clock.scene
    clock.set()
    scene.ask("/dms/user/role", scene.root, Name="alice", Role="viewer")
    for _ in range(2):
        assert "alice may no longer invoke /dms/node/deployment/new" in last(clock)[1]
    assert Notice.objects.filter(to=scene.alice, kind="failed").count() == 1
    scene.ask("/dms/user/role", scene.root, Name="alice", Role="deployer")
    assert last(clock)[0] == "completed"
    set_user_active(scene.alice.user, active=False)
    clock.at(HOUR)
    assert "the account of alice is closed" in Schedule.objects.get().runs.first().reason
    assert Notice.objects.filter(to=scene.alice, kind="failed").count() == 2


def test_run_is_checked_against_the_current_quota(clock: ScheduleClock) -> None:
    clock.set()
    clock.scene.ask("/dms/node/quota/set", clock.scene.root, Identity="alice", Deployments=0)
    state, reason = last(clock)
    assert (state, "quota" in reason, Deployment.objects.count()) == ("refused", True, 0)


def test_an_agreed_price_holds_until_the_price_rises_or_the_limit_changes(clock: ScheduleClock) -> None:
    costs("3")
    clock.scene.ask("price/limit", Limit={"amount": "2", "currency": "EUR"})
    assert clock.scene.refusal("schedule/set", Ensemble=make_nightly_ensemble(), When="@daily").status == 409
    clock.set(Agreed=True)
    assert last(clock)[0] == "completed"
    costs("4")
    assert "it costs 4 EUR an hour; the owner's limit is 2 EUR" in last(clock)[1]
    costs("3")
    clock.scene.ask("price/limit", Limit={"amount": "1", "currency": "EUR"})
    assert last(clock)[0] == "refused"


def test_run_waits_until_its_price_is_known(clock: ScheduleClock) -> None:
    clock.scene.run(factories.make_ensemble({"big": make_service(cores=2)}))
    big = clock.scene.key
    clock.scene.ask("price/limit", Limit={"amount": "2", "currency": "EUR"})
    clock.set()
    state, reason = last(clock)
    assert (state, "nobody knows the price" in reason) == ("waiting", True)
    clock.scene.ask("shutdown", ID=big)
    clock.work()
    clock.at(timedelta(minutes=1))
    assert clock.shown()["Runs"][0]["State"] == "completed"


def test_a_scheduled_one_off_follows_the_version_of_its_deployment(clock: ScheduleClock) -> None:
    scene = clock.scene
    scene.run(make_shop_ensemble())
    scene.ask("schedule/set", When="@hourly", OneOff={"ID": scene.key, "Service": "web", "Command": ["tidy"]})
    scene.apply(make_shop_ensemble(make_service("web:2")))
    scene.work()
    assert (
        scene.refusal(
            "schedule/set", scene.root, When="@daily", OneOff={"ID": scene.key, "Service": "web"}
        ).status
        == 403
    )
    clock.at(HOUR)
    run = Deployment.objects.get(pk=clock.shown("shop-web")["Runs"][0]["EnsembleID"])
    params = run.allocations.get().workload.document()
    assert (params["image"], params["cmd"]) == ("web:2", ["tidy"])


def test_the_files_and_the_image_of_a_schedule_do_not_expire(clock: ScheduleClock) -> None:
    clock.set()
    row, digest = Schedule.objects.get(), "ab" * 32
    row.ensemble["V1"]["allocations"]["job"]["execution"]["params"]["files"] = [
        {"path": "/work", "bundle": digest}
    ]
    row.save()
    assert (list_file_digests_in_use(), list_scheduled_images(clock.scene.node)) == ({digest}, {"job:1"})


def test_replacing_a_schedule_keeps_the_options_that_are_left_out(clock: ScheduleClock) -> None:
    scene, tree = clock.scene, make_nightly_ensemble(schedule="@daily")
    options = {"MaxRuntimeSeconds": 60, "DeadlineSeconds": 90, "QueueSeconds": 120, "IfRunning": "queue"}
    scene.ask("schedule/set", Ensemble=tree, On=scene.node.peer_id, **options)
    scene.ask("schedule/change", ID="nightly", When="0 3 * * *", TimeZone="Europe/Berlin")
    columns = ("ensemble", "deadline_s", "queue_s", "when", "time_zone", "if_running")
    before = Schedule.objects.values(*columns).get()

    scene.ask("schedule/set", Ensemble=tree, Replace=True)
    assert Schedule.objects.values(*columns).get() == before

    scene.ask(
        "schedule/set",
        Ensemble=make_nightly_ensemble(schedule="0 5 * * *"),
        Replace=True,
        Reset=["placement"],
    )
    schedule = Schedule.objects.get()
    assert (schedule.when, schedule.time_zone) == ("0 5 * * *", "Europe/Berlin")
    assert scene.node.peer_id not in schedule.source
