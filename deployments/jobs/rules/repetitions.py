"""Leaves out the timeline events that only repeat another. Programs still get every change of the status."""

from collections.abc import Iterable
from typing import Final, Protocol

from capabilities.rules.statements import Statement
from deployments.rules.events import EventKind
from deployments.rules.failures import Cause
from deployments.statements.attempts import AttemptFailed
from deployments.statements.failures import EndCause, ServiceFailed, StoppedByLender
from deployments.statements.lists import split_reasons
from deployments.statements.status import (
    EverythingFinished,
    EverythingStarted,
    EverythingStopped,
    EverythingUp,
    Starting,
    Stopping,
)

# Changes of the status that only sum up what the services have done.
_SUMMARIES: Final = (EverythingStarted, Starting, EverythingUp, EverythingFinished, EverythingStopped)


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
