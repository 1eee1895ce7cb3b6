"""Lets waiting work go on with its predecessors' files when they have ended, or fails it. Safe to repeat."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final, Protocol

from django.db import transaction
from django.db.models import Q
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.statement_columns import build_reason_columns
from deployments.arrays import services as arrays
from deployments.arrays.feeder import PendingOutputCheck
from deployments.bids.services.bidding import compute_demand
from deployments.chains.selectors import (
    ChainedWork,
    find_chained_work,
    find_current_predecessor,
    get_end_time,
    list_waits_by_waiter,
)
from deployments.chains.statements import (
    ReleaseRefused,
    ReleaseWaitsForCapacity,
    ReleaseWaitsForStorage,
    WaitFailed,
    WaitsMet,
)
from deployments.chains.waits import (
    are_results_gone,
    build_never_met_refusal,
    build_waiting_reason,
    has_ended,
    has_succeeded,
    mount_results,
    reopen_wait,
    require_declared_results,
    require_satisfiable_wait,
)
from deployments.ensemble.document import deserialize_ensemble, serialize_ensemble
from deployments.ensemble.job_defaults import GETS_PRIVATE_RESULTS, RUN_FOLDER, SINGLE_JOB_NAME
from deployments.ensemble.model import Ensemble
from deployments.ensemble.replica_expansion import apply_replica_counts
from deployments.formats.selection.local_git_rules import LocalGitRules
from deployments.models import Allocation, Array, Deployment, Wait
from deployments.quotas.services import require_within_limits
from deployments.rules.events import EventKind
from deployments.rules.states import Desired, TaskState
from deployments.services.stop import ADVANCE_TASK, request_deployment_stop
from deployments.services.timeline import (
    broadcast_deployment_change,
    load_last_start_time,
    record_timeline_event,
)
from deployments.submission import gate
from deployments.versions.services import add_version_if_changed
from node.storage.rules import UNAVAILABLE
from node.wake import enqueue_on_commit

# Stores the results of allocations, each below its folder, as one bundle of an owner. Returns its digest.
ResultBundler = Callable[[Identity, Sequence[tuple[str, Allocation]]], str]
# These end by themselves, so the work goes on waiting.
TRANSIENT_CODES: Final = ("quota_exceeded", "disk_full")


def advance_waiting_work(
    key: str, has_pending_output: PendingOutputCheck, gather: ResultBundler, update: UploadUpdater
) -> None:
    """Meet the waits of a deployment or an array whose predecessors have ended, and release it after the last one."""
    waits, waiter = list(list_waits_by_waiter(key)), find_chained_work(key)
    if not waits or waiter is None:
        return
    for wait in waits:
        try:
            _update_wait(waiter, wait)
            if not wait.met:
                _try_meet_wait(wait, waiter.owner, has_pending_output, gather)
        except Refusal as refusal:
            _handle_refusal(waiter, refusal, wait)
            return
    if reason := build_waiting_reason(waits):
        _set_reason(waiter, reason)
        return
    jobs = list_folder_predecessors(waiter, waits)
    if any(map(has_pending_output, jobs)):
        return
    try:
        _release(
            waiter, waits, update_upload(deserialize_ensemble(waiter.ensemble), waiter.owner, jobs, update)
        )
    except Refusal as refusal:
        _handle_refusal(waiter, refusal)


def _handle_refusal(waiter: ChainedWork, refusal: Refusal, wait: Wait | None = None) -> None:
    """Let work go on waiting if the cause may pass, and fail it otherwise. `wait` is the one that was refused."""
    if refusal.code in TRANSIENT_CODES:
        _set_reason(waiter, ReleaseWaitsForCapacity(refusal.detail))
    elif refusal.code == UNAVAILABLE:
        _set_reason(waiter, ReleaseWaitsForStorage(refusal.detail))
    elif wait is None:
        _fail(waiter, ReleaseRefused(refusal.detail))
    else:
        _fail(waiter, WaitFailed(replace(wait.predecessor, refusal_index=_store_refusal(wait, refusal))))


@transaction.atomic
def _store_refusal(wait: Wait, refusal: Refusal) -> int:
    """Keep a refusal with its wait, because it tells of the predecessor. Return its place in `Wait.refusals`."""
    row = Wait.objects.filter(pk=wait.pk)
    refusals: list[str] = row.select_for_update().values_list("refusals", flat=True).first() or []
    if refusal.detail not in refusals:
        refusals.append(refusal.detail)
        row.update(refusals=refusals)
    return refusals.index(refusal.detail)


def _update_wait(waiter: ChainedWork, wait: Wait) -> None:
    """Reopen a wait whose predecessor has run again, and pass it on if a failed one has been replaced."""
    predecessor = find_chained_work(wait.after)
    if wait.met:
        ran_again = predecessor is not None and not wait.is_met_by(predecessor.pk, get_end_time(predecessor))
        if not ran_again and not are_results_gone(waiter.owner, wait):
            return
    if predecessor is None or (
        has_ended(predecessor) and not wait.any_end and not has_succeeded(predecessor)
    ):
        predecessor = find_current_predecessor(waiter, wait) or predecessor
    if predecessor is None:
        raise build_never_met_refusal(f"{wait.name} is deleted")
    if wait.met or predecessor.pk != wait.after:
        reopen_wait(waiter, wait, predecessor)


def _try_meet_wait(
    wait: Wait, owner: Identity, has_pending_output: PendingOutputCheck, gather: ResultBundler
) -> None:
    if (predecessor := find_chained_work(wait.after)) is None:
        raise build_never_met_refusal(f"{wait.name} is deleted")
    require_satisfiable_wait(owner, wait, predecessor)
    if not has_ended(predecessor):
        return
    if wait.path:
        require_declared_results(wait, predecessor)
        sources = _list_result_sources(predecessor)
        if any(has_pending_output(allocation) for _, allocation in sources):
            return
        bundle = gather(owner, sources)
        afterwards = find_chained_work(predecessor.pk)
        if afterwards is None or get_end_time(afterwards) != get_end_time(predecessor):
            return  # it started again during the copy, which may have files of both runs
        wait.bundle = bundle
    wait.met, wait.after_ended_at = True, get_end_time(predecessor)
    Wait.objects.filter(pk=wait.pk).update(
        met=True, after=predecessor.pk, after_ended_at=wait.after_ended_at, bundle=wait.bundle
    )


def _list_result_sources(work: ChainedWork) -> list[tuple[str, Allocation]]:
    """Return the allocations that have run, with their folders: the index of a task, and the name of one of several."""
    if isinstance(work, Array):
        ended = work.tasks.filter(state__in=(TaskState.DONE, TaskState.FAILED))
        deleted = ended.filter(Q(deployment=None) | Q(deployment__delete_wanted=True), state=TaskState.DONE)
        if task := deleted.order_by("index").first():
            raise build_never_met_refusal(f"task {task.index} of {work.name} is deleted with its results")
        indices = {key: f"{index}/" for key, index in ended.values_list("deployment", "index")}
        rows = Allocation.objects.filter(deployment__in=ended.values("deployment"))
    else:
        indices, rows = {}, Allocation.objects.filter(deployment=work)
        if not has_succeeded(work):  # a retired instance has the results of an earlier run
            rows = rows.exclude(desired=Desired.RETIRE)
    ran = list(rows.filter(current=True).exclude(attempt=0).select_related("node", "deployment"))
    several = len(deserialize_ensemble(work.ensemble).allocations) > 1
    return [(indices.get(row.deployment_id, "") + row.name * several, row) for row in ran]


def _lock_waiter(waiter: ChainedWork) -> ChainedWork | None:
    """Return the row of a waiter, locked until the transaction ends; None if it no longer waits."""
    row: ChainedWork | None = type(waiter).objects.select_for_update(no_key=True).filter(pk=waiter.pk).first()
    storing = isinstance(row, Array) and row.is_storing_tasks
    return row if not storing and list_waits_by_waiter(waiter.pk).exists() else None


@transaction.atomic
def _release(waiter: ChainedWork, waits: Sequence[Wait], ensemble: Ensemble) -> None:
    """Let a waiter go on with an ensemble. Nobody can have changed its own while it waited."""
    row, ensemble = _lock_waiter(waiter), mount_results(ensemble, waits)
    if isinstance(row, Array):
        row.ensemble = serialize_ensemble(ensemble)
        row.awaits = None
        row.set_reason(None)
        arrays.save_and_wake_array(row)
    elif row is not None:
        _release_deployment(row, waits, ensemble, timezone.now())


def _release_deployment(
    deployment: Deployment, waits: Sequence[Wait], ensemble: Ensemble, now: datetime
) -> None:
    try:
        require_within_limits(
            deployment.owner, compute_demand(apply_replica_counts(ensemble)), ensemble.max_runtime_s
        )
    except Refusal as refusal:
        raise build_never_met_refusal(refusal.detail) from None
    gate.require_admission(
        gate.AdmissionRequest.from_deployment(deployment, ensemble), now, predecessors=deployment.predecessors
    )
    add_version_if_changed(
        deployment, ensemble, source=deployment.version.source, author=deployment.owner.did
    )
    # Its deadline and its time in the queue count from now.
    waited = now - load_last_start_time(deployment)
    Deployment.objects.filter(pk=deployment.pk).update(
        awaits=None,
        updated_at=now,
        deadline_at=deployment.deadline_at + waited,
        queue_until=deployment.queue_until and deployment.queue_until + waited,
        **build_reason_columns(None),
    )
    record_timeline_event(deployment, EventKind.NOTICE, WaitsMet(tuple(wait.predecessor for wait in waits)))
    broadcast_deployment_change(deployment)
    enqueue_on_commit(ADVANCE_TASK, deployment.pk, queue="orchestrator")


@transaction.atomic
def _set_reason(waiter: ChainedWork, reason: Statement) -> None:
    if waiter.reason_statement != reason and (row := _lock_waiter(waiter)):
        type(row).objects.filter(pk=row.pk).update(**build_reason_columns(reason))
        if isinstance(row, Array):
            arrays.broadcast_array_change(row)
        else:
            broadcast_deployment_change(row)


@transaction.atomic
def _fail(waiter: ChainedWork, reason: Statement) -> None:
    """Fail a waiter. It keeps its waits, so it waits again if somebody starts it again."""
    row = _lock_waiter(waiter)
    if isinstance(row, Array):
        row.tasks.filter(state=TaskState.WAITING).update(state=TaskState.CANCELLED)
        row.set_reason(reason)
        arrays.save_and_wake_array(row)
    elif row is not None:
        request_deployment_stop(row, reason, failed=True)


class UploadUpdater(Protocol):
    """Applies the changes that jobs have made to their uploads, in this order, to another upload."""

    def __call__(
        self, owner: Identity, digest: str, jobs: Sequence[Allocation], *, git_rules: LocalGitRules | None
    ) -> str:
        """Return the digest of the updated upload."""


def list_folder_predecessors(waiter: ChainedWork, waits: Iterable[Wait]) -> list[Allocation]:
    """Return the jobs whose changes the waiter's upload lacks, in the order of their ends.

    They are its predecessors in the same folder, and theirs. A wait that mounts the results elsewhere does not count.
    """
    if not (folder := _find_script_folder(waiter)):
        return []
    ids: set[str] = set()
    waiting = [wait.after for wait in waits if not wait.path]
    while waiting:
        jobs = Deployment.objects.filter(pk__in=waiting, owner=waiter.owner, series="").exclude(pk__in=ids)
        found = {job.pk for job in jobs if _find_script_folder(job) == folder}
        ids |= found
        waiting = list(Wait.objects.filter(deployment__in=found, path="").values_list("after", flat=True))
    instances = Allocation.objects.filter(deployment__in=ids, current=True).exclude(attempt=0)
    return [
        instance
        for instance in instances.select_related("node", "deployment").order_by("ended_at")
        # Results that were downloaded before the upload are in it, unless the person has deleted them.
        if not instance.results_versions.filter(
            attempt=instance.attempt, fetched_at__lt=waiter.created_at
        ).exists()
    ]


def _find_script_folder(work: ChainedWork) -> str:
    ensemble = deserialize_ensemble(work.ensemble)
    job = ensemble.allocations.get(SINGLE_JOB_NAME)
    return ensemble.metadata.get(RUN_FOLDER, "") if job and job.workload.python and job.keep_changes else ""


def update_upload(
    ensemble: Ensemble, owner: Identity, jobs: Sequence[Allocation], update: UploadUpdater
) -> Ensemble:
    """Return the ensemble of a script with the changes of those jobs in its folder."""
    if not jobs:
        return ensemble
    spec = ensemble.allocations[SINGLE_JOB_NAME]
    git_rules = (
        None if GETS_PRIVATE_RESULTS in ensemble.metadata else LocalGitRules.from_metadata(ensemble.metadata)
    )
    files = tuple(
        replace(file, bundle=update(owner, file.bundle, jobs, git_rules=git_rules))
        if file.bundle and file.path == spec.keep_changes
        else file
        for file in spec.workload.files
    )
    updated = replace(spec, workload=replace(spec.workload, files=files))
    return replace(ensemble, allocations={**ensemble.allocations, SINGLE_JOB_NAME: updated})
