"""Checks needs before and after a command, and names the work that has lost something."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence, Set
from dataclasses import dataclass
from functools import partial
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.snapshot import cache_reads
from deployments.models import Array, Deployment, Schedule
from deployments.secrets.users import classify_consumer, filter_visible_consumers
from deployments.versions.pending_work import PlannedWork, list_pending_work, list_stopped_work
from node.actors.impact import Recheck

WatchedWork = Deployment | Schedule | Array
# Returns why a need is not met, or raises Refusal. It reads anew whatever a command may change.
NeedCheck = Callable[[], str | None]
NAMED_MAX: Final = 50


@dataclass(frozen=True, slots=True)
class Need:
    """One thing that a piece of work needs."""

    work: WatchedWork
    check: NeedCheck

    def find_problem(self) -> str:
        """Return why it is not met now; empty if it is."""
        try:
            return self.check() or ""
        except Refusal as refusal:
            return refusal.detail


NeedFinder = Callable[[], Iterable[Need]]


def for_pending_work(list_checks: Callable[[PlannedWork], Iterable[NeedCheck]]) -> NeedFinder:
    """Turn a function that lists the checks of one piece of work into a finder for all pending work."""
    return lambda: (Need(work.by, check) for work in list_pending_work() for check in list_checks(work))


def for_stopped_work(list_checks: Callable[[PlannedWork], Iterable[NeedCheck]]) -> NeedFinder:
    """Turn such a function into a finder for the stopped deployments."""
    return lambda: (Need(work.by, check) for work in list_stopped_work() for check in list_checks(work))


def start_needs_watch(finders: Sequence[NeedFinder], caller: Identity) -> Recheck | None:
    """Note the needs that are met now, and return the function that reports those which no longer are."""
    with cache_reads():
        met = [need for find_needs in finders for need in find_needs() if not need.find_problem()]
    if not met:
        return None
    # The command may delete the work, or end the caller's right to see it.
    visible = set(filter_visible_consumers(caller, [need.work for need in met]))
    return partial(_report_losses, met, visible)


def _report_losses(needs: Sequence[Need], visible: Set[WatchedWork]) -> list[str]:
    problems = defaultdict[WatchedWork, list[str]](list)
    with cache_reads():
        for need in needs:
            if (problem := need.find_problem()) and problem not in problems[need.work]:
                problems[need.work].append(problem)
    named = [work for work in problems if work in visible]
    lines = [f"{describe_work(work)}: {'; '.join(problems[work])}" for work in named[:NAMED_MAX]]
    if len(named) > NAMED_MAX:
        lines.append(f"and {len(named) - NAMED_MAX} more")
    if hidden := len(problems) - len(named):
        lines.append(f"this affects {hidden} of the deployments, schedules and arrays that you may not see")
    return lines


def describe_work(work: WatchedWork) -> str:
    """Return how a warning names work, such as `the sleeping deployment lab of alice`."""
    state = f"{_describe_state(work)} " if isinstance(work, Deployment) else ""
    return f"the {state}{classify_consumer(work)} {work.name} of {work.owner}"


def _describe_state(deployment: Deployment) -> str:
    if deployment.paused:
        return "sleeping" if deployment.sleeping else "paused"
    if deployment.expected_to_run:
        return "waiting"
    return "stopped" if deployment.stopping else "ended"
