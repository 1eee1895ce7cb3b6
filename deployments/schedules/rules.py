"""Decides which due times get a run, and whether the price of a run needs its owner."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import islice
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from deployments.ensemble.model import AllocationType, Ensemble, IfMissed, IfRunning, Timing
from deployments.rules.states import RunState
from deployments.schedules.statements import PreviousRunUnfinished, RunsMissed, TooManyRunsWaiting
from node.periodic.rules import Recurrence, parse_time_zone
from node.profile.rules.money import HourlyTotal, Money

# As in Debian's cron, a clock that goes back further has been corrected, and its new time counts at once.
CORRECTION: Final = timedelta(hours=3)
DUE_AT: Final = "DMS_SCHEDULED_AT"
# The words for the choices of a schedule. The first of each is the default.
CHOICES: Final = {
    "if_running": {
        IfRunning.SKIP: "Skip the new run",
        IfRunning.QUEUE: "Start it after the last one",
        IfRunning.REPLACE: "Stop the last one",
    },
    "if_missed": {
        IfMissed.ONCE: "Run once",
        IfMissed.SKIP: "Wait for the next time",
        IfMissed.ALL: "Run for each missed time",
    },
}
_TICK: Final = timedelta(microseconds=1)


@dataclass(frozen=True, slots=True)
class DueRun:
    """A row to write for a due time. A missed one stands for all missed times up to the next row."""

    at: datetime
    state: RunState
    reason: Statement | None = None


def parse_valid_recurrence(timing: Timing) -> Recurrence:
    """Return the times of a schedule; raise Refusal if they are unclear or too frequent."""
    recurrence = Recurrence.parse(timing.schedule, timing.time_zone)
    if 0 < recurrence.every_s < NUMBERS.schedule_every_min_s:
        hint = f"choose at least {NUMBERS.schedule_every_min_s:g}s, or run a service that loops"
        raise Refusal(
            "invalid_schedule", f"{recurrence.text} is too often: each run is a deployment", hint=hint
        )
    return recurrence


def has_same_times(written: Timing, stored: Timing) -> bool:
    """Say whether the times in an ensemble's text are still those of its schedule."""
    if not written.schedule:
        return False
    recurrence = Recurrence.parse(written.schedule, written.time_zone)
    return replace(written, schedule=recurrence.text, time_zone=recurrence.zone) == stored


def format_times_in_zone(moments: Iterable[datetime], zone: str) -> list[tuple[datetime, str]]:
    """Return each moment with its text by the clock of a time zone: "Sun 28 Mar 2027, 03:00 CEST"."""
    local = (moment.astimezone(parse_time_zone(zone)) for moment in moments)
    return [
        (
            moment,
            f"{moment:%a} {moment.day} {moment:%b %Y, %H:%M}{f'{moment::%S}' * bool(moment.second)} {moment:%Z}",
        )
        for moment in local
    ]


def compute_due_runs(
    timing: Timing, first: datetime, now: datetime, *, running: bool, waiting: int
) -> list[DueRun]:
    """Return the rows for the due times from `first` up to `now`, the oldest first.

    `running`: an earlier run has not ended. `waiting`: so many wait for their start.
    """
    recurrence = Recurrence.parse(timing.schedule, timing.time_zone)
    last = recurrence.find_latest_due(first, now) or first
    late = now - last > timedelta(seconds=NUMBERS.schedule_late_s)
    free_slots = max(0, NUMBERS.schedule_waiting_max - waiting)
    if timing.if_missed is IfMissed.ALL and (late or last > first):
        wanted = _list_latest_times(recurrence, first, last, free_slots)
    elif timing.if_missed is IfMissed.SKIP and late:
        wanted = []
    else:
        return [
            *_build_missed_runs(recurrence, first, [last], last),
            _decide_single_run(timing, last, running or waiting > 0, free_slots),
        ]
    return [
        *_build_missed_runs(recurrence, first, wanted, last),
        *(DueRun(at, RunState.WAITING) for at in wanted),
    ]


def _decide_single_run(timing: Timing, at: datetime, busy: bool, free_slots: int) -> DueRun:
    if busy and timing.if_running is IfRunning.SKIP:
        return DueRun(at, RunState.SKIPPED, PreviousRunUnfinished())
    if not free_slots and timing.if_running is IfRunning.QUEUE:
        return DueRun(at, RunState.SKIPPED, TooManyRunsWaiting(NUMBERS.schedule_waiting_max))
    return DueRun(at, RunState.WAITING)


def _list_latest_times(
    recurrence: Recurrence, first: datetime, last: datetime, maximum: int
) -> list[datetime]:
    times: list[datetime] = []
    at: datetime | None = last
    while at is not None and len(times) < maximum:
        times.append(at)
        at = recurrence.find_latest_due(first - _TICK, at - _TICK) if at > first else None
    return times[::-1]


def _build_missed_runs(
    recurrence: Recurrence, first: datetime, wanted: Sequence[datetime], last: datetime
) -> list[DueRun]:
    until = wanted[0] - _TICK if wanted else last
    if until < first:
        return []
    maximum = 1_000
    more = sum(1 for _ in islice(recurrence.iter_due_between(first, until), maximum))
    return [DueRun(first, RunState.MISSED, RunsMissed(later_count=more, is_count_cut=more == maximum))]


def is_run_hung(lasted: timedelta, earlier: Iterable[timedelta]) -> bool:
    """Say whether a run has lasted for a minute, and twice as long as any completed one before it."""
    return lasted > max([timedelta(minutes=1), *(2 * duration for duration in earlier)])


def describe_price_excess(
    total: HourlyTotal, limit: Money | None, agreed_limit: str, agreed: HourlyTotal
) -> str:
    """Return why a run is too dear; empty if it is not. An agreement holds until the limit changes."""
    if (
        limit is None
        or not total.is_above_limit(limit)
        or (agreed_limit == str(limit) and not total.exceeds(agreed))
    ):
        return ""
    return f"it costs {total.words}; the owner's limit is {limit.words} an hour"


def list_endless_services(ensemble: Ensemble, timing: Timing) -> list[str]:
    """Return the services that keep a run from ever ending, so that no further run would start."""
    if ensemble.max_runtime_ns or timing.if_running is IfRunning.REPLACE:
        return []
    awaited = {name for spec in ensemble.allocations.values() for name in spec.depends_on}
    return [
        name
        for name, spec in ensemble.allocations.items()
        if spec.type == AllocationType.SERVICE
        and not spec.max_runtime_ns
        and (not spec.may_complete or name in awaited)
    ]
