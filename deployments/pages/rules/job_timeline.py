"""Words the timeline of a job with one container. Its owner knows nothing of services, bids or reservations."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from typing import Any, Final

from capabilities.rules.statements import Statement
from deployments.pages.rules.repetitions import Event, drop_repeated_events
from deployments.statements import attempts, pauses, placement, requests, status
from deployments.statements.lists import format_names
from deployments.statements.results import ResultsStored
from deployments.statements.service_notices import ServiceNotice
from node.machine.rules.quantities import format_byte_size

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


def describe_job_events(events: Iterable[Event]) -> dict[Event, str]:
    """Return the events that say something new, oldest first, each with its sentence."""
    sentences: dict[Event, str] = {}
    previous = ""
    for event in drop_repeated_events(events, has_one_allocation=True):
        if (sentence := describe_job_event(event.statement)) and sentence != previous:
            sentences[event] = previous = sentence
    return sentences


def describe_job_event(event: Statement) -> str:
    """Return the sentence of an event, or an empty text if a person would leave the event out."""
    match event:
        case placement.MachinesChosen(machines=machines):
            return f"preparing to start on {format_names(machines)}"
        case placement.WaitingForBids(sites=sites):
            return f"waiting for an answer from {format_names(sites)}"
        case attempts.ServicePending(machine=machine, progress=progress):
            return f"on {machine}: {progress}" if progress else ""
        case attempts.ServiceStarted():
            return str(dataclasses.replace(event, service=JOB, is_remote=True))
        case attempts.ServiceStopped() | status.EverythingStopped():
            return f"{JOB} stopped"
        case attempts.ServiceFinished(before=None) | status.EverythingFinished():
            return f"{JOB} finished"
        case attempts.AttemptFailed():
            return str(dataclasses.replace(event, service=JOB, is_remote=False))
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
