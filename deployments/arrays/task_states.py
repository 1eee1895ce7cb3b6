"""Takes what the tries of an array have come to into its tasks."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from capabilities.paging import prefix_related_fields
from capabilities.rules.statements import PlainText, Statement
from capabilities.statement_columns import build_reason_columns
from deployments.arrays.rules.tries import (
    TaskTry,
    TryVerdict,
    compute_retry_pause_s,
    derive_task_state,
)
from deployments.arrays.statements import TaskMachineLost
from deployments.models import RELATED_DEFERRED_FIELDS, Allocation, Array, ArrayTask, Deployment, Part
from deployments.removal.services import delete_ended_deployments
from deployments.rules import states
from deployments.rules.states import TASK_IN_PROGRESS, TaskState
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import TryWrittenOff
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.models import Node, Peer
from node.workers.selectors import find_silence_start

# Says whether the log or the results of an ended allocation are still on their way to this node.
PendingOutputCheck = Callable[[Allocation], bool]
REASON_MAX = 1_000
# The fields of a task that `_apply_verdict` may change, besides its reason.
VERDICT_FIELDS = (
    "state",
    "deployment_id",
    "tries",
    "failures",
    "losses",
    "next_at",
    "exit_code",
    "ended_at",
)


def sync_task_states(
    array: Array, has_pending_output: PendingOutputCheck, now: datetime
) -> tuple[list[ArrayTask], bool]:
    """Update the tasks of a locked array. Return those that are still under way, and whether any has changed."""
    rows = array.tasks.filter(state__in=TASK_IN_PROGRESS).select_related("deployment")
    tasks = list(
        rows.defer("line", *prefix_related_fields("deployment", (*RELATED_DEFERRED_FIELDS, "metadata")))
    )
    placed = _load_ended_or_lost_instances([task.deployment for task in tasks if task.deployment], now)
    keys_by_change = defaultdict[frozenset[tuple[str, object]], list[int]](list)
    keys_by_reason = defaultdict[Statement | None, list[int]](list)
    for task in tasks:
        if task.deployment is None:
            task_try, instances = TaskTry(status=states.COMPLETED), []
        else:
            instances = placed[task.deployment.pk]
            task_try = _build_try(task.deployment, instances, has_pending_output, now)
        before, reason_before = _read_verdict_fields(task), task.reason_statement
        _apply_verdict(array, task, task_try, instances, now)
        if change := _read_verdict_fields(task) - before:
            keys_by_change[change].append(task.pk)
        if task.reason_statement != reason_before:
            keys_by_reason[task.reason_statement].append(task.pk)
    for change, keys in keys_by_change.items():
        ArrayTask.objects.filter(pk__in=keys).update(**dict(change))
    for reason, keys in keys_by_reason.items():
        ArrayTask.objects.filter(pk__in=keys).update(**build_reason_columns(reason))
    return [task for task in tasks if task.state in TASK_IN_PROGRESS], bool(keys_by_change)


def _read_verdict_fields(task: ArrayTask) -> frozenset[tuple[str, object]]:
    return frozenset((name, getattr(task, name)) for name in VERDICT_FIELDS)


def _load_ended_or_lost_instances(
    tries: Sequence[Deployment], now: datetime
) -> defaultdict[str, list[Allocation]]:
    """Return the allocations of the tries that have ended, and of the others those that run on a lost machine."""
    by_deployment = defaultdict[str, list[Allocation]](list)
    rows = Allocation.objects.filter(current=True).select_related("node", "deployment")
    rows = rows.defer(
        *prefix_related_fields("node", NODE_DOCUMENTS),
        *prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS),
    )
    ended = [row.pk for row in tries if row.status in states.TERMINAL]
    for row in rows.filter(deployment__in=ended):
        by_deployment[row.deployment_id].append(row)
    # The engine places a launch again by itself.
    running = [row.pk for row in tries if row.launched and not row.stopping]
    live = rows.exclude(status__in=states.ALLOCATION_TERMINAL)
    # After this site was down, all parts count as lost until their sites have been asked. So it waits once more.
    parts = Part.objects.filter(deployment__in=running, lost_at__lt=_compute_lost_cutoff(now))
    lost = [
        live.filter(deployment=key, node__site=site) for key, site in parts.values_list("deployment", "site")
    ]
    if running and (
        nodes := list(Node.objects.filter(lost_at__lt=_compute_lost_cutoff(now)).values_list("pk", flat=True))
    ):
        lost.append(live.filter(deployment__in=running, node__in=nodes))
    for row in (row for queryset in lost for row in queryset):
        by_deployment[row.deployment_id].append(row)
    return by_deployment


def _compute_lost_cutoff(now: datetime) -> datetime:
    return now - timedelta(seconds=NUMBERS.part_lost_s)


def _build_try(
    deployment: Deployment,
    instances: Sequence[Allocation],
    has_pending_output: PendingOutputCheck,
    now: datetime,
) -> TaskTry:
    if deployment.status not in states.TERMINAL:
        return TaskTry(status=deployment.status, lost=instances[0].node.name if instances else "")
    pending = [row for row in instances if has_pending_output(row)]
    return TaskTry(
        status=deployment.status,
        outcome=deployment.outcome,
        placed=bool(instances) or deployment.running_at is not None,
        causes=frozenset(row.reason for row in instances if row.status == Allocation.Status.FAILED),
        awaited=bool(pending),
        lost=next((row.node.name for row in pending if _is_silent(row.node, now)), ""),
    )


def _is_silent(node: Node, now: datetime) -> bool:
    """Say whether a node of this site, or the site of another node, has not answered for too long."""
    if not node.site:
        return node.left_at is not None or (
            node.lost_at is not None and node.lost_at < _compute_lost_cutoff(now)
        )
    peer = Peer.objects.filter(did=node.site).first()
    if peer is None or peer.blocked_at is not None:
        return True
    return peer.state == "unreachable" and find_silence_start(
        peer.last_seen_at or peer.since
    ) < _compute_lost_cutoff(now)


def _apply_verdict(
    array: Array, task: ArrayTask, task_try: TaskTry, instances: Sequence[Allocation], now: datetime
) -> None:
    """Change a task, and its array, as the verdict about its try demands."""
    verdict, deployment = task_try.verdict, task.deployment
    task.failures += verdict is TryVerdict.FAILED
    task.losses += verdict is TryVerdict.LOST
    task.state = derive_task_state(
        verdict, failures=task.failures, losses=task.losses, retries=array.retries, stopping=array.stopping
    )
    if verdict is TryVerdict.RUNNING or task_try.placed:
        array.started_at, array.held_at = array.started_at or now, None
    if task.state in TASK_IN_PROGRESS or deployment is None:
        return
    codes = [row.exit_code for row in instances if row.exit_code is not None]
    task.exit_code = max(codes, key=abs, default=None)
    is_too_long = len(deployment.reason) > REASON_MAX
    task.set_reason(PlainText(deployment.reason[:REASON_MAX]) if is_too_long else deployment.reason_statement)
    task.ended_at = None if task.state == TaskState.WAITING else deployment.completed_at or now
    if verdict is TryVerdict.FAILED:
        task.next_at = now + timedelta(seconds=compute_retry_pause_s(array.retry_pause_s, task.failures))
    elif verdict is TryVerdict.LOST and task_try.lost:
        task.set_reason(TaskMachineLost(task_try.lost))
        task.exit_code = None
        if deployment.status not in states.TERMINAL:
            request_deployment_stop(deployment, TryWrittenOff(task_try.lost))
    elif verdict is TryVerdict.UNPLACED:
        # The next task would fare no better, so the array pauses. A try that never ran has nothing to keep.
        if not array.stopping:
            array.set_reason(task.reason_statement)
        array.next_at = now + timedelta(seconds=NUMBERS.array_unplaced_pause_s)
        task.deployment, task.tries = None, task.tries - 1
        delete_ended_deployments([deployment.pk], actor="")
