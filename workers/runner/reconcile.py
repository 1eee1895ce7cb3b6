"""The step of a node: it compares what the site wants with what the node knows, and says what to begin. It is pure.

An instance has at most one action at a time, so no two threads ever race for it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence, Set
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Final

from capabilities.rules.supplies import Holder, Holdings
from deployments.lifecycle.allocation.rules.assignments import Assignment, DesiredAction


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
# Verbs that share threads. Neither a hanging pull nor a `drain_period` of an hour therefore delays a stop.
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
    """Something that the node does in one of its threads. Every action may be repeated."""

    verb: ActionKind
    assignment: Assignment

    @property
    def subject(self) -> str:
        """The instance or the deployment on which it works."""
        return self.assignment.deployment_id if self.verb is ActionKind.SETTLE else self.assignment.key

    @property
    def holder(self) -> Holder:
        """Whose part of its lane it takes. The jobs of a site must end soon after their lease, so they share one."""
        return self.assignment.holder[: None if LANES[self.verb] is ActionKind.START else 1]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeState:
    """The knowledge of a node. It goes with its worker, and the next one learns the ends from its executors."""

    limits: Mapping[ActionKind, int]  # of each lane
    ended: Set[str] = frozenset()  # executions that have ended, or are gone
    under_way: Collection[NodeAction] = ()
    paused: Mapping[tuple[ActionKind, str], datetime] = field(
        default_factory=dict
    )  # until then, by verb and subject


@dataclass(frozen=True, slots=True)
class NodeStep:
    """The actions to begin, those under way that are no longer wanted, and when time alone makes the next one due."""

    begin: Sequence[NodeAction] = ()
    cancel: Sequence[NodeAction] = ()
    next_at: datetime | None = None


def reconcile_node(assignments: Sequence[Assignment], node: NodeState, now: datetime) -> NodeStep:
    """Return the next step of a node. Earlier assignments go first, as far as their holders have room."""
    busy = {action.subject for action in node.under_way}
    lanes = defaultdict[ActionKind, Holdings](Holdings)
    for action in node.under_way:
        lanes[LANES[action.verb]].add(action.holder)
    ending = _compute_lowest_ended_levels(assignments, node)
    begin, later = [], []
    for assignment in assignments:
        has_ended = assignment.running and assignment.execution_id in node.ended
        action = NodeAction(
            ActionKind.COLLECT if has_ended else ACTION_BY_DESIRED_STATE[assignment.wish], assignment
        )
        due_at = now if has_ended else assignment.due_at
        if due_at is None or action.subject in busy or assignment.key in busy:
            continue
        # One of its dependencies has ended, too. Once that is stored, the site says whose turn it is.
        lowest = ending.get(assignment.deployment_id, assignment.level)
        if action.verb is ActionKind.START and assignment.restarting and lowest < assignment.level:
            continue
        due_at = max(due_at, node.paused.get((action.verb, action.subject), due_at))
        if due_at > now:
            later.append(due_at)
        elif (lane := lanes[LANES[action.verb]]).has_capacity(action.holder, node.limits[LANES[action.verb]]):
            lane.add(action.holder)
            busy.add(action.subject)
            begin.append(action)
    wanted = {
        assignment.key
        for assignment in assignments
        if assignment.wish in (DesiredAction.PREPARE, DesiredAction.START)
    }
    starts = (action for action in node.under_way if LANES[action.verb] is ActionKind.START)
    return NodeStep(
        begin, [action for action in starts if action.subject not in wanted], min(later, default=None)
    )


def _compute_lowest_ended_levels(assignments: Sequence[Assignment], node: NodeState) -> dict[str, int]:
    """Return for each deployment the lowest level with an execution whose end is known here, and not stored yet."""
    collected = {
        action.assignment.execution_id for action in node.under_way if action.verb is ActionKind.COLLECT
    }
    levels: dict[str, int] = {}
    for assignment in assignments:
        if assignment.running and (
            assignment.execution_id in node.ended or assignment.execution_id in collected
        ):
            lowest_so_far = levels.get(assignment.deployment_id, assignment.level)
            levels[assignment.deployment_id] = min(lowest_so_far, assignment.level)
    return levels
