"""Read when an ensemble runs, how long an allocation may run, and how often it may be restarted."""

from __future__ import annotations

from collections.abc import Callable, Collection

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble import fragments
from deployments.spec.ensemble.members.fields import Fields, Shape, read_duration
from deployments.spec.ensemble.model import (
    COMPLETED,
    CONDITIONS,
    READY_WHEN,
    STARTED,
    AllocationSpec,
    AllocationType,
    IfMissed,
    IfRunning,
    RestartSpec,
    Timing,
)
from node.periodic.hours import Hours
from node.periodic.rules import Recurrence, zone_named

MEMBERS: fragments.Schema = {
    "max": fragments.COUNT | {"description": "restarts within the time; one more escalates"},
    "within": fragments.duration("the time in which they count"),
    "backoff": fragments.duration("the pause before the first; doubled each time"),
    "backoff_max": fragments.duration("the longest pause"),
}
SCHEMA = fragments.members(MEMBERS, "how often it may be started again")
RESTART = Shape(
    "restart",
    MEMBERS.keys(),
    hints={"policy": "`restart` limits how often; `failure_recovery` decides whether to restart"},
)
TIMING: fragments.Schema = {
    "schedule": fragments.text(
        'deploy it anew at these times: a cron line, or an interval such as "every 1h"'
    ),
    "hours": fragments.text('run its services only in these hours, such as "mon-fri 08:00-18:00"'),
    "time_zone": fragments.text("of schedule and hours, such as Europe/Berlin") | {"default": "UTC"},
    "if_running": fragments.one_of(
        tuple(map(str, IfRunning)), "a run is due while the last one runs", "skip"
    ),
    "if_missed": fragments.one_of(tuple(map(str, IfMissed)), "runs were due while the site was down", "once"),
}
MAX_RESTARTS = 1_000_000
MAX_RETRY = 1_000


def read_restart(top: Fields) -> RestartSpec | None:
    """Return the limit of restarts and the pauses before them, or None if there is no `restart`."""
    restart = top.child("restart", RESTART)
    if restart is None:
        return None

    def duration(key: str, default_s: float, *, zero: bool = False) -> int:
        found = read_duration(restart, key, example="10s or 5m", zero=zero)
        return int(default_s * 1e9) if found is None else found

    backoff = duration("backoff", NUMBERS.allocation_backoff_s, zero=True)
    longest = duration("backoff_max", max(NUMBERS.allocation_backoff_max_s, backoff / 1e9), zero=True)
    if longest < backoff:
        restart.error("backoff_max", "backoff_max is shorter than backoff", "the longest pause, such as 1m")
    return RestartSpec(
        max=restart.integer("max", 0, MAX_RESTARTS, default=NUMBERS.allocation_restarts_max),
        within_ns=duration("within", NUMBERS.allocation_restarts_within_s),
        backoff_ns=backoff,
        backoff_max_ns=longest,
    )


def read_retry(top: Fields, kind: str) -> int:
    """Return how often a failed task runs again."""
    retry = top.integer("retry", 0, MAX_RETRY)
    if retry and kind == AllocationType.SERVICE:
        top.error("retry", "a service is not retried", "retry is for tasks; write `restart: {max: ..}`")
    return retry


def read_wait_for(top: Fields) -> dict[str, str]:
    """Return the allocations that this one waits for, each with its condition."""
    names = [name for name, _, _ in top.names("wait_for")]
    listed = top.child("wait_for", Shape("wait_for", frozenset(names))) if names else None
    if listed is None:
        return {}
    hint = f"one of: {', '.join(CONDITIONS)}"
    return {name: listed.choice(name, CONDITIONS, STARTED, required=hint) for name in names}


def read_ready_when(top: Fields, kind: str) -> str:
    """Return whether dependents wait for the start of the allocation or for its end."""
    found = top.choice("ready_when", READY_WHEN, STARTED)
    if found == COMPLETED and kind == AllocationType.SERVICE:
        top.error("ready_when", "a service does not complete", "write `type: task`, or a `healthcheck`")
    return found


def read_max_runtime(top: Fields) -> int:
    """Return the longest running time in nanoseconds, 0 for any."""
    return read_duration(top, "max_runtime", example="2h or 7d") or 0


def read_timing(top: Fields, allocations: Collection[AllocationSpec]) -> Timing:
    """Return the root members that say when an ensemble runs."""

    def read(key: str, parse: Callable[[str], object]) -> str:
        text = top.text(key)
        try:
            if text.strip():
                parse(text)
        except Refusal as refusal:
            top.error(key, refusal.detail, refusal.hint)
        return text

    found = Timing(
        schedule=read("schedule", Recurrence.parse),
        hours=read("hours", Hours.parse),
        time_zone=read("time_zone", zone_named),
        if_running=IfRunning(top.choice("if_running", list(IfRunning), IfRunning.SKIP)),
        if_missed=IfMissed(top.choice("if_missed", list(IfMissed), IfMissed.ONCE)),
    )
    if found.hours and found.schedule:
        top.error("hours", "an ensemble has `hours` or a `schedule`, not both", "a cron line can name hours")
    elif found.hours and allocations and all(spec.type == AllocationType.TASK for spec in allocations):
        top.error("hours", "hours are for services, and this has only tasks", 'write `schedule: "0 8 * * *"`')
    return found
