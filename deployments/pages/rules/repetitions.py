"""Leaves out the timeline events that only repeat another. Programs still get every change of the status."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, Protocol, TypeVar

from deployments.rules.events import EventKind

_SUMMARY: Final = re.compile(
    "1 allocation started|starting 1 allocation|all allocations have completed|everything is (up|stopped)"
)


class WordedEvent(Protocol):
    """The fields of an event that this module reads."""

    @property
    def kind(self) -> str:
        """One of `EventKind`."""

    @property
    def text(self) -> str:
        """The line of the timeline."""


Event = TypeVar("Event", bound=WordedEvent)


def drop_repeated_events(events: Iterable[Event], *, has_one_allocation: bool) -> list[Event]:
    """Return the events, oldest first, without the changes of the status that add nothing to their causes."""
    kept: list[Event] = []
    cause_kinds: set[str] = set()  # what has happened since the last change of the status
    seen_texts: set[str] = set()
    for event in events:
        text = event.text.removeprefix("stopping: ")
        if event.kind == EventKind.START:
            seen_texts.clear()
        if event.kind != EventKind.STATUS:
            kept.append(event)
            cause_kinds.add(event.kind)
            seen_texts.add(text)
            continue
        repeats_text = text in seen_texts or seen_texts.issuperset(text.split("; "))
        repeats_request = text == "shutting down" and EventKind.SHUTDOWN in cause_kinds
        sums_up_one = has_one_allocation and EventKind.ALLOCATION in cause_kinds and _SUMMARY.fullmatch(text)
        if not (repeats_request or sums_up_one or repeats_text):
            kept.append(event)
        if text != event.text:  # the final status gives the reason for stopping again
            seen_texts.add(text)
        cause_kinds.clear()
    return kept
