"""Submits, cancels, repeats and deletes arrays."""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import Count, Q, Sum
from django.db.models.functions import Substr
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Team
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.rules.statements import Statement
from capabilities.statement_columns import build_reason_columns
from deployments.arrays.rules.tasks import (
    ArrayTaskSet,
    require_bounded_commands,
    require_only_tasks,
)
from deployments.arrays.statements import ArrayCancelled, ArrayStoringTasks
from deployments.arrays.task_deployments import wake_array
from deployments.bids.services.bidding import compute_demand
from deployments.chains.selectors import list_open_waits
from deployments.chains.visibility import hide_predecessors_in_refusals
from deployments.chains.waits import build_waiting_reason, build_waits, mount_results, renew_array_waits
from deployments.datasets.selectors import pin_dataset_versions
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.messages import After
from deployments.models import ARRAY_SERIES_PREFIX, Array, ArrayTask, Deployment
from deployments.quotas.services import require_within_limits
from deployments.removal.services import delete_ended_deployments
from deployments.results.retention import build_only_copy_filter
from deployments.rules import states
from deployments.rules.consent import Machines
from deployments.rules.names import derive_deployment_name, validate_deployment_name
from deployments.rules.references import NameOwners
from deployments.rules.states import ArrayState, TaskState
from deployments.services.stop import request_deployment_stop
from deployments.shells.job_start import require_closed_shells
from deployments.statements.requests import StoppedWithArray
from deployments.submission.services import require_deployable, resolve_deadline_s, resolve_name_owners
from deployments.submission.submitted_file import SubmittedFile, apply_max_runtime, apply_site_defaults
from deployments.volumes.checks import require_external_volumes, require_no_new_network_shares
from node.actors.idempotency import record_affected_work
from node.models import Node
from node.pages.live import publish_live_update

COUNTED: Final = (TaskState.RUNNING, TaskState.DONE, TaskState.FAILED, TaskState.CANCELLED)
WATCH_STEP: Final = timedelta(seconds=5)

TASK_BATCH_SIZE = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class ArrayOptions:
    """How the tasks of an array run."""

    name: str = ""
    retries: int = 0
    retry_pause_s: float = NUMBERS.array_retry_pause_s
    deadline_s: float | None = None
    max_runtime_s: float | None = None
    team: Team | None = None
    machines: Machines = Machines.ANY
    agreed: bool = False
    after: Sequence[After] = ()


def submit_array(
    *,
    owner: Identity,
    node: Node,
    submitted: SubmittedFile,
    tasks: ArrayTaskSet,
    options: ArrayOptions,
    now: datetime,
) -> Array:
    """Store an array and wake a worker for its first tasks. Raise Refusal if they could never run."""
    ensemble, name_owners = _prepare_ensemble(owner, node, submitted, tasks, options)
    name = validate_deployment_name(derive_deployment_name(ensemble, options.name))
    waits = build_waits(owner, name, ensemble, options.after)
    with transaction.atomic():
        _require_array_quota(owner, len(tasks.lines))
        array = Array.objects.create(
            id=secrets.token_hex(16),
            owner=owner,
            team=options.team,
            orchestrator=node,
            name=name,
            at_once=tasks.at_once,
            retries=options.retries,
            retry_pause_s=options.retry_pause_s,
            deadline_s=options.deadline_s,
            machines=options.machines,
            agreed=options.agreed,
            total=len(tasks.lines),
            created_at=now,
            held_at=now,
            awaits=True if waits else None,
            name_owners=name_owners.document(),
            grid=list(tasks.grid.axes),
            ensemble=serialize_ensemble(ensemble),
            **build_reason_columns(ArrayStoringTasks()),
        )
        array.waits.add(*waits, bulk=False)
    waiting = list(tasks.lines.items())
    # Each portion has its own transaction, so that other writers have their turns in between.
    for start in range(0, len(waiting), TASK_BATCH_SIZE):
        _store_tasks(
            array, waiting[start : start + TASK_BATCH_SIZE], last=start + TASK_BATCH_SIZE >= len(waiting)
        )
    return array


def _prepare_ensemble(
    owner: Identity, node: Node, submitted: SubmittedFile, tasks: ArrayTaskSet, options: ArrayOptions
) -> tuple[Ensemble, NameOwners]:
    """Return the ensemble that an array stores, and whose names it uses. Raise Refusal if it could never run."""
    require_free_disk()
    ensemble = apply_max_runtime(submitted.parsed.require_ensemble(), options.max_runtime_s)
    name_owners = resolve_name_owners(owner, ensemble)
    ensemble = pin_dataset_versions(owner, ensemble, name_owners)
    require_only_tasks(ensemble)
    require_bounded_commands(ensemble, tasks.grid)
    require_deployable(owner, node, apply_site_defaults(owner, ensemble, name_owners)[0], name_owners)
    require_no_new_network_shares(ensemble)
    require_external_volumes(owner, ensemble)
    resolve_deadline_s(options.deadline_s)
    require_within_limits(owner, compute_demand(ensemble), ensemble.max_runtime_s)
    return ensemble, name_owners


@transaction.atomic
def _store_tasks(array: Array, tasks: Sequence[tuple[int, str]], *, last: bool) -> None:
    """Store a portion of a new array's tasks. The array starts with the last one."""
    reason = build_waiting_reason(array.waits.all()) if last else ArrayStoringTasks()
    array.set_reason(reason)
    array.held_at = None if last else timezone.now()
    if not Array.objects.filter(pk=array.pk).update(held_at=array.held_at, **build_reason_columns(reason)):
        raise Refusal(
            "busy", "the site was too slow to store the tasks", status=503, hint="submit them again"
        )
    ArrayTask.objects.bulk_create(ArrayTask(array=array, index=index, line=line) for index, line in tasks)
    if last:
        record_affected_work(array.pk)
        broadcast_array_change(array)
        wake_array(array.series)


def _require_array_quota(owner: Identity, new_tasks: int) -> None:
    """Raise Refusal if the owner may not have another running array, or not so many more tasks."""
    Identity.objects.select_for_update(no_key=True).filter(pk=owner.pk).values_list("pk").first()
    totals = Array.objects.filter(owner=owner).aggregate(
        kept=Sum("total", default=0), going=Count("pk", filter=Q(state=ArrayState.RUNNING))
    )
    if totals["going"] >= NUMBERS.arrays_running_max:
        detail = f"{owner} has {totals['going']} running arrays, which is the limit"
        raise Refusal("too_many_arrays", detail, status=409, hint="wait for the end of one, or cancel it")
    if new_tasks and totals["kept"] + new_tasks > NUMBERS.array_tasks_kept_max:
        detail = f"the arrays of {owner} have {totals['kept']:,} tasks, and may have {NUMBERS.array_tasks_kept_max:,}"
        raise Refusal("too_many_arrays", detail, status=409, hint="delete an array that has ended")


def lock_array(key: str) -> Array | None:
    """Return an array, locked until the transaction ends. It is locked before any of its deployments."""
    return Array.objects.select_for_update(no_key=True).defer("ensemble").filter(pk=key).first()


def _lock_stored_array(array: Array) -> Array:
    if (row := lock_array(array.pk)) is None:
        raise not_found("array", array.name)
    if row.is_storing_tasks:
        raise Refusal(
            "array_not_ended", f"{row.name}: {ArrayStoringTasks()}", status=409, hint="try again in a moment"
        )
    return row


@transaction.atomic
def cancel_array(array: Array, *, by: Identity, reason: Statement | None = None) -> Array:
    """Cancel the tasks that wait, and stop those that run. The array ends when they have stopped.

    `reason` is shown instead of the name of `by`.
    """
    array = _lock_stored_array(array)
    if array.ended:
        raise Refusal(
            "array_not_running",
            f"{array.name} has ended: it is {array.state}",
            status=409,
            hint="nothing is left to stop",
        )
    array.stopping = True
    array.set_reason(reason or ArrayCancelled(str(by)))
    array.tasks.filter(state=TaskState.WAITING).update(state=TaskState.CANCELLED)
    for row in Deployment.objects.filter(series=array.series, status__in=states.UNFINISHED):
        request_deployment_stop(row, reason or StoppedWithArray(str(by)), actor=by.did)
    return save_and_wake_array(array)


@transaction.atomic
def retry_array(
    array: Array, *, by: Identity, agreed: bool, resized: Ensemble | None = None
) -> tuple[Array, int]:
    """Let the failed and cancelled tasks wait again, with all their retries. Return the array and their number.

    All tasks that start from now on run the ensemble `resized`, if there is one.
    """
    array = _lock_stored_array(array)
    if array.stopping and not array.ended:
        detail = f"{array.name} is being cancelled"
        raise Refusal("array_not_ended", detail, status=409, hint="try again when its tasks have stopped")
    require_closed_shells(Q(job__deployment__series=array.series))
    rest = array.tasks.filter(state__in=(TaskState.FAILED, TaskState.CANCELLED))
    retried = rest.update(state=TaskState.WAITING, failures=0, losses=0, next_at=None, ended_at=None)
    if not retried and resized is None:
        return array, 0
    if not retried and not array.waiting:
        detail = f"no task of {array.name} has failed or waits, so none would get the new size or time"
        hint = (
            f"submit a new array, or stop unfinished tasks first: {DMS} deployments array cancel {array.name}"
        )
        raise Refusal("nothing_to_retry", detail, status=409, hint=hint)
    if array.ended:
        _require_array_quota(array.owner, 0)
        array.started_at = None
    with hide_predecessors_in_refusals(array, viewer=by):
        renew_array_waits(array)
    array.state, array.stopping = ArrayState.RUNNING, False
    array.set_reason(build_waiting_reason(array.waits.all()))
    array.next_at = array.held_at = array.ended_at = None
    if resized is not None:
        require_within_limits(array.owner, compute_demand(resized), resized.max_runtime_s)
        array.ensemble, array.agreed = serialize_ensemble(resized), False
    array.agreed |= agreed
    return save_and_wake_array(array), retried


def continue_array(
    array: Array, *, by: Identity, submitted: SubmittedFile, tasks: ArrayTaskSet, options: ArrayOptions
) -> Array:
    """Retry the failed and cancelled tasks. All tasks that start from now on get this ensemble and these options."""
    if array.owner_id != by.pk:
        raise Refusal("not_authorized", f"only {array.owner} may continue {array.name}", status=403)
    if dict(array.tasks.values_list("index", "line")) != tasks.lines:
        detail = f"{array.name} has other indices, lines or values"
        raise Refusal("invalid_array", detail, status=422, hint="submit a new array")
    ensemble, name_owners = _prepare_ensemble(by, array.orchestrator, submitted, tasks, options)
    with transaction.atomic():
        array, retried = retry_array(array, by=by, agreed=options.agreed)
        if not retried:
            detail = f"no task of {array.name} has failed or was cancelled"
            raise Refusal("nothing_to_retry", detail, status=409, hint="submit a new array")
        array.ensemble = serialize_ensemble(mount_results(ensemble, list(array.waits.all())))
        array.name_owners, array.agreed = name_owners.document(), options.agreed
        array.at_once, array.deadline_s = tasks.at_once, options.deadline_s
        array.retries, array.retry_pause_s = options.retries, options.retry_pause_s
        # As with a job, an option that is left out neither ends the sharing nor allows other machines.
        array.team = options.team or array.team
        if array.machines != Machines.OWN:
            array.machines = options.machines
        array.save()
        record_affected_work(array.pk)
    return array


def save_and_wake_array(array: Array) -> Array:
    """Store a locked array whose tasks have changed, and wake it."""
    recount_array_tasks(array)
    array.save()
    broadcast_array_change(array)
    wake_array(array.series)
    return array


def delete_array(array: Array, *, actor: str) -> None:
    """Delete an ended array with the deployments, logs and results of its tasks."""
    with transaction.atomic():
        array = _lock_stored_array(array)
        if not array.ended:
            detail = f"{array.name} still runs: only an array that has ended can be deleted"
            raise Refusal("array_not_ended", detail, status=409, hint="cancel it first")
        own = Q(deployment__owner=array.owner) | Q(array__owner=array.owner)
        if list_open_waits().filter(own, after=array.pk, met=False).exists():
            detail = f"other work waits for {array.name}, and has not seen its end yet"
            raise Refusal("array_not_ended", detail, status=409, hint="try again in a moment")
        broadcast_array_change(array)
        record_affected_work(array.pk)
        series = array.series
        array.delete()
    # These take many transactions. What a killed process leaves is pruned like any other deployment.
    delete_ended_deployments(
        Deployment.objects.filter(series=series).values_list("pk", flat=True), actor=actor
    )


def prune_old_arrays(now: datetime) -> int:
    """Delete the arrays that ended long ago, unless they have the only copy of results; return their number."""
    if not NUMBERS.deployment_kept_s:
        return 0
    expired = Array.objects.filter(ended_at__lt=now - timedelta(seconds=NUMBERS.deployment_kept_s))
    needed = Deployment.objects.filter(build_only_copy_filter(), series__startswith=ARRAY_SERIES_PREFIX)
    expired = expired.exclude(pk__in=needed.values(array_id=Substr("series", len(ARRAY_SERIES_PREFIX) + 1)))
    # `prune_old_deployments` then finds their deployments, which are at least as old.
    return expired.delete()[1].get("deployments.Array", 0)


def mark_array_watched(array: Array, by: Identity, now: datetime) -> None:
    """Note that somebody waits for the end of an array. If that is its owner, they need no notice of it."""
    stale = array.watched_at is None or now > array.watched_at + WATCH_STEP
    if stale and array.owner_id == by.pk and not array.ended:
        Array.objects.filter(pk=array.pk).update(watched_at=now)


def recount_array_tasks(array: Array) -> None:
    """Set the counts of a locked array from its tasks. The caller saves it."""
    counts = dict(array.tasks.filter(state__in=COUNTED).values_list("state").annotate(Count("pk")))
    array.running, array.done, array.failed, array.cancelled = (counts.get(state, 0) for state in COUNTED)


def broadcast_array_change(array: Array) -> None:
    """Update the open pages that show the array."""
    team = [f"team.{array.team_id}"] if array.team_id else []
    publish_live_update(
        f"array.{array.pk}", f"identity.{array.owner_id}", f"node.{array.orchestrator_id}", *team
    )
