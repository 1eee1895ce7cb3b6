"""Reads from the codes and fields of a job's timeline why it waited. Events of releases before 0.6 have none."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from capabilities.rules.statements import Statement
from deployments.jobs.rules.periods import Machine, Period, PeriodState, ReasonChange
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
