"""A node's main loop. Each pass stores new reports, loads the assignments, and starts the actions that are due.

Actions run concurrently in threads, and a pass never waits for one. Only the worker that holds the node's lock runs
this loop, so instances need no locks of their own.
"""

import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import Final
from uuid import UUID

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.assignments import (
    Assignment,
    EndedReport,
    ProgressReport,
    ReportReceipt,
)
from deployments.allocations.services.assignments import list_node_assignments
from deployments.allocations.services.lifecycle import select_allocation_relations
from deployments.allocations.services.reports import store_instance_reports
from deployments.allocations.services.wakeups import SYNC_TASK, wake_nodes
from deployments.engine.apply import CLEAN_UP_TASK
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.progress import NO_PROGRESS, Progress, parse_progress_kind
from deployments.services.batches import run_batch_isolating_failures
from node.logger.rules.context import get_request_id
from node.selectors import get_local_node_ids
from node.wake import enqueue_now, format_node_queue
from node.workers.stopping import STOPPING
from workers.runner import readiness, start_actions, stop_actions
from workers.runner.action import ActionSteps, RunningAction, build_attempt_fields
from workers.runner.advancing import DeploymentAdvancer
from workers.runner.reconcile import ActionKind, NodeAction, NodeState, reconcile_node
from workers.runtime.threads import Spawn, run_in_runner_pool

ACTIONS: Final[Mapping[ActionKind, Callable[[RunningAction], ActionSteps | None]]] = {
    ActionKind.PREPARE: start_actions.prepare_instance,
    ActionKind.START: start_actions.start_instance,
    ActionKind.SETTLE: readiness.record_ready_instances,
    ActionKind.STOP: stop_actions.stop_instance,
    ActionKind.DRAIN: stop_actions.stop_instance,
    ActionKind.COLLECT: stop_actions.collect_exited_instance,
}
LIMITS: Final = {
    ActionKind.START: NUMBERS.starts_at_once,
    ActionKind.SETTLE: NUMBERS.steps_at_once,
    ActionKind.STOP: NUMBERS.ends_at_once,
    ActionKind.DRAIN: NUMBERS.ends_at_once,
}
# With more running actions than this, a pass waits up to BATCH_WAIT_S for events from about half of them, because
# storing reports in one batch is cheaper.
BATCH_THRESHOLD: Final = 6
BATCH_WAIT_S: Final = 1.0
# Added to timeouts, so that the awaited action is already due when the pass reads the clock.
TIMER_SLACK_S: Final = 0.02


class NodeRunner:
    """Brings a node to its desired state. `spawn` runs a callable in another thread."""

    def __init__(self, node_id: UUID, spawn: Spawn = run_in_runner_pool) -> None:
        self.node_id = node_id
        self._spawn = spawn
        self.advance = DeploymentAdvancer(spawn, self._list_blocked_deployments).advance
        # Shared between threads, and guarded by `_condition`.
        self._condition = threading.Condition()
        self._pending_events = 0
        self._syncing = False
        self._ended: set[str] = set()
        self._paused: list[tuple[NodeAction, datetime]] = []
        self._request_ids: dict[str, str] = {}  # deployment id -> request id, for logging
        # Written only by the thread in `sync`. `_actions` is replaced, never mutated, so other threads can read
        # it without the lock.
        self._actions: tuple[RunningAction, ...] = ()
        self._next_at: datetime | None = None
        self._wakeup_at: datetime | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no action is running."""
        return not self._actions

    def load_assignments(self, ended: Collection[str], now: datetime) -> list[Assignment]:
        """Return the desired state of the node's instances."""
        return list_node_assignments(self.node_id, ended, now)

    def has_work(self) -> bool:
        """Return whether a pass may have something to do."""
        if self._actions or self._ended:
            return True
        return any(assignment.due_at for assignment in self.load_assignments((), timezone.now()))

    def record_exits(self, execution_ids: Iterable[str]) -> None:
        """Record that executions have ended, or are gone."""
        with self._condition:
            self._ended.update(execution_ids)

    def retry(self, deployment_ids: Collection[str] | None = None) -> None:
        """Make the postponed actions of these deployments due again. None means all deployments."""
        with self._condition:
            self._request_ids |= dict.fromkeys(deployment_ids or (), get_request_id())
            if deployment_ids is None:
                self._paused = []
                return
            self._paused = [
                (planned, until)
                for planned, until in self._paused
                if planned.assignment.deployment_id not in deployment_ids
            ]

    def wake(self) -> None:
        """Request a pass. Enqueue a Celery task only if the loop is not already running."""
        if not self._notify():
            enqueue_now(SYNC_TASK, queue=format_node_queue(self.node_id))

    def wake_without_broker(self) -> None:
        """Run the loop in a thread, for when the broker cannot deliver tasks."""
        self._spawn(self.sync)

    def sync(self) -> None:
        """Run passes until no action is left. If another thread is already doing so, notify it and return."""
        with self._condition:
            # Test and set `_syncing` under one (reentrant) lock, so that only one thread enters the loop.
            if self._notify():
                return
            self._syncing = True
        try:
            while self._wait_for_events():
                self.run_pass()
        except BaseException:
            self._syncing = False  # the next sweep restarts the loop
            raise
        self._schedule_wakeup()

    def run_pass(self) -> None:
        """Store new reports, remove finished actions, and start those that are due."""
        # List the finished actions first. One that finishes later stays for the next pass, so its final progress
        # text is stored before it is removed.
        done = [action for action in self._actions if action.done]
        changed = [
            action for action in self._actions if action.report or action.progress != action.stored_progress
        ]
        if changed:
            failed = run_batch_isolating_failures(self._store_reports, changed)
            for action in failed:
                action.discard_report()
        self._close_finished(done)
        self._next_at = None
        if not STOPPING.is_set():
            self._start_due_actions()

    def _notify(self) -> bool:
        """Signal an event to the loop, and return whether the loop is running."""
        with self._condition:
            self._pending_events += 1
            self._condition.notify()
            return self._syncing

    def _wait_for_events(self) -> bool:
        """Block until the next pass should run. Return False if there are no events and no running actions."""
        with self._condition:
            # Decide to exit under the lock: a concurrent `wake` is either counted here, or sees that the loop has
            # stopped and enqueues a task.
            self._syncing = bool(self._pending_events or self._actions)
            if self._syncing:
                self._condition.wait_for(lambda: self._pending_events, self._compute_wait_s())
                self._condition.wait_for(self._has_enough_events, BATCH_WAIT_S)
            self._pending_events = 0
            return self._syncing

    def _has_enough_events(self) -> bool:
        """Return whether enough events are pending for a batch. The caller holds `_condition`."""
        actions_over_threshold = len(self._actions) - BATCH_THRESHOLD
        return self._pending_events >= actions_over_threshold / 2

    def _compute_wait_s(self) -> float | None:
        """Return the seconds until the next action is due, or None if none is scheduled."""
        if self._next_at is None:
            return None
        remaining_s = (self._next_at - timezone.now()).total_seconds()
        return max(0.0, remaining_s) + TIMER_SLACK_S

    def _schedule_wakeup(self) -> None:
        """Enqueue a delayed task for the next due action, unless the sweep or an earlier task will cover it."""
        after_s = self._compute_wait_s()
        next_at = self._next_at
        if next_at is None or after_s is None or after_s > NUMBERS.sweep_pending_s + TIMER_SLACK_S:
            return
        has_earlier_wakeup = self._wakeup_at is not None and timezone.now() < self._wakeup_at <= next_at
        if not has_earlier_wakeup:
            self._wakeup_at = next_at
            enqueue_now(SYNC_TASK, queue=format_node_queue(self.node_id), after_s=after_s)

    def _store_reports(self, actions: Sequence[RunningAction]) -> None:
        """Store the actions' reports and progress texts, and resume the actions that wait for a receipt."""
        waiting = {action: action.report for action in actions if action.report}
        progress_by_action = {action: action.progress for action in actions if action not in waiting}
        # Block the deployment before the exit is stored, or the engine could end it while the execution still
        # exists.
        for action, report in waiting.items():
            action.removing = isinstance(report, EndedReport)
        progress = [
            ProgressReport(**build_attempt_fields(action.allocation), text=current.text, kind=current.kind)
            for action, current in progress_by_action.items()
        ]
        receipts = store_instance_reports([*waiting.values(), *progress])
        for action, current in progress_by_action.items():
            action.stored_progress = current
        # The receipts are in report order. The extra ones belong to progress reports, which nothing waits for.
        for action, receipt in zip(waiting, receipts, strict=False):
            action.report = None
            action.stored_progress = NO_PROGRESS
            action.progress = NO_PROGRESS
            action.needs_advance |= receipt.stored
            self._spawn(partial(self._resume_action, action, receipt))

    def _close_finished(self, done: Sequence[RunningAction]) -> None:
        """Remove finished actions, and have the engine advance their deployments."""
        with self._condition:
            self._actions = tuple(action for action in self._actions if action not in done)
            for action in done:
                self._ended.update(action.ended)
                if action.pause_s:
                    self._paused.append((action.planned, timezone.now() + timedelta(seconds=action.pause_s)))
                if action.pause_s and action.planned.kind is ActionKind.COLLECT:
                    # Restore the exit, so that the postponed collection is retried.
                    self._ended.add(action.planned.assignment.execution_id)
        if removed := {action.allocation.deployment_id for action in done if action.removing}:
            # If another process has already ended the deployment, its clean-up found the network still in use by
            # this execution. Repeat the clean-up.
            ended_deployments = Deployment.objects.filter(
                pk__in=removed, status__in=states.TERMINAL
            ).order_by()
            wake_nodes(
                ((self.node_id, key) for key in ended_deployments.values_list("pk", flat=True)), CLEAN_UP_TASK
            )
        changed = [
            action.allocation.deployment_id for action in done if action.needs_advance or action.removing
        ]
        if changed:
            request_ids = {action.allocation.deployment_id: action.request_id for action in done}
            self._spawn(partial(self.advance, changed, request_ids))

    def _list_blocked_deployments(self) -> set[str]:
        """Return the deployments that must not end yet, because one of their executions is still being removed."""
        return {action.allocation.deployment_id for action in self._actions if action.removing}

    def _start_due_actions(self) -> None:
        now = timezone.now()
        with self._condition:
            self._paused = [(planned, until) for planned, until in self._paused if until > now]
            paused = {(planned.kind, planned.subject): until for planned, until in self._paused}
            ended = frozenset(self._ended)
            request_ids = dict(self._request_ids)
        # Query without the lock, so that action threads are not blocked in `_notify`.
        assignments = self.load_assignments(ended, now)
        in_progress = {action.planned: action for action in self._actions}
        node = NodeState(limits=LIMITS, ended=ended, in_progress=in_progress, paused=paused)
        step = reconcile_node(assignments, node, now)
        for planned in step.to_cancel:
            in_progress[planned].cancel_requested = True
        actions = _build_actions(step.to_start, self._notify, request_ids)
        collected = {
            planned.assignment.execution_id for planned in step.to_start if planned.kind is ActionKind.COLLECT
        }
        with self._condition:
            # Subtract only ids from the snapshot: other threads may have recorded more exits since.
            unassigned = ended - {assignment.execution_id for assignment in assignments}
            self._ended -= collected | unassigned
            self._actions = (*self._actions, *actions)
            self._next_at = step.next_at
            # Keep a request id until its deployment is idle, so that follow-up actions log it too.
            busy = {assignment.deployment_id for assignment in assignments if assignment.due_at}
            busy |= {action.allocation.deployment_id for action in self._actions}
            for key in request_ids.keys() - busy:
                # `retry` may have stored a newer id since the snapshot.
                if self._request_ids.get(key) == request_ids[key]:
                    del self._request_ids[key]
        for action in actions:
            self._spawn(partial(self._resume_action, action, None))

    def _resume_action(self, action: RunningAction, receipt: ReportReceipt | None) -> None:
        action.resume(receipt)
        self._notify()


def _build_actions(
    to_start: Sequence[NodeAction], notify: Callable[[], object], request_ids: Mapping[str, str]
) -> list[RunningAction]:
    """Return a running action for each planned one whose instance is still in the same attempt."""
    if not to_start:
        return []
    unfinished = Allocation.objects.exclude(status__in=states.ALLOCATION_TERMINAL).order_by()
    instances = select_allocation_relations(unfinished).in_bulk(
        [planned.assignment.key for planned in to_start]
    )
    actions = []
    for planned in to_start:
        instance = instances.get(planned.assignment.key)
        if instance is None or instance.execution_id != planned.assignment.execution_id:
            continue
        progress = Progress(instance.progress, parse_progress_kind(instance.progress_kind))
        actions.append(
            RunningAction(
                planned,
                ACTIONS[planned.kind],
                instance,
                progress=progress,
                wake_runner=notify,
                request_id=request_ids.get(instance.deployment_id, ""),
            )
        )
    return actions


_runners: dict[UUID, NodeRunner] = {}


def get_node_runner(node_id: UUID) -> NodeRunner:
    """Return the runner of a node in this process. Threads that ask at the same time get the same one."""
    return _runners.get(node_id) or _runners.setdefault(node_id, NodeRunner(node_id))


def get_local_runner() -> NodeRunner:
    """Return the runner of the node for which this process acts."""
    return get_node_runner(get_local_node_ids()[0])
