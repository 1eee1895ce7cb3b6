"""Compares a node's desired and actual state, and decides which actions to start or cancel. No side effects.

An instance has at most one action at a time, so no two threads ever race for it.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence, Set
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Final

from capabilities.rules.supplies import Holder, Holdings
from deployments.allocations.rules.assignments import Assignment, DesiredAction


class ActionKind(StrEnum):
    """The kinds of actions on an instance."""

    PREPARE = "prepare"
    START = "start"
    SETTLE = "settle"  # find out which instances of its deployment are up
    STOP = "stop"
    DRAIN = "drain"  # let it finish its connections, and then stop it
    COLLECT = "collect"  # store the end of an execution, and remove it


ACTION_BY_DESIRED_STATE: Final = {
    DesiredAction.PREPARE: ActionKind.PREPARE,
    DesiredAction.START: ActionKind.START,
    DesiredAction.RUN: ActionKind.SETTLE,
    DesiredAction.STOP: ActionKind.STOP,
    DesiredAction.DRAIN: ActionKind.DRAIN,
}
# A lane is a thread limit that some kinds of action share. Separate lanes keep a hanging image pull or a long
# `drain_period` from delaying a stop.
LANES: Final = {
    ActionKind.PREPARE: ActionKind.START,
    ActionKind.START: ActionKind.START,
    ActionKind.SETTLE: ActionKind.SETTLE,
    ActionKind.STOP: ActionKind.STOP,
    ActionKind.DRAIN: ActionKind.DRAIN,
    ActionKind.COLLECT: ActionKind.STOP,
}


@dataclass(frozen=True, slots=True)
class NodeAction:
    """An idempotent operation that the node runs in a thread."""

    kind: ActionKind
    assignment: Assignment

    @property
    def subject(self) -> str:
        """The id of the instance or deployment that the action applies to."""
        return self.assignment.deployment_id if self.kind is ActionKind.SETTLE else self.assignment.key

    @property
    def lane(self) -> ActionKind:
        """The lane whose thread limit applies to this action."""
        return LANES[self.kind]

    @property
    def holder(self) -> Holder:
        """Whose fair share of the lane this action counts against: `(owner,)` or `(owner, person)`."""
        if self.lane is ActionKind.START:
            return self.assignment.holder
        # Another site's jobs must all stop soon after their lease ends, so its share is not divided by person.
        return self.assignment.holder[:1]  # the owner alone


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeState:
    """A node's in-memory state. After a restart, the worker rebuilds `ended` from its executors."""

    limits: Mapping[ActionKind, int]  # maximum concurrent actions per lane
    ended: Set[str] = frozenset()  # executions that have ended, or are gone
    in_progress: Collection[NodeAction] = ()
    # (kind, subject) -> the earliest time at which that action may be retried
    paused: Mapping[tuple[ActionKind, str], datetime] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class NodeStep:
    """The actions to start, the running actions to cancel, and the time at which the next action is due."""

    to_start: Sequence[NodeAction] = ()
    to_cancel: Sequence[NodeAction] = ()
    next_at: datetime | None = None


def reconcile_node(assignments: Sequence[Assignment], node: NodeState, now: datetime) -> NodeStep:
    """Return a node's next step. Earlier assignments go first, within each holder's share of the lane."""
    busy_subjects = {action.subject for action in node.in_progress}
    lane_usage = defaultdict[ActionKind, Holdings](Holdings)
    for action in node.in_progress:
        lane_usage[action.lane].add(action.holder)
    ended_levels = _compute_lowest_ended_levels(assignments, node)
    to_start = []
    future_due_times = []
    for assignment in assignments:
        action = NodeAction(ACTION_BY_DESIRED_STATE[assignment.wish], assignment)
        due_at = assignment.due_at
        if assignment.running and assignment.execution_id in node.ended:
            action = NodeAction(ActionKind.COLLECT, assignment)
            due_at = now
        if due_at is None or action.subject in busy_subjects or assignment.key in busy_subjects:
            continue
        has_ended_dependency = ended_levels.get(assignment.deployment_id, assignment.level) < assignment.level
        if action.kind is ActionKind.START and assignment.restarting and has_ended_dependency:
            # Wait until that exit is stored, so that the site can restart both in dependency order.
            continue
        if paused_until := node.paused.get((action.kind, action.subject)):
            due_at = max(due_at, paused_until)
        if due_at > now:
            future_due_times.append(due_at)
        elif lane_usage[action.lane].has_capacity(action.holder, node.limits[action.lane]):
            lane_usage[action.lane].add(action.holder)
            busy_subjects.add(action.subject)
            to_start.append(action)
    return NodeStep(
        to_start=to_start,
        to_cancel=_list_obsolete_starts(assignments, node),
        next_at=min(future_due_times, default=None),
    )


def _list_obsolete_starts(assignments: Sequence[Assignment], node: NodeState) -> list[NodeAction]:
    """Return the running starts and preparations that are no longer assigned."""
    desired_keys = {
        assignment.key
        for assignment in assignments
        if assignment.wish in (DesiredAction.PREPARE, DesiredAction.START)
    }
    starts = [action for action in node.in_progress if action.lane is ActionKind.START]
    return [action for action in starts if action.subject not in desired_keys]


def _compute_lowest_ended_levels(assignments: Sequence[Assignment], node: NodeState) -> dict[str, int]:
    """Return, per deployment, the lowest dependency level that has an exit which is not stored yet."""
    being_collected = {
        action.assignment.execution_id for action in node.in_progress if action.kind is ActionKind.COLLECT
    }
    levels: dict[str, int] = {}
    for assignment in assignments:
        if assignment.running and (
            assignment.execution_id in node.ended or assignment.execution_id in being_collected
        ):
            lowest_so_far = levels.get(assignment.deployment_id, assignment.level)
            levels[assignment.deployment_id] = min(lowest_so_far, assignment.level)
    return levels
