"""Words a timeline for people: without repeated events, and in simpler terms for a job with one container."""

import dataclasses
from collections.abc import Iterable
from typing import Any, Final, Protocol

from capabilities.rules.statements import Statement
from deployments.results.statements import ResultsStored
from deployments.rules.events import EventKind
from deployments.rules.failures import WRITTEN_OFF, Cause
from deployments.statements import absences, attempts, pauses, placement, replacement, requests, status
from deployments.statements.attempts import AttemptFailed
from deployments.statements.failures import EndCause, EndedWithAgreement, ServiceFailed, StoppedByLender
from deployments.statements.lists import format_names, split_reasons
from deployments.statements.service_notices import ServiceNotice
from deployments.statements.status import (
    EverythingFinished,
    EverythingStarted,
    EverythingStopped,
    EverythingUp,
    Starting,
    Stopping,
)
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.formats import format_time_span

JOB: Final = "the job"
# Steps that only matter between several services or machines. The lines around them say what has come of them.
_INNER_STEPS: Final = (
    attempts.ServicePrepared,
    status.CapacityReserved,
    status.EverythingStarted,
    status.EverythingUp,
    status.PartlyStartedAgain,
    status.ReservingCapacity,
    status.SomeServicesFailed,
    status.Starting,
)
# After these ends there is nothing left to stop, and an earlier line has given the cause.
_ALREADY_ENDED: Final = (Cause.STOPPED_THERE, *WRITTEN_OFF)

# Changes of the status that only sum up what the services have done.
_SUMMARIES: Final = (EverythingStarted, Starting, EverythingUp, EverythingFinished, EverythingStopped)


def describe_job_events[Event: TimelineEvent](events: Iterable[Event]) -> dict[Event, str]:
    """Return the events that say something new, oldest first, each with its sentence."""
    sentences: dict[Event, str] = {}
    previous = ""
    was_refused = False
    for event in drop_repeated_events(events, has_one_allocation=True):
        statement = event.statement
        sentence = describe_job_event(statement)
        if isinstance(statement, attempts.AttemptFailed):
            was_refused = statement.end.cause is Cause.REFUSED
        elif isinstance(statement, placement.MachinesChosen | requests.DeploymentStartRequested):
            was_refused = False
        # An attempt that never began has nothing to stop, and hands back the results that it was given.
        repeats_results = isinstance(statement, ResultsStored) and sentence in sentences.values()
        if was_refused and (repeats_results or isinstance(statement, replacement.ServicesRetired)):
            continue
        if isinstance(statement, EndedWithAgreement) and statement.detail in sentences.values():
            sentence = f"{JOB} can no longer run on {statement.machine}"
        if sentence and sentence != previous:
            sentences[event] = previous = sentence
    return sentences


def describe_job_event(event: Statement) -> str:
    """Return the sentence of an event, or an empty text if a person would leave the event out."""
    match event:
        case placement.MachinesChosen(machines=machines):
            return f"preparing to start on {format_names(machines)}"
        case placement.WaitingForBids(sites=sites):
            return f"waiting for an answer from {format_names(sites)}"
        case attempts.ServicePending(machine=machine, is_restart=True):
            return f"preparing to start on {machine}"
        case attempts.ServicePending(machine=machine, progress=progress):
            return f"on {machine}: {progress}" if progress else ""
        case attempts.ServiceStarted():
            return str(dataclasses.replace(event, service=JOB, is_remote=True))
        case attempts.ServiceStopped() | status.EverythingStopped():
            return f"{JOB} stopped"
        case attempts.ServiceFinished(before=None) | status.EverythingFinished():
            return f"{JOB} finished"
        case attempts.AttemptFailed(machine=machine, end=EndCause(cause=Cause.REFUSED, detail=detail)):
            return f"{machine} did not start {JOB}" + (f": {detail}" if detail else "")
        case attempts.AttemptFailed(end=end):
            return str(dataclasses.replace(event, service=JOB, is_remote=end.cause is Cause.STOPPED_THERE))
        case absences.SiteCountsAsLost(site=site, reason=absences.SiteSilent(silent_s=silent_s)):
            return f"{site} has not answered for {format_time_span(silent_s)}"
        case absences.StopWaitsForSite(site=site):
            return f"{site} does not answer, and will be told to stop {JOB} as soon as it does"
        case absences.ServicesWrittenOff(reason=reason):
            return describe_job_event(reason)
        case replacement.ServicesRetired(reason=replacement.VersionChanged()):
            return f"{JOB} was changed, so it starts again"
        case replacement.ServicesRetired(cause=cause) if cause in _ALREADY_ENDED:
            return ""
        case pauses.DeploymentPaused():
            return f"{JOB} is paused"
        case requests.StopRequested(person=person):
            return f"{person} asked to stop it"
        case ResultsStored(size_bytes=size_bytes, left_out=left_out):
            return "; ".join([f"its results were saved ({format_byte_size(size_bytes)})", *left_out])
        case ServiceNotice(notice=notice):
            return describe_job_event(notice)
        case status.Stopping(failure=None):
            return ""
    return "" if isinstance(event, _INNER_STEPS) else str(_rename_service(event))


def _rename_service(value: Any) -> Any:
    """Return a statement, or a part of one, in which the only service is called "the job"."""
    if isinstance(value, tuple):
        return tuple(map(_rename_service, value))
    if not dataclasses.is_dataclass(value) or isinstance(value, type):
        return value
    names = {"service": JOB, "services": (JOB,)}
    fields = {
        field.name: names.get(field.name) or _rename_service(getattr(value, field.name))
        for field in dataclasses.fields(value)
    }
    return dataclasses.replace(value, **fields)


class TimelineEvent(Protocol):
    """The fields of an event that this module reads."""

    @property
    def kind(self) -> str:
        """One of `EventKind`."""

    @property
    def statement(self) -> Statement:
        """The event with its typed fields."""


def drop_repeated_events[Event: TimelineEvent](
    events: Iterable[Event], *, has_one_allocation: bool
) -> list[Event]:
    """Return the events, oldest first, without the changes of the status that add nothing to their causes."""
    kept: list[Event] = []
    cause_kinds: set[str] = set()  # what has happened since the last change of the status
    seen_facts: set[Statement] = set()
    for event in events:
        statement = event.statement
        facts = list_stated_facts(statement)
        if event.kind == EventKind.START:
            seen_facts.clear()
        if event.kind != EventKind.STATUS:
            kept.append(event)
            cause_kinds.add(event.kind)
            seen_facts |= facts
            continue
        repeats_request = statement == Stopping() and EventKind.SHUTDOWN in cause_kinds
        sums_up_one = has_one_allocation and EventKind.ALLOCATION in cause_kinds and _is_summary(statement)
        if not (repeats_request or sums_up_one or facts <= seen_facts):
            kept.append(event)
        if isinstance(statement, Stopping) and statement.failure:  # the final status gives that failure again
            seen_facts |= facts
        cause_kinds.clear()
    return kept


def _is_summary(statement: Statement) -> bool:
    return isinstance(statement, _SUMMARIES) and statement != Starting(is_again=True)


def list_stated_facts(statement: Statement) -> set[Statement]:
    """Return what an event says, in a form that is the same for a service's event and for a change of the status."""
    if isinstance(statement, Stopping) and statement.failure:
        statement = statement.failure
    return set(map(_normalize_fact, split_reasons(statement)))


def _normalize_fact(fact: Statement) -> Statement:
    if isinstance(fact, AttemptFailed | ServiceFailed):
        return ServiceFailed(fact.service, EndCause(fact.end.cause))
    if isinstance(fact, StoppedByLender):
        return ServiceFailed(fact.service, EndCause(Cause.STOPPED_THERE))
    return fact
