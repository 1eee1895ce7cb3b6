"""Every due time gets one run, whatever the clock does and wherever a worker is killed."""

from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest
from django.db import connection, transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.models import Deployment, Schedule, ScheduleRun
from deployments.schedules import checks, runs
from deployments.schedules import clock as sweep
from deployments.schedules.rules import is_run_hung
from node.notices.models import Notice
from tests.support.deployments.schedules import BEGIN, ScheduleClock, make_nightly_ensemble

pytestmark = [pytest.mark.ci, pytest.mark.postgresql]

HOUR, DAY = timedelta(hours=1), timedelta(days=1)
ONE = BEGIN.replace(hour=13, second=0)


def test_run_is_a_deployment_with_its_scheduled_time_in_the_environment(clock: ScheduleClock) -> None:
    assert (
        clock.set(tree=make_nightly_ensemble(schedule="0 * * * *"), when="")["Schedule"]["Next"][0]
        == "2027-03-26T13:00:00Z"
    )
    clock.at(ONE - timedelta(seconds=1))
    assert clock.runs() == []
    clock.at(ONE)
    made, [run] = Deployment.objects.get(), clock.shown()["Runs"]
    assert (run["State"], run["EnsembleID"], made.name) == ("completed", made.pk, "nightly")
    environment = made.allocations.get().workload.document()["environment"]
    assert environment == ["DMS_SCHEDULED_AT=2027-03-26T13:00:00Z"]
    assert clock.scene.ask("list")["Total"] == 0


@pytest.mark.parametrize(
    ("midnight", "when", "expected"),
    [
        (datetime(2027, 3, 28, tzinfo=UTC), "30 2 * * *", ["01:00"]),
        (datetime(2027, 3, 28, tzinfo=UTC), "30 * * * *", ["00:30", "01:30", "02:30"]),
        (datetime(2026, 10, 25, tzinfo=UTC), "30 2 * * *", ["00:30"]),
        (datetime(2026, 10, 25, tzinfo=UTC), "30 * * * *", ["00:30", "01:30", "02:30"]),
    ],
)
def test_each_run_happens_once_over_a_change_of_summer_time(
    clock: ScheduleClock, midnight, when, expected
) -> None:
    clock.at(midnight)
    clock.set(when, TimeZone="Europe/Berlin")
    for _ in range(18):
        clock.at(timedelta(minutes=10))
    assert clock.runs() == [(at, "started") for at in expected]
    assert Deployment.objects.count() == len(expected)


@pytest.mark.parametrize("back", [HOUR, 5 * HOUR])
def test_a_clock_that_goes_back_repeats_no_run(clock: ScheduleClock, back: timedelta) -> None:
    clock.set("0 13,14 * * *")
    clock.at(ONE)
    clock.at(ONE - back)
    while timezone.now() < ONE + HOUR:
        clock.at(HOUR / 2)
    assert clock.runs() == [("13:00", "started"), ("14:00", "started")]


def test_a_schedule_goes_on_after_a_wrong_date_was_corrected(clock: ScheduleClock) -> None:
    clock.set()
    clock.at(ONE + 10 * DAY)
    clock.at(BEGIN)
    clock.at(ONE + HOUR)
    assert clock.runs("%d %H:%M")[-1] == ("26 14:00", "started")


def test_time_marked_missed_under_a_wrong_date_still_gets_its_run(clock: ScheduleClock) -> None:
    clock.set()
    for moment in (ONE + 10 * DAY, BEGIN, ONE):
        clock.at(moment)
    assert clock.runs("%d %H:%M")[-1] == ("26 13:00", "started")


@pytest.mark.parametrize(
    ("if_missed", "expected"),
    [
        ("once", [("13:00", "missed"), ("15:00", "started")]),
        ("skip", [("13:00", "missed")]),
        ("all", [("13:00", "started"), ("14:00", "started"), ("15:00", "started")]),
    ],
)
def test_missed_runs_after_downtime_follow_the_catch_up_policy(
    clock: ScheduleClock, if_missed, expected
) -> None:
    clock.set(IfMissed=if_missed)
    for _ in range(4):
        clock.at(ONE + 2.5 * HOUR)
    assert clock.runs() == expected
    clock.at(ONE + 3 * HOUR)
    assert clock.runs()[len(expected) :] == [("16:00", "started")]


@pytest.mark.parametrize(
    ("if_running", "expected"),
    [
        ("skip", ["completed", "skipped", "skipped"]),
        ("queue", ["completed", "completed", "completed"]),
        ("replace", ["cancelled", "skipped", "completed"]),
    ],
)
def test_runs_of_one_schedule_never_overlap(clock: ScheduleClock, if_running, expected) -> None:
    clock.set(IfRunning=if_running, DeadlineSeconds=86_400)
    for hour in range(3):
        clock.at(ONE + hour * HOUR, work=False)
    assert Deployment.objects.count() == 1
    for _ in range(3):
        clock.at(timedelta(seconds=5))
    assert [run["State"] for run in reversed(clock.shown()["Runs"])] == expected


class Killed(BaseException):
    """The end of a worker: nothing catches it, and the database rolls its open transaction back."""


def test_a_worker_that_is_killed_at_any_write_leaves_one_run(clock: ScheduleClock) -> None:
    clock.set()
    for last in count():
        writes = count()

        def killing(execute, sql, params, many, context, writes=writes, last=last):
            if sql.startswith(("INSERT", "UPDATE", "RELEASE")) and next(writes) == last:
                raise Killed
            return execute(sql, params, many, context)

        with transaction.atomic():
            with suppress(Killed), connection.execute_wrapper(killing):
                clock.at(ONE, work=False)
                break
            clock.at(ONE, work=False)
            assert (clock.runs(), Deployment.objects.count()) == ([("13:00", "started")], 1), last
            transaction.set_rollback(True)
    assert last > 5


def test_concurrent_workers_create_only_one_deployment_per_run(clock: ScheduleClock, monkeypatch) -> None:
    clock.set()
    checked = checks.check_run_price

    def overtaken(*args):
        monkeypatch.setattr(checks, "check_run_price", checked)
        clock.at(ONE)
        return checked(*args)

    monkeypatch.setattr(checks, "check_run_price", overtaken)
    clock.at(ONE)
    assert (clock.runs(), Deployment.objects.count()) == ([("13:00", "started")], 1)


def test_the_sweep_wakes_a_worker_at_the_due_second(clock: ScheduleClock, monkeypatch) -> None:
    key, woken = clock.set()["Schedule"]["ID"], []
    monkeypatch.setattr(
        sweep, "enqueue_on_commit", lambda _, key, *, queue, after_s: woken.append((key, after_s))
    )
    for seconds in (-60, -2, 7):
        sweep.wake_due_schedules(ONE + timedelta(seconds=seconds))
    assert woken == [(key, 2), (key, 0)]


def test_paused_schedule_has_only_manual_runs(clock: ScheduleClock) -> None:
    clock.set()
    assert clock.scene.ask("schedule/pause", ID="nightly")["Next"] == []
    clock.at(ONE + HOUR / 2)
    assert clock.scene.ask("schedule/run", ID="nightly")["AskedBy"] == "alice"
    assert clock.scene.refusal("schedule/run", ID="nightly").code == "still_runs"
    clock.scene.ask("schedule/resume", ID="nightly")
    clock.at(timedelta(seconds=5))
    clock.at(ONE + HOUR)
    assert clock.runs() == [("13:30", "started"), ("14:00", "started")]


def test_old_runs_are_pruned_with_their_deployments_and_skips_evict_no_logs(
    clock: ScheduleClock, monkeypatch
) -> None:
    monkeypatch.setattr(runs, "NUMBERS", replace(NUMBERS, schedule_runs_kept=2))
    clock.set()
    for hour in range(8):
        clock.at(ONE + hour * HOUR, work=hour < 3)
    assert clock.runs() == [
        ("15:00", "started"),
        ("16:00", "started"),
        ("19:00", "skipped"),
        ("20:00", "skipped"),
    ]
    assert Deployment.objects.filter(delete_wanted=False).count() == 2


def test_deleting_a_schedule_deletes_ended_runs_and_detaches_running_ones(clock: ScheduleClock) -> None:
    clock.set()
    clock.at(ONE)
    clock.at(ONE + HOUR, work=False)
    running = clock.scene.ask("schedule/delete", ID="nightly")["Running"]
    assert list(clock.scene.ask("list")["Deployments"]) == running != []
    assert Deployment.objects.filter(delete_wanted=False).count() == 1
    assert not (Schedule.objects.exists() or ScheduleRun.objects.exists())


def test_run_that_causes_skipped_times_is_notified_once(clock: ScheduleClock) -> None:
    clock.set()
    for hour in range(4):
        clock.at(ONE + hour * HOUR, work=False)
    assert list(Notice.objects.values_list("title", flat=True)) == ["nightly skips its times"]


def test_run_of_usual_duration_is_not_considered_hung() -> None:
    assert not is_run_hung(3 * HOUR, [HOUR, 2 * HOUR]) and is_run_hung(5 * HOUR, [HOUR, 2 * HOUR])
