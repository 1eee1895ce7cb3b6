"""A node's main loop: stores reports, starts due actions, detects ready instances, and wakes the engine.

Actions run concurrently in threads, and a pass never waits for one. Only the worker that holds the node's lock runs
this loop, so instances need no locks of their own.
"""

import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence, Set
from contextvars import Context, copy_context
from datetime import datetime, timedelta
from functools import partial
from types import MappingProxyType
from typing import Final
from uuid import UUID

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules import health
from deployments.allocations.rules.assignments import (
    Assignment,
    EndedReport,
    ProgressReport,
    ReportReceipt,
)
from deployments.allocations.services.assignments import list_node_assignments
from deployments.allocations.services.lifecycle import select_allocation_relations
from deployments.allocations.services.reports import store_instance_reports
from deployments.allocations.services.uptime import (
    list_up_candidates,
    mark_allocations_up,
    record_not_up_reason,
)
from deployments.allocations.services.wakeups import SYNC_TASK, wake_nodes
from deployments.engine.advance import advance_deployments, deployment_advance
from deployments.engine.apply import CLEAN_UP_TASK
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.progress import NO_PROGRESS, Progress, parse_progress_kind
from deployments.services.batches import run_batch_isolating_failures
from deployments.services.stop import ADVANCE_TASK
from node.logger.rules.context import bind_log_ids, get_request_id
from node.logger.rules.spans import TRACES
from node.selectors import get_local_node_ids
from node.wake import enqueue_now, format_node_queue
from node.workers.rules import is_on_worker_node
from node.workers.stopping import STOPPING, raise_if_stopping
from workers.executors.base import ExecutionState, ExecutorError, Networking
from workers.executors.registry import get_executors
from workers.runner import start_actions, stop_actions
from workers.runner.action import ActionSteps, RunningAction, build_attempt_fields
from workers.runner.names import sync_names
from workers.runner.reconcile import ActionKind, NodeAction, NodeState, reconcile_node
from workers.runtime.threads import Spawn, run_in_runner_pool


def record_ready_instances(action: RunningAction) -> None:
    """Mark the deployment's ready instances as up. Unlike other actions, this writes rows and yields no report."""
    deployment = action.allocation.deployment
    node = action.allocation.node
    now = timezone.now()
    ready = []
    awaits_port = False
    executor_failed = False
    for instance in list_up_candidates(node.pk, now).filter(deployment=deployment).defer("spec"):
        try:
            executor = get_executors(node.identity.did).get(instance.executor)
            if (
                executor is None
                or executor.inspect(instance.execution_id).state is not ExecutionState.RUNNING
            ):
                action.ended.append(instance.execution_id)
            elif port := _find_awaited_port(instance, executor, now):
                record_not_up_reason(instance, f"waits until it opens {port}")
                awaits_port = True
            else:
                ready.append(instance)
        except ExecutorError:
            executor_failed = True
    # Assigning names briefly disconnects a container. Do it before the instance is marked as up and receives
    # requests.
    try:
        if ready:
            sync_names(deployment.pk, ready=[instance.pk for instance in ready])
    except ExecutorError as error:
        for instance in ready:
            if not instance.current:
                record_not_up_reason(instance, f"waits for its names: {error.detail}")
        ready = [instance for instance in ready if instance.current]
        executor_failed = True
    if ready and mark_allocations_up(
        deployment.pk, node.pk, now, [instance.execution_id for instance in ready]
    ):
        # The engine has nothing to do for a running deployment without a problem or an update.
        stable = Deployment.objects.filter(pk=deployment.pk, status=states.RUNNING, reason="", update=None)
        action.needs_advance = not stable.exists()
    if executor_failed and not awaits_port:
        action.pause_s = NUMBERS.sweep_idle_s
    else:
        action.pause_s = NUMBERS.allocation_port_look_s


def _find_awaited_port(instance: Allocation, executor: Networking, now: datetime) -> str:
    """Return the port that an updated instance has yet to open, or "". A health check replaces this test."""
    if instance.predecessor_ports is None or instance.health:
        return ""
    open_ports = executor.find_listening_ports(instance.execution_id)
    if open_ports is None:
        return ""
    predecessor = (
        Allocation.objects.filter(pk=instance.replaces_id or "").exclude(up_at=None).only("ports").first()
    )
    port = health.describe_awaited_port(
        open_ports,
        public=health.list_private_ports(instance.bindings),
        exposed=[f"{number}/tcp" for number in instance.exposed.split()],
        predecessor_ports=instance.predecessor_ports,
        public_before=health.list_private_ports(predecessor.bindings if predecessor else ()),
    )
    timeout = timedelta(seconds=NUMBERS.allocation_any_port_s)
    has_timed_out = instance.started_at is None or now - instance.started_at > timeout
    if port == health.ANY_PORT and has_timed_out:
        return ""
    return port


ACTIONS: Final[Mapping[ActionKind, Callable[[RunningAction], ActionSteps | None]]] = {
    ActionKind.PREPARE: start_actions.prepare_instance,
    ActionKind.START: start_actions.start_instance,
    ActionKind.SETTLE: record_ready_instances,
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

# Under steady load, each round is followed by a pause three times as long. Changes accumulate meanwhile, and a
# larger batch costs less per deployment. A full batch ends the pause.
PAUSE_FACTOR: Final = 3
PAUSE_MAX_S: Final = 1.0


class DeploymentAdvancer:
    """Advances deployments in one thread at a time. Those submitted meanwhile form the next batch.

    Deployments that `list_blocked` returns are skipped. The code that blocks one must submit it again afterwards.
    """

    def __init__(self, spawn: Spawn, list_blocked: Callable[[], Set[str]]) -> None:
        self._spawn = spawn
        self._list_blocked = list_blocked
        self._condition = threading.Condition()
        self._due: dict[str, Context] = {}  # deployment id -> context with its log ids
        self._busy = False

    def advance(
        self, deployment_ids: Iterable[str], requests: Mapping[str, str] = MappingProxyType({})
    ) -> None:
        """Advance deployments now, or in the next batch if another thread is already advancing some.

        `requests` maps a deployment id to the request id for its log lines. The default is the caller's request id.
        """
        with self._condition:
            for deployment_id in deployment_ids:
                with bind_log_ids(request=requests.get(deployment_id, "")):
                    self._due[deployment_id] = copy_context()
            self._condition.notify()
            if self._busy or not self._due:
                return
            self._busy = True
        # Outside the lock, so that other threads can submit deployments while the engine runs.
        self._run_round(after_s=0.0)

    def _run_round(self, after_s: float) -> None:
        started_at = time.monotonic()
        due: dict[str, Context] = {}
        try:
            with self._condition:
                self._condition.wait_for(lambda: len(self._due) >= NUMBERS.steps_at_once, after_s)
                started_at = time.monotonic()
                due = self._due
                self._due = {}
            self._advance_in_batches(due)
        finally:
            with self._condition:
                # Check and clear `_busy` under one lock, or a deployment submitted in between would be missed.
                has_next_round = bool(due and self._due)
                self._busy = has_next_round
            if has_next_round:
                pause_s = 0.0
                if len(due) > 1:  # after the first deployment of a burst, the container engine is still idle
                    pause_s = min(PAUSE_MAX_S, PAUSE_FACTOR * (time.monotonic() - started_at))
                self._spawn(partial(self._run_round, pause_s))

    def _advance_in_batches(self, due: dict[str, Context]) -> None:
        def advance_batch(batch: Sequence[str]) -> None:
            if len(batch) == 1:
                due[batch[0]].copy().run(deployment_advance, batch[0])
            else:
                Context().run(advance_deployments, batch)

        # Tracing turns batching off, because a span belongs to the trace of a single deployment.
        batch_size = 1 if TRACES.is_enabled else NUMBERS.steps_at_once
        remaining = list(due)
        while remaining:
            raise_if_stopping()
            blocked = self._list_blocked()
            batch = [
                deployment_id for deployment_id in remaining[:batch_size] if deployment_id not in blocked
            ]
            remaining = remaining[batch_size:]
            if batch and is_on_worker_node():  # only the host node has the key for bids and tokens
                enqueue_now(ADVANCE_TASK, *batch, queue="orchestrator")
            elif batch:
                run_batch_isolating_failures(advance_batch, batch)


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
