"""Turns the tasks of an array into deployments, a few at a time, records their outcomes, and ends the array.

A task becomes a deployment in the transaction that marks it as queued, under the lock of its array. So a try is made
once, whichever process is killed, and a repeated call is harmless.
"""

import json
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import F, Q, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.paging import prefix_related_fields
from capabilities.rules.refusal import Refusal
from capabilities.rules.snapshot import cache_reads
from capabilities.rules.statements import PlainText, Statement
from capabilities.statement_columns import build_reason_columns
from deployments.arrays.rules.grid import ParameterGrid
from deployments.arrays.rules.progress import format_task_counts
from deployments.arrays.rules.tasks import build_task_ensemble, format_task_name
from deployments.arrays.rules.tries import (
    TaskTry,
    TryVerdict,
    compute_retry_pause_s,
    count_free_task_slots,
    derive_task_state,
)
from deployments.arrays.services import (
    WATCH_STEP,
    broadcast_array_change,
    lock_array,
    recount_array_tasks,
)
from deployments.arrays.statements import ArrayStalled, TaskMachineLost
from deployments.costs.services.prices import find_price_limit
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.models import RELATED_DEFERRED_FIELDS, Allocation, Array, ArrayTask, Deployment, Part
from deployments.removal.services import delete_ended_deployments
from deployments.results.checkpoints import list_continuable_versions
from deployments.rules import states
from deployments.rules.consent import Machines
from deployments.rules.events import RECHECK_S
from deployments.rules.references import NameOwners
from deployments.rules.states import TASK_IN_PROGRESS, ArrayState, TaskState
from deployments.selectors import NEVER_RAN
from deployments.services.stop import ADVANCE_TASK, request_deployment_stop
from deployments.sharing.teams import require_owner_permission
from deployments.statements.requests import TryWrittenOff
from deployments.submission import gate
from deployments.submission.services import submit_deployment
from deployments.submission.submitted_file import SubmittedFile, parse_submitted_file
from deployments.volumes.descriptions import list_existing_volume_names
from deployments.volumes.homes import list_mounted_volume_names
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.models import Node, Peer
from node.notices.rules import Kind
from node.notices.services import notify_person
from node.wake import enqueue_on_commit
from node.workers.selectors import find_silence_start

NEW: Final = "/dms/node/deployment/new"
# With SQLite a transaction blocks all writers, and large ensembles are slow to submit.
BATCH_MAX_S: Final = 0.5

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


def advance_array(key: str, has_pending_output: PendingOutputCheck, now: datetime) -> None:
    """Settle the tries of an array, submit the tasks whose turn it is, and end the array if nothing is left."""
    with transaction.atomic():
        array = lock_array(key)
        if array is None or array.ended:
            return
        if array.is_storing_tasks:
            if now - (array.held_at or now) > timedelta(seconds=NUMBERS.deployment_deadline_s):
                array.delete()  # the process that stored it has died, and nobody was told of the array
            return
        if array.awaits and array.waiting:
            return
        slots = _sync_and_count_slots(array, has_pending_output, now)
    if not slots:
        return
    try:
        submitted = parse_submitted_file(array.ensemble, stored=True)
        if not array.agreed and find_price_limit(array.owner) is not None:
            # A price is that of the next free place, so each task needs a look of its own. It may ask other sites.
            slots = 1
            require_array_price_approval(array, submitted)
        _submit_tasks(key, submitted, slots, now)
    except Refusal as refusal:
        _record_hold_reason(key, PlainText(refusal.detail))


def require_array_price_approval(array: Array, submitted: SubmittedFile) -> None:
    """Raise Refusal if the tasks that may run at once cost more than the limit of the array's owner."""
    task = gate.AdmissionRequest(
        owner=array.owner,
        node=array.orchestrator,
        ensemble=submitted.parsed.require_ensemble(),
        machines=Machines(array.machines),
        team=array.team,
    )
    at_once = min(array.at_once or array.total, array.total - array.done)
    gate.require_price_approval(task, array.owner, agreed=False, concurrency=at_once)


def _sync_and_count_slots(array: Array, has_pending_output: PendingOutputCheck, now: datetime) -> int:
    """Bring a locked array up to date. Return how many tasks may be submitted now."""
    before = _snapshot_state(array)
    in_progress, changed = sync_task_states(array, has_pending_output, now)
    waiting = array.tasks.filter(state=TaskState.WAITING)
    waits = waiting.exists()
    if waits and not in_progress and array.reason:
        array.held_at = array.held_at or now
    if waits and (reason := _find_give_up_reason(array, idle=not in_progress, now=now)):
        waiting.update(state=TaskState.CANCELLED)
        array.set_reason(reason)
        waits, changed = False, True
    if changed:
        recount_array_tasks(array)
    tries = Deployment.objects.filter(series=array.series, status__in=states.UNFINISHED)
    if not (waits or in_progress or tries.exists()):
        _finish_array(array, now)
    if changed or _snapshot_state(array) != before:
        array.save()
        broadcast_array_change(array)
    if not waits or (array.next_at is not None and now < array.next_at):
        return 0
    slots = count_free_task_slots(
        at_once=array.at_once,
        unfinished=sum(1 for task in in_progress if task.deployment and task.deployment.completed_at is None),
        queued=sum(1 for task in in_progress if task.state == TaskState.QUEUED),
        nodes=Node.objects.count(),
    )
    return slots if slots and _select_due_tasks(array, now).exists() else 0


def _snapshot_state(array: Array) -> tuple[object, ...]:
    return array.state, array.started_at, array.held_at


def _find_give_up_reason(array: Array, *, idle: bool, now: datetime) -> Statement | None:
    """Return why the tasks that wait are given up, if they are."""
    try:
        require_owner_permission(array.owner, array.team, NEW)
    except Refusal as refusal:
        return PlainText(refusal.detail)
    if not idle:
        return None
    if array.started_at is None and array.next_at is not None:
        return array.reason_statement  # no task has ever found a machine
    if array.held_at is not None and now > array.held_at + timedelta(seconds=NUMBERS.queue_wait_s):
        return ArrayStalled(since=array.held_at, cause=array.reason_statement)
    return None


def _finish_array(array: Array, now: datetime) -> None:
    array.ended_at = now
    if array.done == array.total:
        array.state = ArrayState.COMPLETED
        array.set_reason(None)
    elif array.stopping or not (array.failed or array.reason):
        array.state = ArrayState.CANCELLED
    else:
        array.state = ArrayState.FAILED
    silence_max = timedelta(seconds=RECHECK_S) + 2 * WATCH_STEP
    watched = array.watched_at is not None and now < array.watched_at + silence_max
    if not (array.stopping or watched):
        # The reason stays on the site: it may quote an ensemble.
        notify_person(
            array.owner,
            Kind.FAILED if array.state == ArrayState.FAILED else Kind.ENDED,
            key=f"{array.series}:{now.timestamp()}",
            title=f"The array {array.name} {'was' if array.state == ArrayState.CANCELLED else 'has'} {array.state}",
            text=f"{format_task_counts(array.total, done=array.done, failed=array.failed, cancelled=array.cancelled)}.",
            path=f"/deployments/arrays/{array.pk}/",
        )


def _select_due_tasks(array: Array, now: datetime) -> QuerySet[ArrayTask]:
    waiting = array.tasks.filter(state=TaskState.WAITING)
    return waiting.filter(Q(next_at=None) | Q(next_at__lte=now)).order_by("index")


def _submit_tasks(key: str, submitted: SubmittedFile, maximum: int, now: datetime) -> None:
    """Submit the next tasks. Raise the Refusal of the first one that is refused; those before it stay."""
    while maximum > 0 and (count := _submit_batch(key, submitted, min(maximum, NUMBERS.steps_at_once), now)):
        maximum -= count


def _submit_batch(key: str, submitted: SubmittedFile, maximum: int, now: datetime) -> int:
    """Submit tasks in one transaction, and return their number."""
    accepted: list[ArrayTask] = []
    refusal = None
    with transaction.atomic(), cache_reads():
        if (array := lock_array(key)) is None:
            return 0
        until = time.monotonic() + BATCH_MAX_S
        if _awaits_new_volume(array, submitted.parsed.require_ensemble()):
            maximum = 0 if array.tasks.filter(state=TaskState.QUEUED).exists() else 1
        for task in _select_due_tasks(array, now)[: _limit_to_free_slots(array, maximum)]:
            try:
                task.deployment = _submit_task(array, task, submitted)
            except Refusal as error:
                refusal = error
                break
            accepted.append(task)
            if time.monotonic() > until:
                break
        if accepted:
            _mark_queued(array, accepted)
    if refusal:
        raise refusal
    return len(accepted)


def _awaits_new_volume(array: Array, ensemble: Ensemble) -> bool:
    """Say whether the next task creates a volume. Tasks that are placed at once would create one on each machine."""
    names = {name for node in ensemble.nodes for name in list_mounted_volume_names(ensemble, node)}
    if not names or array.done or array.tasks.filter(state=TaskState.RUNNING).exists():
        return False
    return not names <= list_existing_volume_names(array.owner)


def _limit_to_free_slots(array: Array, wanted: int) -> int:
    """Return how many more tasks may run. Another process may have submitted some since the array was settled."""
    if not array.at_once:
        return wanted
    unfinished = array.tasks.filter(state__in=states.TASK_IN_PROGRESS, deployment__completed_at=None)
    return max(0, min(wanted, array.at_once - unfinished.count()))


def _mark_queued(array: Array, tasks: Sequence[ArrayTask]) -> None:
    """Store the new tries of tasks, and pass them to one worker, which places them as a batch."""
    ArrayTask.objects.bulk_update(tasks, ["deployment"])
    rows = ArrayTask.objects.filter(pk__in=[task.pk for task in tasks])
    rows.update(state=TaskState.QUEUED, tries=F("tries") + 1, next_at=None)
    if array.reason:
        Array.objects.filter(pk=array.pk).update(**build_reason_columns(None))
    broadcast_array_change(array)
    enqueue_on_commit(ADVANCE_TASK, *(task.deployment_id for task in tasks), queue="orchestrator")


def _submit_task(array: Array, task: ArrayTask, submitted: SubmittedFile) -> Deployment:
    values = ParameterGrid(array.grid).get_combination(task.index)
    ensemble = build_task_ensemble(
        submitted.parsed.require_ensemble(),
        index=task.index,
        line=task.line,
        count=array.total,
        values=values,
    )
    text = json.dumps(serialize_ensemble(ensemble), ensure_ascii=False, indent=2)
    deployment = submit_deployment(
        owner=array.owner,
        node=array.orchestrator,
        ensemble=SubmittedFile(
            replace(submitted.parsed, ensemble=ensemble), text, NameOwners.parse(array.name_owners)
        ),
        now=timezone.now(),  # the queue keeps the order of arrival
        deadline_s=array.deadline_s,
        name=format_task_name(array.name, task.index),
        queue=True,
        team=array.team,
        machines=Machines(array.machines),
        series=array.series,
        wake_engine=False,
    )
    if task.tries and (digests := _map_last_checkpoints(deployment)):
        deployment.first_checkpoints = digests
        deployment.save(update_fields=["first_checkpoints"])
    return deployment


def _map_last_checkpoints(new_try: Deployment) -> dict[str, str]:
    """Return the newest complete results that this site has of each unfinished allocation of the try before."""
    # By its name, because a try in between that found no machine is deleted, and the task then has no link.
    tries = Deployment.objects.filter(series=new_try.series, name=new_try.name).exclude(pk=new_try.pk)
    last_try = tries.exclude(NEVER_RAN).order_by("-created_at").values_list("pk", flat=True).first()
    digests = {}
    for instance in (
        Allocation.objects.filter(deployment=last_try, current=True).exclude(resume=None).defer("spec")
    ):
        versions = list_continuable_versions(instance).exclude(digest="")
        newest = next((version for version in versions if not version.record.losses), None)
        if newest and newest.is_final and instance.status == Allocation.Status.COMPLETED:
            continue
        if digest := newest.digest if newest else instance.checkpoint:
            digests[instance.name] = digest
    return digests


@transaction.atomic
def _record_hold_reason(key: str, reason: Statement) -> None:
    """Note why no further task starts now. The end of a task, or the next sweep, tries again."""
    array = lock_array(key)
    if array is not None and not (array.ended or array.stopping) and array.reason_statement != reason:
        Array.objects.filter(pk=key).update(**build_reason_columns(reason))
        broadcast_array_change(array)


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
