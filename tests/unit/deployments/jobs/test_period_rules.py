"""How runs and timeline events become the periods and the strips of a job. Times are hours since its submission."""

import random
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest

from capabilities.rules.statements import PlainText
from deployments.jobs.rules.periods import (
    Machine,
    Period,
    PeriodState,
    ReasonChange,
    TimelineEvent,
    build_periods,
    build_strip_chart,
    iter_reason_changes,
)
from deployments.queue.statements import LeftQueue, Queued
from deployments.rules.failures import Cause
from deployments.statements.absences import WaitingForMachine
from deployments.statements.attempts import ServiceStopped
from deployments.statements.availability import LendingSiteReturned, LendingSiteShutDown
from deployments.statements.pauses import DeploymentPaused
from deployments.statements.status import EverythingStopped, Starting

PAUSED = DeploymentPaused(("main",), ("pc",), Cause.EVICTED)
SHUT_DOWN, RETURNED = LendingSiteShutDown("home", ("pc",)), LendingSiteReturned("home", ("pc",))


def at(hour):
    return datetime(2027, 1, 1, tzinfo=UTC) + timedelta(hours=hour)


def make_run(start, end, machine="pc"):
    return Period(PeriodState.RUNNING, at(start), at(end), Machine(machine))


def build(runs, *events, until=10):
    changes = [
        change for hour, *facts in events for change in iter_reason_changes(TimelineEvent(at(hour), *facts))
    ]
    return build_periods(runs, changes, at(0), at(until))


def list_ends(job):
    return [(period.state, (period.end - at(0)) / timedelta(hours=1)) for period in job.periods]


@pytest.mark.parametrize(
    ("events", "gap"),
    [
        pytest.param([(1.9, PAUSED)], [("evicted", 8)], id="eviction announced before the end"),
        pytest.param(
            [(7, ServiceStopped("main", "pc"), "evicted")], [("evicted", 8)], id="eviction heard late"
        ),
        pytest.param(
            [(2, PAUSED), (4, SHUT_DOWN), (6, RETURNED)],
            [("evicted", 4), ("no_contact", 6), ("evicted", 8)],
            id="switched off during an eviction",
        ),
        pytest.param(
            [(3, WaitingForMachine("pc", at(2), is_announced=False)), (7, RETURNED)],
            [("no_contact", 7), ("waiting", 8)],
            id="power cut",
        ),
        pytest.param(
            [
                (2, EverythingStopped(), None, "Completed"),
                (5, Starting(), None, "Preparing"),
                (6, Queued(())),
            ],
            [("stopped", 5), ("waiting", 6), ("queued", 8)],
            id="stopped and queued again",
        ),
        pytest.param([(1, SHUT_DOWN), (1.5, RETURNED)], [("waiting", 8)], id="site restarted while it ran"),
        pytest.param([(3, LendingSiteShutDown("other", ("tower",)))], [("waiting", 8)], id="another machine"),
        pytest.param(
            [(2, PlainText("paused: main"), "evicted")], [("waiting", 8)], id="event of release 0.5"
        ),
    ],
)
def test_gap_between_two_runs_gets_its_reasons_from_the_events(events, gap):
    job = build([make_run(0, 2), make_run(8, 10)], *events)

    assert list_ends(job) == [("running", 2), *gap, ("running", 10)]
    assert (job.running_s, job.waiting_s + job.stopped_s + job.unknown_s) == (4 * 3600, 6 * 3600)


def test_write_off_that_is_recorded_after_the_end_explains_the_last_gap():
    job = build([make_run(0, 2)], (10.1, ServiceStopped("main", "pc"), "agreement_ended"))

    assert list_ends(job) == [("running", 2), ("no_contact", 10)]


def test_reason_of_one_gap_does_not_explain_the_next():
    job = build([make_run(0, 2), make_run(4, 6)], (2, PAUSED))

    assert list_ends(job) == [("running", 2), ("evicted", 4), ("running", 6), ("waiting", 10)]


def test_queue_before_the_first_start_has_no_machine_and_is_drawn_on_the_first_one():
    job = build([make_run(3, 5), make_run(5, 10, "tower")], (0, Queued(())), (3, LeftQueue(1)))

    first, second = build_strip_chart(job).strips
    assert (job.periods[0].state, job.periods[0].machine, job.started_at) == ("queued", None, at(3))
    assert first.paths == {"queued": "M0.0 0H300.0V1H0.0z", "running": "M300.0 0H500.0V1H300.0z"}
    assert (second.machine.name, second.running_s) == ("tower", 5 * 3600)


def test_job_that_never_ran_has_no_start_and_no_chart():
    job = build([], (0, Queued(())))

    assert (job.started_at, job.waiting_s, build_strip_chart(job)) == (None, 10 * 3600, None)


def test_job_that_ran_twice_at_once_shows_both_runs_and_no_wait():
    job = build([make_run(0, 10), make_run(4, 6, "tower")])

    assert (job.running_s, job.waiting_s) == (12 * 3600, 0)


@pytest.mark.parametrize("seed", range(10))
def test_periods_of_a_week_with_hundreds_of_interruptions_cover_it_exactly(seed):
    chance = random.Random(seed)
    hours = sorted(chance.uniform(0, 168) for _ in range(1000))
    spans = list(zip(hours[::2], hours[1::2], strict=True))
    runs = [make_run(start, end, chance.choice(["pc", "tower"])) for start, end in spans]
    reasons = [PeriodState.EVICTED, PeriodState.MACHINE_OFF, PeriodState.STOPPED, PeriodState.QUEUED]
    changes = [
        ReasonChange(
            at(chance.uniform(-1, 169)),
            chance.choice(reasons),
            chance.random() < 0.6,
            ends_run=chance.random() < 0.3,
        )
        for _ in range(2000)
    ]

    job = build_periods(runs, changes, at(0), at(168))

    assert (job.periods[0].start, job.periods[-1].end) == (at(0), at(168))
    assert all(earlier.end == later.start for earlier, later in pairwise(job.periods))
    assert [period for period in job.periods if period.state == "running"] == runs
