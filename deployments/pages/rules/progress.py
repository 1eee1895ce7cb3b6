"""The progress of a deployment for its page: five steps with durations, and the timeline."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from deployments.rules import states
from deployments.rules.events import EventKind

STEPS = ("Preparing", "Bids", "Committing", "Provisioning", "Running")
# The words of the steps on a page.
TITLES = dict(zip(STEPS, ("Checking", "Finding a machine", "Reserving", "Starting", "Running"), strict=True))
_REACHED: dict[str, int] = {
    states.PREPARING: 0,
    states.COMMITTING: 2,
    states.PROVISIONING: 3,
    states.RUNNING: 4,
    states.UPDATING: 4,
    states.SHUTTING_DOWN: 4,
    states.COMPLETED: 4,
}


class TimelineEvent(Protocol):
    """The members of an event that this module reads."""

    at: datetime
    kind: str
    data: dict[str, object]


@dataclass(frozen=True, slots=True)
class LaunchStep:
    """One step. Its `state` is done, active, failed or waiting; `seconds` is None until it begins."""

    number: int
    name: str
    state: str
    note: str = ""
    seconds: float | None = None

    @property
    def title(self) -> str:
        """The words of the step on a page."""
        return TITLES[self.name]


def compute_step_start_times(
    created: datetime, bids_at: datetime | None, events: Sequence[TimelineEvent]
) -> list[datetime | None]:
    """Return when each step began. A repeated step counts from its last start, and all after a new start."""
    start_times: list[datetime | None] = [created, bids_at, None, None, None]
    for event in events:
        if event.kind == EventKind.STATUS and event.data.get("from") in states.TERMINAL:
            start_times = [
                event.at,
                bids_at if bids_at and bids_at > event.at else event.at,
                event.at,
                None,
                None,
            ]
        target = event.data.get("to") if event.kind == EventKind.STATUS else None
        if target == states.COMMITTING:
            start_times[2] = event.at
        elif target == states.PROVISIONING:
            start_times[3] = event.at
        elif target == states.RUNNING:
            start_times[4] = event.at
    return start_times


def build_launch_steps(
    *,
    status: str,
    created: datetime,
    bids_at: datetime | None,
    ended: datetime | None,
    events: Sequence[TimelineEvent],
    notes: dict[str, str],
    now: datetime,
) -> list[LaunchStep]:
    """Return the five steps. In a failed deployment, the last step that began is the failed one."""
    start_times = compute_step_start_times(created, bids_at, events)
    over = status in states.TERMINAL
    reached = max(index for index, at in enumerate(start_times) if at is not None)
    if status in _REACHED and status not in {states.COMPLETED, states.SHUTTING_DOWN}:
        reached = max(_REACHED[status], min(reached, 1) if status == states.PREPARING else 0)
    result = []
    for index, name in enumerate(STEPS):
        at = start_times[index]
        if index > reached or (at is None and index >= reached):
            state = "active" if index == reached else "waiting"
        elif index < reached:
            state = "done"
        elif status == states.FAILED:
            state = "failed"
        else:
            state = "done" if status in {states.RUNNING, states.COMPLETED} else "active"
        following = next(
            (later for later in start_times[index + 1 :] if later is not None and at and later >= at), None
        )
        end = following or (ended if over else now)
        seconds = (
            (end - at).total_seconds() if at is not None and end is not None and index <= reached else None
        )
        result.append(LaunchStep(index + 1, name, state, notes.get(name, ""), seconds))
    return result


@dataclass(frozen=True, slots=True)
class TimelineLine:
    """One line of the timeline: an event, its sentence, the time since the submission, and a colour."""

    event: TimelineEvent
    text: str
    offset: str
    colour: str


_COLOURS: dict[str, str] = {states.FAILED: "red", states.RUNNING: "green", states.COMPLETED: "green"}


def build_timeline(created: datetime, sentences: Iterable[tuple[TimelineEvent, str]]) -> list[TimelineLine]:
    """Return the lines of the timeline, oldest first."""
    lines = []
    for event, text in sentences:
        after = max(0.0, (event.at - created).total_seconds())
        target = str(event.data.get("to", ""))
        bad = event.data.get("status") == "failed" or "fail" in event.kind
        colour = _COLOURS.get(target) or ("red" if bad else "blue")
        if event.data.get("status") in {"running", "completed"}:
            colour = "green"
        lines.append(TimelineLine(event, text, f"+{after:.1f} s" if after < 100 else "", colour))
    return lines
