"""Passes the results of a job on from attempt to attempt, and finds the starts that would lose them.

A node stores the results of each attempt that ran, and gives the newest to the next one (`find_saved_results`). To
continue on another machine, a job needs a *checkpoint*, which is the digest of such a version on the job's site:

1. When an instance is retired, or paused by its provider, its checkpoint becomes due.
2. Once its results have come, a worker chooses the version. A successor on another machine waits for that.
3. The successor inherits the digest, and its node copies the bundle into the container like an upload.

Results are always passed on, unless `discard_results` has ended their line.
"""

import shlex
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from django.db import transaction
from django.db.models import F, QuerySet
from django.utils import timezone

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from deployments.addresses.rules import WAKING
from deployments.ensemble.fields.allocations import AllocationType
from deployments.ensemble.graph import list_intermediate_tasks
from deployments.ensemble.replica_expansion import include_group_replicas
from deployments.models import Allocation, Deployment, ResultsVersion
from deployments.results.retention import (
    list_instances_with_held_results,
    list_instances_with_results_elsewhere,
)
from deployments.results.statements import (
    CheckpointFailed,
    ContinuesAsBefore,
    ContinuesWithAttempt,
    ContinuesWithCopy,
    ResultsDiscarded,
    ResultsInherited,
    ResultsNotMatched,
    ResultsPassedOver,
)
from deployments.results.versions import (
    describe_awaited_results,
    describe_results_obstacle,
    load_recorded_results,
)
from deployments.rules.events import FIELD_MAX, EventKind
from deployments.rules.failures import Cause
from deployments.rules.states import ALLOCATION_TERMINAL, RESTORED_BY_NODE, AllocationStatus, Desired, Resume
from deployments.services.deadlines import renew_deadlines
from deployments.services.timeline import record_timeline_event
from deployments.statements.service_notices import ServiceNotice
from deployments.versions.selectors import load_version_allocations, load_version_ensemble
from node.actors.rules.headers import DELETES_DATA
from node.models import Peer
from node.wake import NETWORK_QUEUE, enqueue_on_commit

# The task of the host node that brings the results of another node home, and makes checkpoints of them.
KEEP_RESULTS: Final = "workers.tasks.streams.keep_results"
NOT_DUE: Final = {"checkpoint_due": None, "checkpoint_problem": None}


def list_continuable_versions(instance: Allocation) -> QuerySet[ResultsVersion]:
    """Return the versions that a job has written on the instance's machine, the newest first, unless discarded."""
    return ResultsVersion.objects.filter(
        allocation__deployment=instance.deployment_id,
        allocation__name=instance.name,
        allocation__node=instance.node_id,
        attempt__gte=instance.results_since or 0,
    )


def find_saved_results(instance: Allocation) -> ResultsVersion | None:
    """Return the newest results that an attempt has left on the instance's machine, unless discarded."""
    return next(iter_saved_results(instance), None)


def iter_saved_results(instance: Allocation) -> Iterator[ResultsVersion]:
    """Yield the results that attempts have left on the instance's machine, the newest first."""
    versions = list_continuable_versions(instance).filter(is_final=True)
    return (version for version in versions if any(version.places) or version.record.losses)


def find_last_copy(instance: Allocation) -> ResultsVersion | None:
    """Return the newest complete copy that this site took while the job ran on the instance's machine."""
    return list_continuable_versions(instance).filter(is_final=False).first()


def fall_back_to_whole_version(instance: Allocation) -> None:
    """Let an ended job continue from its newest whole version, if the last one is damaged for good.

    The job's own site decides, because only it has the copies from while the job ran.
    """
    saved = find_saved_results(instance) if instance.resume and not instance.deployment.site else None
    if saved is None or not saved.record.allows_fallback:
        return
    versions = list_continuable_versions(instance).exclude(digest="")
    if whole := next((version for version in versions if not version.record.losses), None):
        instance.checkpoint, note = whole.digest, describe_continuation(whole)
    elif instance.checkpoint:
        note = ContinuesAsBefore()
    else:
        return
    instance.results_since = instance.attempt + 1
    instance.save(update_fields=["checkpoint", "results_since"])
    event = ResultsPassedOver(instance.name, saved.attempt, note)
    record_timeline_event(instance.deployment, EventKind.NOTICE, event, allocation=instance)


def describe_continuation(version: ResultsVersion) -> Statement:
    """Return the note that a job continues with this version."""
    if version.is_final:
        return ContinuesWithAttempt(version.attempt)
    return ContinuesWithCopy(version.taken_at, chosen_at=timezone.now())


def require_complete_results(instance: Allocation) -> None:
    """Raise Refusal if the next attempt of a job would lack a part of its newest results."""
    saved = find_saved_results(instance) if instance.resume in RESTORED_BY_NODE else None
    if saved is not None and saved.record.losses:
        raise build_incomplete_results_refusal(instance, "; ".join(saved.record.losses))


def build_incomplete_results_refusal(instance: Allocation, reason: str) -> Refusal:
    """Return the refusal to continue a job without all of its results."""
    return Refusal(
        Cause.RESULTS_INCOMPLETE,
        f"the results of {instance.name} are incomplete: {reason}",
        status=409,
        hint=f"{DMS} start {instance.deployment_id[:8]} --no-resume starts it from the beginning",
    )


def discard_results(instances: QuerySet[Allocation]) -> None:
    """Let the next attempts, also those of successors, start empty. The results can still be downloaded."""
    given = Deployment.objects.filter(pk__in=instances.values("deployment"), first_checkpoints__isnull=False)
    given.update(first_checkpoints=None)
    instances.update(results_since=F("attempt") + 1, checkpoint=None, **NOT_DUE)


def discard_results_for_start(instances: Iterable[Allocation], resume: bool | None = None) -> None:
    """Discard the results with which a person's start does not continue."""
    for instance in instances:
        if not ((instance.resume or instance.checkpoint) and starts_empty(instance.status, resume)):
            continue
        if (saved := find_saved_results(instance)) and saved.attempt and any(saved.places):
            source = shlex.quote(
                f"{instance.deployment_id[:8]}/{instance.name}:{next(filter(None, saved.places))}"
            )
            event = ResultsDiscarded(instance.name, saved.attempt, source[:FIELD_MAX])
            record_timeline_event(instance.deployment, EventKind.NOTICE, event, allocation=instance)
        discard_results(Allocation.objects.filter(pk=instance.pk))


def request_checkpoints(keys: Iterable[str]) -> None:
    """Mark the checkpoints of these instances as due, and wake a worker for those that have ended."""
    instances = Allocation.objects.filter(pk__in=list(keys))
    instances.update(checkpoint_due=True, checkpoint_problem=None)
    for key in instances.filter(status__in=ALLOCATION_TERMINAL).values_list("pk", flat=True):
        enqueue_on_commit(KEEP_RESULTS, key, queue=NETWORK_QUEUE)


def list_due_checkpoints() -> QuerySet[Allocation]:
    """Return the jobs that have stopped, and whose results have yet to become a checkpoint."""
    return Allocation.objects.filter(
        checkpoint_due=True, checkpoint_problem=None, status__in=ALLOCATION_TERMINAL
    ).order_by()


@transaction.atomic
def store_checkpoint(instance: Allocation, digest: str | None, note: Statement | None = None) -> None:
    """Let the successor of a job start. Without a `digest`, it gets what the instance began with."""
    deployment = Deployment.objects.select_for_update(no_key=True).get(pk=instance.deployment_id)
    if not _select_due_attempt(instance).update(checkpoint=digest or instance.checkpoint, **NOT_DUE):
        return
    if note:
        event = ServiceNotice(instance.name, note)
        record_timeline_event(deployment, EventKind.NOTICE, event, allocation=instance)
    renew_deadlines(deployment, timezone.now())  # large results may have taken hours


@transaction.atomic
def store_checkpoint_problem(instance: Allocation, problem: str) -> None:
    """Store why a job cannot continue on another machine. Its checkpoint stays due, so a successor there waits."""
    deployment = Deployment.objects.select_for_update(no_key=True).get(pk=instance.deployment_id)
    if _select_due_attempt(instance).update(checkpoint_problem=problem[:1000]):
        event = CheckpointFailed(instance.name, problem[:FIELD_MAX])
        record_timeline_event(deployment, EventKind.NOTICE, event, allocation=instance)


def _select_due_attempt(instance: Allocation) -> QuerySet[Allocation]:
    """Select the instance, unless its provider has resumed it while the worker chose the version."""
    return list_due_checkpoints().filter(pk=instance.pk, attempt=instance.attempt)


def inherit_results(deployment: Deployment, successor: Allocation, predecessor: Allocation) -> None:
    """Let a new instance continue with the results of the one that it replaces."""
    # A provider learns how an instance continues only with the request to run it.
    if not (predecessor if deployment.site else successor).resume:
        return
    fall_back_to_whole_version(predecessor)
    on_same_node = successor.node_id == predecessor.node_id and predecessor.resume is not None
    # The results of an earlier visit to the new machine are older than the checkpoint.
    since = predecessor.results_since if on_same_node else max(successor.attempt, predecessor.attempt) + 1
    rows = Allocation.objects.filter(pk=successor.pk)
    rows.update(results_since=since)
    if deployment.site:
        return  # the job's site names the checkpoint
    if not predecessor.checkpoint:
        return
    if (
        successor.resume == Resume.FROM_CHECKPOINT
        and successor.parsed_spec.results != predecessor.parsed_spec.results
    ):
        record_timeline_event(
            deployment, EventKind.NOTICE, ResultsNotMatched(successor.name), allocation=successor
        )
        return
    rows.update(checkpoint=predecessor.checkpoint)
    if not on_same_node or successor.resume == Resume.FROM_CHECKPOINT:
        record_timeline_event(
            deployment, EventKind.NOTICE, ResultsInherited(successor.name), allocation=successor
        )


def filter_jobs_starting_empty(instances: Iterable[Allocation], resume: bool | None = None) -> list[str]:
    """Return the names of the ended jobs among these that may have results, and would start without them."""
    return sorted(
        instance.name
        for instance in instances
        if instance.resume
        and instance.status in ALLOCATION_TERMINAL
        and instance.attempt >= (instance.results_since or 1)
        and starts_empty(instance.status, resume)
    )


def list_jobs_starting_empty(
    deployment: Deployment, chosen: Collection[str] = (), resume: bool | None = None
) -> list[str]:
    """Return the jobs that begin without their results if the `chosen` allocations start, or else the deployment."""
    instances = list(deployment.allocations.defer("spec"))
    if not filter_jobs_starting_empty(instances, resume):
        return []
    unfinished = {row.name for row in instances if row.status != Allocation.Status.COMPLETED}
    names = set(chosen) or unfinished or {row.name for row in instances}
    ensemble = load_version_ensemble(deployment.version_id)
    names &= ensemble.allocations.keys()
    names = include_group_replicas(ensemble, names | list_intermediate_tasks(ensemble, names))
    return filter_jobs_starting_empty((row for row in instances if row.name in names), resume)


def require_no_held_results(deployment: Deployment, instances: Iterable[Allocation]) -> None:
    """Raise Refusal if a start would replace a container that has the only copy of results."""
    keys = [
        instance.pk
        for instance in instances
        if instance.type == AllocationType.TASK and instance.desired != Desired.RETIRE
    ]
    if deployment.site or not keys:
        return  # the job's own site asks
    for job in list_instances_with_held_results().filter(pk__in=keys).select_related("node"):
        wanted = load_version_allocations(deployment.version_id).get(job.name)
        # A changed job gets a new instance, and the container of the old one stays.
        is_changed = wanted is None or wanted.hash != load_version_allocations(job.version_id)[job.name].hash
        if is_changed or job.workload.keep_container:
            continue
        key, paths = deployment.pk[:8], load_recorded_results(job).retained_paths or ["/work"]
        raise Refusal(
            DELETES_DATA,
            f"a start deletes the results of {job.name} that {job.node.name} could not store; "
            f"{DMS} deployments cp {shlex.quote(f'{key}/{job.name}:{paths[0]}')} . saves them",
            status=409,
            hint=f"afterwards, {DMS} start {key} asks before it deletes them",
        )


def require_arrived_results(instances: Iterable[Allocation], resume: bool | None = None) -> None:
    """Raise Refusal if a job would start empty before its last results are here. A client waits if they can come."""
    keys = [
        instance.pk
        for instance in instances
        if instance.type == AllocationType.TASK
        and instance.node.site
        and instance.started_at
        and instance.desired != Desired.RETIRE
        and (not instance.resume or starts_empty(instance.status, resume))
    ]
    if (job := list_instances_with_results_elsewhere().filter(pk__in=keys).first()) is None:
        return
    detail = describe_awaited_results(job)
    if Peer.objects.filter(did=job.node.site).exists() and not describe_results_obstacle(job):
        raise Refusal(WAKING, detail, status=409, hint="ask again in a moment")
    hint = f"start it when they have come, or run it as a new job; {DMS} delete gives them up"
    raise Refusal("results_awaited", detail, status=409, hint=hint)


def starts_empty(status: str, resume: bool | None) -> bool:
    """Return whether a person's start of a job begins without its results. `resume` is their explicit choice."""
    if resume is not None:
        return not resume
    return status == AllocationStatus.COMPLETED
