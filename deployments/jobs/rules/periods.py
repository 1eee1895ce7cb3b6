"""Divides the life of a job into periods of running and of waiting, and lays them out as strips."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from operator import attrgetter
from typing import Final

from capabilities.rules.statements import Statement
from deployments.queue.statements import LeftQueue, Queued
from deployments.rules.failures import WRITTEN_OFF, Cause
from deployments.rules.states import TERMINAL
from deployments.statements.absences import ServicesWrittenOff, SiteCountsAsLost, WaitingForMachine
from deployments.statements.attempts import (
    AttemptFailed,
    ServiceFinished,
    ServiceKilled,
    ServicePending,
    ServiceStarted,
    ServiceStopped,
)
from deployments.statements.availability import (
    LendingSiteReturned,
    LendingSiteShutDown,
    ServicesReachable,
    ServicesUnreachable,
)
from deployments.statements.pauses import DeploymentPaused, ServicesPaused
from deployments.statements.replacement import ServicesRetired

WIDTH: Final = 1000
TICK_COUNT: Final = 3
LATEST_COUNT: Final = 20
DATES_FROM_S: Final = 3600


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


# An attempt with one of these causes has ended with its machine, which may be long before anybody noticed.
MACHINE_OFF_CAUSES: Final = frozenset({Cause.ENGINE_RESTARTED, Cause.CUT_OFF})
# An attempt with one of these causes counts as ended, although its machine has not said so.
NO_CONTACT_CAUSES: Final = frozenset({*WRITTEN_OFF, Cause.UNCONFIRMED, Cause.ABANDONED})
ABSENCES: Final = (PeriodState.MACHINE_OFF, PeriodState.NO_CONTACT)
_MACHINE_REASONS: Final = (*ABSENCES, PeriodState.EVICTED)


@dataclass(frozen=True, slots=True)
class TimelineEvent:
    """An event, with the cause of an attempt's end or the deployment's new status if it has one."""

    at: datetime
    statement: Statement
    cause: str | None = None
    new_status: str | None = None


def iter_reason_changes(event: TimelineEvent) -> Iterator[ReasonChange]:
    """Yield the reasons to wait that begin or end with an event."""
    at = event.at
    if event.new_status:
        has_ended = event.new_status in TERMINAL
        yield ReasonChange(at, PeriodState.STOPPED, applies=has_ended)
        if has_ended:
            yield ReasonChange(at, PeriodState.QUEUED, applies=False)
    match event.statement:
        case Queued() | LeftQueue() as statement:
            yield ReasonChange(at, PeriodState.QUEUED, applies=isinstance(statement, Queued))
        case ServiceStarted():
            yield from (ReasonChange(at, reason, applies=False) for reason in _MACHINE_REASONS)
        case WaitingForMachine(machine=machine, since=since):
            yield ReasonChange(since, PeriodState.NO_CONTACT, machines=(machine,))
        case ServicesUnreachable(machine=machine):
            yield ReasonChange(at, PeriodState.NO_CONTACT, machines=(machine,), ends_run=True)
        case LendingSiteShutDown(machines=machines) | SiteCountsAsLost(machines=machines):
            yield ReasonChange(at, PeriodState.NO_CONTACT, machines=machines)
        case ServicesReachable(machine=machine):
            yield from end_absences(at, (machine,))
        case LendingSiteReturned(machines=machines):
            yield from end_absences(at, machines)
        case ServicesPaused() | DeploymentPaused() | ServicesRetired() | ServicesWrittenOff() as statement:
            yield from _explain_end(at, statement.cause, statement.machines)
        case AttemptFailed() | ServiceStopped() | ServicePending() as statement:
            yield from _explain_end(at, event.cause, (statement.machine,))


def end_absences(at: datetime, machines: tuple[str, ...]) -> list[ReasonChange]:
    """Return the changes for machines that answer again."""
    return [ReasonChange(at, reason, applies=False, machines=machines) for reason in ABSENCES]


def _explain_end(at: datetime, cause: str | None, machines: tuple[str, ...]) -> Iterator[ReasonChange]:
    if cause == Cause.EVICTED:
        yield ReasonChange(at, PeriodState.EVICTED, machines=machines, ends_run=True)
    elif cause in MACHINE_OFF_CAUSES:
        yield ReasonChange(at, PeriodState.MACHINE_OFF, machines=machines, ends_run=True)
    elif cause in NO_CONTACT_CAUSES:
        yield ReasonChange(at, PeriodState.NO_CONTACT, machines=machines, ends_run=True)


def iter_ended_local_runs(events: Iterable[TimelineEvent]) -> Iterator[Period]:
    """Yield the runs on this site's machines whose start and end are both on the timeline."""
    starts: dict[str, datetime] = {}
    for event in events:
        machines: tuple[str, ...] = ()
        match event.statement:
            case ServiceStarted(machine=machine, is_remote=False):
                starts[machine] = event.at
            case AttemptFailed() | ServiceStopped() | ServiceKilled() | ServiceFinished() as statement:
                machines = (statement.machine,)
            case ServicesWrittenOff() as statement:
                machines = statement.machines
        for machine in machines:
            if start := starts.pop(machine, None):
                yield Period(PeriodState.RUNNING, start, event.at, Machine(machine))


@dataclass(frozen=True, slots=True)
class Strip:
    """A machine, and for each state an SVG path in a box that is `WIDTH` wide and 1 high."""

    machine: Machine
    paths: dict[PeriodState, str]
    running_s: float


@dataclass(frozen=True, slots=True)
class StripChart:
    """The strips, the times below them except the last, the seconds of each state, and the newest periods."""

    strips: list[Strip]
    ticks: list[datetime]
    end: datetime
    shows_dates: bool
    totals: list[tuple[PeriodState, float]]
    latest: list[Period]


def build_strip_chart(job: JobPeriods) -> StripChart | None:
    """Return the chart of a job that has run. The wait for its first start is drawn on its first machine."""
    first_machine = next((period.machine for period in job.periods if period.machine), None)
    if first_machine is None:
        return None
    start, end = job.periods[0].start, max(period.end for period in job.periods)
    total_s = max((end - start).total_seconds(), 0.001)
    by_machine: dict[Machine, list[Period]] = defaultdict(list)
    for period in job.periods:
        by_machine[period.machine or first_machine].append(period)
    return StripChart(
        strips=[_build_strip(machine, periods, start, total_s) for machine, periods in by_machine.items()],
        ticks=[start + (end - start) * number / TICK_COUNT for number in range(TICK_COUNT)],
        end=end,
        shows_dates=total_s >= DATES_FROM_S,
        totals=[(state, seconds) for state in PeriodState if (seconds := job.sum_seconds(state))],
        latest=list(reversed(job.periods[-LATEST_COUNT:])),
    )


def _build_strip(machine: Machine, periods: list[Period], start: datetime, total_s: float) -> Strip:
    boxes: dict[PeriodState, list[str]] = defaultdict(list)
    for period in periods:
        left, right = (WIDTH * (at - start).total_seconds() / total_s for at in (period.start, period.end))
        boxes[period.state].append(f"M{left:.1f} 0H{right:.1f}V1H{left:.1f}z")
    paths = {state: "".join(state_boxes) for state, state_boxes in boxes.items()}
    return Strip(machine, paths, JobPeriods(tuple(periods)).running_s)
