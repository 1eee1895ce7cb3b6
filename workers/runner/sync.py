"""The runner of a node. Each pass stores all new reports, reads the assignments, and begins the actions that are due.

The actions run side by side in threads, and a pass never waits for one. Only the worker that holds the node's lock has
a runner at work, so an instance needs no claim.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import cache, partial
from typing import Final
from uuid import UUID

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.apply import CLEAN_UP_TASK
from deployments.lifecycle.allocation.rules.assignments import (
    Assignment,
    EndedReport,
    ProgressReport,
    ReportReceipt,
)
from deployments.lifecycle.allocation.services.assignments import list_node_assignments
from deployments.lifecycle.allocation.services.lifecycle import select_allocation_relations
from deployments.lifecycle.allocation.services.reports import store_instance_reports
from deployments.lifecycle.allocation.services.wakeups import SYNC_TASK, wake_nodes
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.services.batches import run_batch_isolating_failures
from node.logger.rules.context import get_request_id
from node.selectors import get_local_node_ids
from node.wake import enqueue_now, format_node_queue
from node.workers.stopping import STOPPING
from workers.runner.advancing import DeploymentAdvancer
from workers.runner.job import InstanceWork, build_attempt_fields
from workers.runner.reconcile import ActionKind, NodeAction, NodeState, reconcile_node
from workers.runner.task import RunningAction
from workers.runtime.threads import Spawn, run_in_runner_pool

LIMITS: Final = {
    ActionKind.START: NUMBERS.starts_at_once,
    ActionKind.SETTLE: NUMBERS.steps_at_once,
    ActionKind.STOP: NUMBERS.ends_at_once,
    ActionKind.DRAIN: NUMBERS.ends_at_once,
}
# With more than a few actions under way, a pass waits a moment for the news of half of them: one for all costs less.
FEW: Final = 6
GATHER_S: Final = 1.0
# A pass comes slightly after the time that it waits for, because it reads the clock again.
LATE_S: Final = 0.02


class NodeRunner:
    """Makes a node do what its site wants. `spawn` does a piece of work in another thread."""

    def __init__(self, node_id: UUID, spawn: Spawn = run_in_runner_pool) -> None:
        self.node_id, self._spawn = node_id, spawn
        self.advance = DeploymentAdvancer(spawn, self._list_blocked_deployments).advance
        # All threads use these, under the lock of the bell.
        self._condition = threading.Condition()
        self._pending_events = 0
        self._syncing = False
        self._ended: set[str] = set()
        self._paused: list[tuple[NodeAction, datetime]] = []
        self._requests: dict[str, str] = {}  # by deployment, for the log lines of its actions
        # Only the thread that makes passes changes these.
        self._tasks: tuple[RunningAction, ...] = ()
        self._next_at: datetime | None = None
        self._alarm_at: datetime | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no action is under way."""
        return not self._tasks

    def load_assignments(self, ended: Collection[str], now: datetime) -> list[Assignment]:
        """Return what the site wants of the node."""
        return list_node_assignments(self.node_id, ended, now)

    def has_work(self) -> bool:
        """Say whether a pass may have something to do."""
        if self._tasks or self._ended:
            return True
        return any(assignment.due_at for assignment in self.load_assignments((), timezone.now()))

    def record_exits(self, execution_ids: Iterable[str]) -> None:
        """Note that executions have ended, or are gone."""
        with self._condition:
            self._ended.update(execution_ids)

    def retry(self, deployment_ids: Collection[str] | None = None) -> None:
        """End the pauses of the actions for these deployments, or of all."""
        with self._condition:
            self._requests |= dict.fromkeys(deployment_ids or (), get_request_id())
            self._paused = [
                (action, until)
                for action, until in self._paused
                if deployment_ids is not None and action.assignment.deployment_id not in deployment_ids
            ]

    def wake(self) -> None:
        """Ask for a pass. That costs no message while a task makes passes."""
        if not self._notify():
            enqueue_now(SYNC_TASK, queue=format_node_queue(self.node_id))

    def wake_without_broker(self) -> None:
        """Have a pass made, although no task may come."""
        self._spawn(self.sync)

    def sync(self) -> None:
        """Make passes until no action is under way. If another thread does that already, it gets the news."""
        with self._condition:
            if self._notify():
                return
            self._syncing = True
        try:
            while self._wait_for_events():
                self.run_pass()
        except BaseException:
            self._syncing = False  # the sweep begins again
            raise
        self._schedule_wakeup()

    def run_pass(self) -> None:
        """Store the new reports, close the actions that are done, and begin those that are due."""
        done = [task for task in self._tasks if task.done]
        changed = [task for task in self._tasks if task.report or task.job.progress != task.stored_progress]
        for task in run_batch_isolating_failures(self._store_reports, changed) if changed else ():
            task.discard_report()
        self._close_finished(done)
        self._next_at = None
        if not STOPPING.is_set():
            self._start_due_actions()

    def _notify(self) -> bool:
        """Tell the thread that makes passes of news. Return False if there is none."""
        with self._condition:
            self._pending_events += 1
            self._condition.notify()
            return self._syncing

    def _wait_for_events(self) -> bool:
        """Wait until the next pass is worth it. Return False if nothing is left to wait for."""
        with self._condition:
            self._syncing = bool(self._pending_events or self._tasks)
            if self._syncing:
                self._condition.wait_for(lambda: self._pending_events, self._seconds_to_next())
                self._condition.wait_for(lambda: 2 * self._pending_events >= len(self._tasks) - FEW, GATHER_S)
            self._pending_events = 0
            return self._syncing

    def _seconds_to_next(self) -> float | None:
        return max(0.0, (self._next_at - timezone.now()).total_seconds()) + LATE_S if self._next_at else None

    def _schedule_wakeup(self) -> None:
        """Send a message for the time at which the next action is due, unless the sweep or another one comes first."""
        after_s, next_at = self._seconds_to_next(), self._next_at
        if next_at is None or after_s is None or after_s > NUMBERS.sweep_pending_s + LATE_S:
            return
        if self._alarm_at is None or not timezone.now() < self._alarm_at <= next_at:
            self._alarm_at = next_at
            enqueue_now(SYNC_TASK, queue=format_node_queue(self.node_id), after_s=after_s)

    def _store_reports(self, tasks: Sequence[RunningAction]) -> None:
        """Store what these actions say, and let those go on that wait for it."""
        waiting = {task: task.report for task in tasks if task.report}
        progress_texts = {task: task.job.progress for task in tasks if task not in waiting}
        for task, report in waiting.items():
            task.removing = isinstance(report, EndedReport)
        progress = [
            ProgressReport(**build_attempt_fields(task.job.allocation), text=text)
            for task, text in progress_texts.items()
        ]
        receipts = store_instance_reports([*waiting.values(), *progress])
        for task, text in progress_texts.items():
            task.stored_progress = text
        for task, receipt in zip(waiting, receipts, strict=False):
            task.report, task.stored_progress, task.job.progress = None, "", ""
            task.job.has_news |= receipt.stored
            self._spawn(partial(task.context.run, self._resume_task, task, receipt))

    def _close_finished(self, done: Sequence[RunningAction]) -> None:
        """Forget actions that are done, and wake the engine for their deployments."""
        with self._condition:
            self._tasks = tuple(task for task in self._tasks if task not in done)
            for task in done:
                self._ended.update(task.job.ended)
                if task.job.pause_s:
                    self._paused.append((task.action, timezone.now() + timedelta(seconds=task.job.pause_s)))
                if task.job.pause_s and task.action.verb is ActionKind.COLLECT:
                    self._ended.add(task.action.assignment.execution_id)
        if removed := {task.job.allocation.deployment_id for task in done if task.removing}:
            # Another process may have ended one, and its clean-up has then found the execution in its network.
            ended_deployments = Deployment.objects.filter(
                pk__in=removed, status__in=states.TERMINAL
            ).order_by()
            wake_nodes(
                ((self.node_id, key) for key in ended_deployments.values_list("pk", flat=True)), CLEAN_UP_TASK
            )
        if changed := [
            task.job.allocation.deployment_id for task in done if task.job.has_news or task.removing
        ]:
            self._spawn(
                partial(
                    self.advance, changed, {task.job.allocation.deployment_id: task.request for task in done}
                )
            )

    def _list_blocked_deployments(self) -> set[str]:
        """Return the deployments that must not end yet: one that has ended leaves nothing on the machine."""
        return {task.job.allocation.deployment_id for task in self._tasks if task.removing}

    def _start_due_actions(self) -> None:
        now = timezone.now()
        with self._condition:
            self._paused = [(action, until) for action, until in self._paused if until > now]
            paused = {(action.verb, action.subject): until for action, until in self._paused}
            ended, requests = frozenset(self._ended), dict(self._requests)
        assignments = self.load_assignments(ended, now)
        under_way = {task.action: task for task in self._tasks}
        node = NodeState(limits=LIMITS, ended=ended, under_way=under_way, paused=paused)
        step = reconcile_node(assignments, node, now)
        for action in step.cancel:
            under_way[action].job.unwanted = True
        tasks = _build_tasks(step.begin, self._notify, requests)
        collected = {
            action.assignment.execution_id for action in step.begin if action.verb is ActionKind.COLLECT
        }
        with self._condition:
            self._ended -= collected | ended.difference(assignment.execution_id for assignment in assignments)
            self._tasks, self._next_at = (*self._tasks, *tasks), step.next_at
            # A request counts until its deployment is at rest, so also for the actions that follow a start.
            busy = {assignment.deployment_id for assignment in assignments if assignment.due_at}
            busy |= {task.job.allocation.deployment_id for task in self._tasks}
            for key in requests.keys() - busy:
                if self._requests.get(key) == requests[key]:
                    del self._requests[key]
        for task in tasks:
            self._spawn(partial(task.context.run, self._resume_task, task, None))

    def _resume_task(self, task: RunningAction, receipt: ReportReceipt | None) -> None:
        task.resume(receipt)
        self._notify()


def _build_tasks(
    actions: Sequence[NodeAction], notify: Callable[[], object], requests: Mapping[str, str]
) -> list[RunningAction]:
    """Return a task for each action whose instance is still in the same attempt."""
    unended = Allocation.objects.exclude(status__in=states.ALLOCATION_TERMINAL).order_by()
    rows = (
        select_allocation_relations(unended).in_bulk([action.assignment.key for action in actions])
        if actions
        else {}
    )
    return [
        RunningAction(
            action, InstanceWork(row, notify, progress=row.progress), requests.get(row.deployment_id, "")
        )
        for action in actions
        if (row := rows.get(action.assignment.key)) and row.execution_id == action.assignment.execution_id
    ]


@cache
def get_node_runner(node_id: UUID) -> NodeRunner:
    """Return the runner of a node in this process."""
    return NodeRunner(node_id)


def get_local_runner() -> NodeRunner:
    """Return the runner of the node for which this process acts."""
    return get_node_runner(get_local_node_ids()[0])
