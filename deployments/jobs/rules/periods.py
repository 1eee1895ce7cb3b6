"""Divides the life of a job into periods of running and of waiting."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from operator import attrgetter
from typing import Final


class PeriodState(StrEnum):
    """The state of a job in a period. If several apply, the first one counts."""

    RUNNING = "running"
    STOPPED = "stopped"
    MACHINE_OFF = "machine_off"
    NO_CONTACT = "no_contact"  # the job may have run
    EVICTED = "evicted"
    QUEUED = "queued"
    WAITING = "waiting"  # for a start or a move, or for an unknown reason

    @property
    def label(self) -> str:
        """The state as people read it."""
        return _LABELS[self]


_LABELS: Final = {
    PeriodState.RUNNING: "running",
    PeriodState.STOPPED: "stopped",
    PeriodState.MACHINE_OFF: "the machine was off",
    PeriodState.NO_CONTACT: "no contact with the machine",
    PeriodState.EVICTED: "its owner used the machine",
    PeriodState.QUEUED: "in the queue",
    PeriodState.WAITING: "starting or waiting",
}
_WAITING_STATES: Final = set(PeriodState) - {PeriodState.RUNNING, PeriodState.STOPPED, PeriodState.NO_CONTACT}


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine, and the name of its site, which is empty for this site."""

    name: str
    site_name: str = ""


@dataclass(frozen=True, slots=True)
class Period:
    """A time in which a job did one thing. `machine` is where it ran or had run last; None before its first start."""

    state: PeriodState
    start: datetime
    end: datetime
    machine: Machine | None

    @property
    def seconds(self) -> float:
        """Its length."""
        return (self.end - self.start).total_seconds()


@dataclass(frozen=True, slots=True)
class ReasonChange:
    """The moment from which a reason to wait applies, or no longer does.

    It concerns a job that ran last on one of `machines`, or any job if none are named. `ends_run` marks a reason that
    has ended the run before it, however late this site learned of it.
    """

    at: datetime
    reason: PeriodState
    applies: bool = True
    machines: tuple[str, ...] = ()
    ends_run: bool = False


@dataclass(frozen=True, slots=True)
class JobPeriods:
    """The periods of a job, the oldest first. Runs overlap only if a job was moved away from a silent machine."""

    periods: tuple[Period, ...]

    @property
    def started_at(self) -> datetime | None:
        """When the job first ran."""
        return next((period.start for period in self.periods if period.state is PeriodState.RUNNING), None)

    @property
    def ended_at(self) -> datetime | None:
        """The end of the last period."""
        return max((period.end for period in self.periods), default=None)

    @property
    def running_s(self) -> float:
        """For how long it ran, on all machines together."""
        return self.sum_seconds(PeriodState.RUNNING)

    @property
    def waiting_s(self) -> float:
        """For how long it was meant to run, and is known not to have run."""
        return sum(map(self.sum_seconds, _WAITING_STATES))

    @property
    def stopped_s(self) -> float:
        """For how long it had ended, before somebody started it again."""
        return self.sum_seconds(PeriodState.STOPPED)

    @property
    def unknown_s(self) -> float:
        """For how long this site does not know whether it ran."""
        return self.sum_seconds(PeriodState.NO_CONTACT)

    def sum_seconds(self, state: PeriodState) -> float:
        """Return the time that the job has spent in a state."""
        return sum(period.seconds for period in self.periods if period.state is state)


def build_periods(
    runs: Iterable[Period], changes: Iterable[ReasonChange], since: datetime, until: datetime
) -> JobPeriods:
    """Return the runs from `since` to `until`, and the time between them divided by the reasons to wait."""
    # The event that explains the end of the last run may be written after the end of the job.
    last_moment = until - timedelta.resolution
    ordered_changes = sorted(
        (
            replace(change, at=min(change.at, last_moment)) if change.ends_run else change
            for change in changes
        ),
        key=attrgetter("at"),
    )
    periods: list[Period] = []
    last_run: Period | None = None
    for run in sorted(runs, key=attrgetter("start")):
        # The clock of another site may differ a little.
        start, end = (min(max(moment, since), until) for moment in (run.start, max(run.start, run.end)))
        periods += _explain_gap(last_run, ordered_changes, since, start)
        periods.append(replace(run, start=start, end=end))
        if last_run is None or end >= last_run.end:
            last_run = periods[-1]
    periods += _explain_gap(last_run, ordered_changes, since, until)
    return JobPeriods(tuple(_join_neighbours(periods)))


def _explain_gap(
    last_run: Period | None, changes: Sequence[ReasonChange], since: datetime, end: datetime
) -> Iterator[Period]:
    """Yield the periods from the end of a run to `end`. Reasons from before the start of that run are over."""
    start, machine = (last_run.end, last_run.machine) if last_run else (since, None)
    first = bisect_left(changes, last_run.start if last_run else since, key=attrgetter("at"))
    relevant = [
        replace(change, at=min(change.at, start)) if change.ends_run else change
        for change in changes[first : bisect_left(changes, end, key=attrgetter("at"))]
        if not change.machines or (machine and machine.name in change.machines)
    ]
    reasons = {PeriodState.WAITING}
    for change in sorted(relevant, key=attrgetter("at")):
        if change.at > start:
            yield Period(_choose_reason(reasons), start, change.at, machine)
            start = change.at
        if change.applies:
            reasons.add(change.reason)
        else:
            reasons.discard(change.reason)
    if end > start:
        yield Period(_choose_reason(reasons), start, end, machine)


def _choose_reason(reasons: set[PeriodState]) -> PeriodState:
    return next(state for state in PeriodState if state in reasons)


def _join_neighbours(periods: Iterable[Period]) -> list[Period]:
    joined: list[Period] = []
    for period in periods:
        last = joined[-1] if joined else None
        if last and (last.state, last.machine) == (period.state, period.machine) and last.end >= period.start:
            joined[-1] = replace(last, end=max(last.end, period.end))
        else:
            joined.append(period)
    return joined


def cut_out(run: Period, gaps: Iterable[tuple[datetime, datetime]]) -> Iterator[Period]:
    """Yield the parts of a run that lie outside of `gaps`, which are in order."""
    start = run.start
    for gap_start, gap_end in gaps:
        if start < gap_start < run.end:
            yield replace(run, start=start, end=gap_start)
        if gap_start < run.end:
            start = max(start, gap_end)
    if start < run.end:
        yield replace(run, start=start)
