"""A service that runs in its hours."""

from datetime import UTC, datetime, timedelta

import pytest

from deployments.allocations.services.kept_containers import list_startable_deployments
from deployments.chains.waits import has_ended
from deployments.ensemble.parts import extract_ensemble_part
from deployments.models import Schedule
from deployments.removal.services import prune_old_deployments
from node.notices.models import Notice
from tests.support.deployments import factories
from tests.support.deployments.scene import make_service, make_shop_ensemble
from tests.support.deployments.schedules import ScheduleClock

pytestmark = pytest.mark.ci

OFFICE = {"hours": "mon-fri 08:00-18:00", "time_zone": "Europe/Berlin"}
FRIDAY_EVENING = datetime(2027, 3, 26, 17, tzinfo=UTC)
MONDAY_MORNING = datetime(2027, 3, 29, 6, tzinfo=UTC)  # summer time has begun
SECOND, MINUTE = timedelta(seconds=1), timedelta(minutes=1)


@pytest.fixture
def office(clock: ScheduleClock) -> ScheduleClock:
    clock.scene.run(make_shop_ensemble() | OFFICE)
    clock.at(SECOND)
    return clock


def state_at(clock: ScheduleClock, moment: datetime | timedelta) -> str:
    clock.at(moment)
    return clock.scene.row.shown.lower()


def test_the_same_deployment_stops_and_starts_by_its_hours(office: ScheduleClock) -> None:
    moments = (FRIDAY_EVENING - SECOND, FRIDAY_EVENING, MONDAY_MORNING - SECOND)
    assert [state_at(office, moment) for moment in moments] == ["running", "stopped", "stopped"]
    assert office.scene.ask("prune", All=True)["Total"] == 0
    assert list(list_startable_deployments()) == [office.scene.row]
    assert state_at(office, MONDAY_MORNING) == "running"
    assert (office.runs(), office.shown("shop")["Next"][0]) == (
        [("06:00", "started")],
        "2027-03-30T06:00:00Z",
    )


def test_after_downtime_the_service_follows_the_current_hours(office: ScheduleClock) -> None:
    assert state_at(office, MONDAY_MORNING - timedelta(hours=3)) == "stopped"
    assert state_at(office, MONDAY_MORNING + timedelta(days=1, hours=3)) == "running"


@pytest.mark.parametrize("resting", [False, True])
def test_manual_stop_is_not_undone_by_the_hours(office: ScheduleClock, resting: bool) -> None:
    office.at(FRIDAY_EVENING if resting else SECOND)
    office.scene.ask("shutdown", ID="shop")
    office.at(FRIDAY_EVENING + MINUTE)
    assert state_at(office, MONDAY_MORNING) == "stopped"
    assert office.scene.ask("list/schedules")["Total"] == 0


def test_manual_start_lasts_until_the_hours_end_again(office: ScheduleClock) -> None:
    office.at(FRIDAY_EVENING)
    office.scene.ask("start", ID="shop")
    office.work()
    moments = (timedelta(hours=1), MONDAY_MORNING, MONDAY_MORNING + timedelta(hours=10))
    assert [state_at(office, moment) for moment in moments] == ["running", "running", "stopped"]


@pytest.mark.parametrize("image", ["web:1", "web:2"])
def test_version_applied_outside_the_hours_runs_briefly_then_stops(office: ScheduleClock, image: str) -> None:
    office.at(FRIDAY_EVENING)
    office.scene.apply(make_shop_ensemble(make_service(image)) | OFFICE)
    moments = (SECOND, 2 * MINUTE, MONDAY_MORNING)
    assert [state_at(office, moment) for moment in moments] == ["running", "stopped", "running"]


def test_hours_are_disabled_by_pausing_or_by_a_version_without_them(office: ScheduleClock) -> None:
    office.scene.ask("schedule/pause", ID="shop")
    assert state_at(office, FRIDAY_EVENING) == "running"
    assert office.scene.refusal("schedule/delete", ID="shop").code == "hours_of_a_service"
    office.scene.apply(make_shop_ensemble())
    assert not Schedule.objects.exists()


def test_refused_start_is_notified_once_and_retried(office: ScheduleClock) -> None:
    scene = office.scene
    office.at(FRIDAY_EVENING)
    scene.ask("/dms/node/quota/set", scene.root, Identity="alice", Deployments=0)
    assert [state_at(office, moment) for moment in (MONDAY_MORNING, MINUTE)] == ["stopped", "stopped"]
    assert (office.runs(), Notice.objects.filter(kind="failed").count()) == ([("06:00", "refused")], 1)
    scene.ask("/dms/node/quota/set", scene.root, Identity="alice", Deployments=1)
    assert (state_at(office, MINUTE), office.runs()) == ("running", [("06:00", "started")])


def test_a_deployment_that_was_replaced_at_night_stays_stopped(office: ScheduleClock) -> None:
    office.at(FRIDAY_EVENING)
    office.at(MINUTE)
    office.scene.run(make_shop_ensemble())
    office.at(MONDAY_MORNING)
    assert office.runs() == [("06:00", "skipped")]


def test_a_share_decides_who_sees_and_pauses_the_hours(office: ScheduleClock) -> None:
    scene = office.scene
    assert scene.ask("list/schedules", scene.bob)["Total"] == 0
    scene.ask("share", ID="shop", With="bob", Level="see")
    assert scene.ask("info/schedule", scene.bob, ID="shop")["Words"] == "Mon-Fri 08:00-18:00 (Europe/Berlin)"
    assert scene.refusal("schedule/pause", scene.bob, ID="shop").status == 403
    scene.ask("share", ID="shop", With="bob", Level="manage")
    assert scene.ask("schedule/pause", scene.bob, ID="shop")["Paused"]


def test_ensemble_part_sent_to_another_site_has_no_hours() -> None:
    assert not extract_ensemble_part(
        factories.parse_or_refuse(make_shop_ensemble() | OFFICE)[0], ["here"]
    ).timing.hours


def test_service_outside_its_hours_is_not_treated_as_ended(office):
    office.at(FRIDAY_EVENING)
    assert not has_ended(office.scene.row)
    assert prune_old_deployments(FRIDAY_EVENING + timedelta(days=400)) == 0


def test_hours_do_not_start_an_allocation_that_a_person_stopped(office):
    office.scene.ask("/dms/node/allocation/stop", ID="shop", AllocationName="web")
    office.work()
    office.at(FRIDAY_EVENING)
    office.at(MONDAY_MORNING)
    assert dict(office.scene.row.allocations.values_list("name", "status")) == {
        "db": "running",
        "web": "terminated",
    }
