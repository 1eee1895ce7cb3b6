"""User commands: stop, restart or start an allocation, and start an ended deployment again.

Each writes the desired state on this site, wherever the allocation runs. The engine then acts on it.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import F, Q, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.legacy_text import was_stopped_by_pause
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.statement_columns import build_reason_columns
from deployments.addresses.publishing import reclaim_publications
from deployments.allocations.services.wakeups import wake_nodes
from deployments.arrays.task_deployments import require_not_array_task
from deployments.bids.services.predecessors import list_pending_predecessors
from deployments.chains.visibility import hide_predecessors_in_refusals
from deployments.chains.waits import build_waiting_reason, renew_deployment_waits, unmount_results
from deployments.engine import instances
from deployments.engine.advance import advance_without_bids
from deployments.ensemble.graph import list_intermediate_tasks
from deployments.ensemble.model import AllocationType
from deployments.ensemble.replica_expansion import include_group_replicas
from deployments.models import Allocation, Deployment
from deployments.models.allocation import build_desired_reason_columns
from deployments.queue.services.queue import require_queue_capacity
from deployments.results.checkpoints import (
    discard_results_for_start,
    require_arrived_results,
    require_no_held_results,
)
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.references import NameOwners
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.services.pause_marks import mark_awake
from deployments.services.succession import (
    list_same_name_deployments,
    lock_predecessors,
    record_succession,
)
from deployments.services.timeline import (
    broadcast_deployment_change,
    choose_actor_name,
    record_timeline_event,
)
from deployments.services.unconfirmed_ends import list_unreached_hosts
from deployments.shells.job_start import require_closed_shells
from deployments.statements.requests import (
    AskedForBy,
    DeploymentShutDown,
    DeploymentSleeps,
    DeploymentStartRequested,
    FailedBeforePause,
    ServiceRestartRequested,
    ServiceStartRequested,
    ServiceStopRequested,
    StartedBy,
)
from deployments.submission import gate
from deployments.submission.services import require_deployable, resolve_deadline_s
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.descriptions import describe_volumes
from deployments.volumes.services import require_single_writer
from node.pages.rules.states import get_state_label

Status = Allocation.Status


def set_grace_period(rows: QuerySet[Allocation], grace_s: float | None) -> None:
    """Set how long the running attempts may take to stop. None keeps the grace period from their ensemble."""
    if grace_s is not None:
        rows.filter(status=Allocation.Status.RUNNING).update(grace_s=grace_s, grace_attempt=F("attempt"))


def request_allocation_stop(
    allocation: Allocation, *, actor: str, name: str, grace_s: float | None = None
) -> None:
    """Request that an allocation stops. It frees its resources, and recovery does not restart it.

    Like every command for a replica in a group, this applies to the whole group.
    """
    with _lock_and_advance(allocation) as (deployment, row):
        if not row.paused:
            _require_running(deployment, row)
        rows = Allocation.objects.filter(
            pk__in=[replica.pk for replica in _list_group_replicas(deployment, row)]
        )
        set_grace_period(rows, grace_s)
        instances.request_stop(
            deployment,
            rows,
            Desired.STOP,
            AskedForBy(choose_actor_name(deployment, actor, name)),
            timezone.now(),
        )
        record_timeline_event(
            deployment,
            EventKind.ALLOCATION,
            ServiceStopRequested(name, row.name),
            allocation=row,
            actor=actor,
        )


def request_allocation_restart(allocation: Allocation, *, actor: str, name: str) -> None:
    """Request another attempt.

    A running allocation is stopped first. One that has ended, or waits for its restart, starts at once.
    """
    if Allocation.objects.filter(pk=allocation.pk, status__in=ALLOCATION_TERMINAL).exists():
        request_allocation_start(allocation, actor=actor, name=name)
        return
    with _lock_and_advance(allocation) as (deployment, row):
        if row.desired == Desired.RETIRE and len(_list_group_replicas(deployment, row)) > 1:
            return  # it restarts with its group already
        _require_running(deployment, row)
        _restart(deployment, row, actor, name)


def request_ordered_restart(allocations: Sequence[Allocation], *, actor: str, name: str) -> None:
    """Restart several allocations of an unfinished deployment, including ended ones.

    On each site, they stop in reverse `depends_on` order, and then start in that order.
    """
    with _lock_and_advance(allocations[0]) as (deployment, _):
        rows = deployment.allocations.filter(pk__in=[allocation.pk for allocation in allocations])
        restarting = list(rows.exclude(desired=Desired.RETIRE).select_related("node"))
        _require_readmission(deployment, [row for row in restarting if row.status in ALLOCATION_TERMINAL])
        _prepare_results(deployment, restarting)
        for row in restarting:
            _restart(deployment, row, actor, name)


def _restart(deployment: Deployment, row: Allocation, actor: str, name: str) -> None:
    replicas = _list_group_replicas(deployment, row)
    if len(replicas) > 1 and row.desired not in (Desired.HOLD, Desired.STANDBY):
        # Retire the whole group. Its new instances wait for that, so replicas of two runs never overlap.
        rows = Allocation.objects.filter(pk__in=[replica.pk for replica in replicas])
        instances.request_stop(
            deployment,
            rows,
            Desired.RETIRE,
            AskedForBy(choose_actor_name(deployment, actor, name)),
            timezone.now(),
        )
    elif row.status == Status.PENDING and row.desired == Desired.RUN and not row.node.site:
        Allocation.objects.filter(pk=row.pk, restart_at__isnull=False).update(restart_at=timezone.now())
        wake_nodes([(row.node_id, deployment.pk)])
    elif row.desired not in (Desired.HOLD, Desired.STANDBY):  # those have not started yet
        instances.request_next_attempt(
            deployment, row, AskedForBy(choose_actor_name(deployment, actor, name)), timezone.now()
        )
    record_timeline_event(
        deployment, EventKind.ALLOCATION, ServiceRestartRequested(name, row.name), allocation=row, actor=actor
    )


def request_allocation_start(
    allocation: Allocation, *, actor: str, name: str, resume: bool | None = None, force: bool = False
) -> None:
    """Start an allocation that has ended or is being stopped; one that runs, or waits for its start, is left alone.

    It keeps its name, volumes and ports. If its deployment has ended, that runs again, too.
    """
    current = Allocation.objects.select_related("deployment").get(pk=allocation.pk)
    if not current.startable:
        return
    if current.deployment.status in states.TERMINAL and not current.deployment.site:
        start_ended_deployment(
            current.deployment_id,
            [current.pk],
            actor=actor,
            name=name,
            now=timezone.now(),
            resume=resume,
            force=force,
        )
        return
    with _lock_and_advance(allocation) as (deployment, row):
        if row.startable and row.desired != Desired.RETIRE:
            replicas = [
                replica
                for replica in _list_group_replicas(deployment, row)
                if replica.desired != Desired.RETIRE
            ]
            _require_readmission(deployment, replicas)
            record_timeline_event(
                deployment,
                EventKind.ALLOCATION,
                ServiceStartRequested(name, row.name),
                allocation=row,
                actor=actor,
            )
            _prepare_results(deployment, replicas, resume, force=force)
            for replica in replicas:
                instances.request_next_attempt(
                    deployment, replica, StartedBy(choose_actor_name(deployment, actor, name)), timezone.now()
                )


def _prepare_results(
    deployment: Deployment, starting: Sequence[Allocation], resume: bool | None = None, *, force: bool = False
) -> None:
    """Discard the results with which a start does not continue. Refuse it if it would lose their only copy."""
    if not force:
        require_no_held_results(deployment, starting)
    require_arrived_results(starting, resume)
    discard_results_for_start(starting, resume)


def _require_readmission(deployment: Deployment, ended: Sequence[Allocation]) -> None:
    # A provider has already admitted the job as a whole.
    if ended and not deployment.site:
        gate.require_readmission(deployment, ended, timezone.now(), list_pending_predecessors(deployment))


def _list_group_replicas(deployment: Deployment, row: Allocation) -> list[Allocation]:
    """Return an instance and the other replicas of its group. A provider leaves groups to the orchestrator."""
    others = include_group_replicas(load_version_ensemble(deployment.version_id), [row.name]) - {row.name}
    if deployment.site or not others:
        return [row]
    return [row, *deployment.allocations.filter(name__in=others).select_related("node")]


@contextmanager
def _lock_and_advance(allocation: Allocation) -> Iterator[tuple[Deployment, Allocation]]:
    """Lock an allocation's deployment while the caller changes it, then advance it in the same transaction."""
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=allocation.deployment_id)
        if not deployment.launched or deployment.stopping:
            ending = deployment.stopping or deployment.status in (states.SHUTTING_DOWN, *states.TERMINAL)
            start_hint = f"start it again when it has ended: {DMS} start {deployment.pk[:8]}"
            raise Refusal(
                "deployment_not_running",
                f"{deployment.name} is {get_state_label(deployment.status).lower()}: "
                "single services can be changed only while it is running",
                status=409,
                hint=start_hint if ending else "wait until the deployment is running, or stop it",
            )
        # Reload under the lock: the caller's object may be stale.
        row = Allocation.objects.select_related("node").get(pk=allocation.pk)
        yield deployment, row
        broadcast_deployment_change(deployment, [row.node_id])
        advance_without_bids(deployment)


def _require_running(deployment: Deployment, row: Allocation) -> None:
    ended = row.status in ALLOCATION_TERMINAL
    if ended or row.desired in states.UNWANTED:
        raise Refusal(
            "allocation_not_running",
            f"{row.name} is {row.status}{'' if ended else ': it is being stopped'}",
            status=409,
            hint=f"{DMS} start {deployment.pk[:8]} {row.name} starts it again",
        )


def start_ended_deployment(
    pk: str,
    chosen: Sequence[str] = (),
    *,
    actor: str,
    name: str,
    now: datetime,
    deadline_s: float | None = None,
    changed: bool = False,
    queue: bool = False,
    resume: bool | None = None,
    force: bool = False,
    viewer: Identity | None = None,
) -> list[str]:
    """Start an ended deployment again; return the names of the allocations that start.

    `chosen` holds the keys of the instances to start. By default, those that have not completed start, or all if all
    have completed. A deployment that never took over from its predecessors retries that as a whole.

    `changed` means that it has just got a new version. Completed allocations then run again only if that version
    changes them. A sleeping deployment waits in the queue for capacity, and with `queue` any other does.

    `resume` decides whether jobs continue with their results. By default they do, unless they have finished.
    `force` gives up the results that only an ended container has.
    `viewer` is the person who gets a refusal, if nobody else does.
    """
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=pk)
        _require_startable(deployment)
        require_closed_shells(Q(job__deployment=deployment))
        if queue:
            require_queue_capacity(deployment.orchestrator, deployment.owner)
        owner, ensemble = deployment.owner, load_version_ensemble(deployment.version_id)
        partly = bool(chosen) and deployment.allocations.exclude(pk__in=chosen).exists()
        with hide_predecessors_in_refusals(deployment, viewer=viewer):
            renew_deployment_waits(deployment, ensemble, partly=partly)
        if deployment.awaits:  # the results that it had may be gone, and are not needed
            ensemble = unmount_results(ensemble, deployment.waits.all())
        require_deployable(owner, deployment.orchestrator, ensemble, NameOwners.parse(deployment.name_owners))
        predecessor_rows = lock_predecessors(owner, deployment.name, only=deployment.predecessors)
        predecessors = [old.pk for old in predecessor_rows]
        if not predecessor_rows:
            # Successors of a paused deployment are no conflict: they start nothing until it has ended.
            others = list_same_name_deployments(owner, deployment.name) if deployment.paused else ()
            waiting = [other.pk for other in others if pk in other.predecessors]
            require_single_writer(owner, deployment.name, ensemble, excluded_ids=[pk, *waiting])
        deployment.allocations.exclude(interruption=None).update(interruption=None)
        rows = list(deployment.allocations.select_related("node"))
        if deployment.paused and deployment.stopping and not chosen:
            rows = [row for row in rows if not _was_stopped_before_pause(deployment, row)]
            if not changed:
                rows = _stop_and_exclude_failed_tasks(rows)
        unfinished = [row for row in rows if row.status != Status.COMPLETED]
        if chosen and not predecessor_rows:
            names = {row.name for row in rows if row.pk in chosen}
        elif changed or unfinished:
            names = {row.name for row in unfinished}
        else:
            names = {row.name for row in rows}
        if not changed:
            names |= list_intermediate_tasks(ensemble, names)
        names_with_groups = include_group_replicas(ensemble, names)
        starting = [row for row in rows if row.name in names_with_groups]
        returning = (row for row in starting if row.desired != Desired.RETIRE)
        gate.require_readmission(deployment, returning, now, predecessors)

        deadline_s = resolve_deadline_s(deadline_s)
        reopen_deployment(deployment, now + timedelta(seconds=deadline_s), deadline_s)
        deployment.predecessors = predecessors
        deployment.attempt += 1  # so that earlier instances belong to no round of this launch
        deployment.queue_wanted |= queue or deployment.asleep_at is not None
        deployment.queue_until = (
            now + timedelta(seconds=NUMBERS.queue_wait_s) if deployment.queue_wanted else None
        )
        left_stopped = {row.pk for row in unfinished} - {row.pk for row in starting}
        if deployment.update_id or left_stopped:
            # This is not a launch: either an update supervises the start, or only some allocations start.
            deployment.running_at = now
            mark_awake([deployment])
        if deployment.awaits:
            deployment.set_reason(build_waiting_reason(deployment.waits.all()))
        deployment.save(
            update_fields=[
                "attempt",
                "queue_wanted",
                "queue_until",
                "running_at",
                "predecessors",
                "reason",
                "reason_code",
                "reason_fields",
            ]
        )

        event = DeploymentStartRequested(name, was_asleep=deployment.asleep_at is not None)
        record_timeline_event(deployment, EventKind.START, event, actor=actor)
        record_succession(deployment, predecessor_rows)
        if not predecessor_rows:
            reclaim_publications(deployment, ensemble, now)
        for volume in describe_volumes(owner, ensemble, deployment.name):
            if not volume.exists:
                record_timeline_event(deployment, EventKind.NOTICE, volume.statement)
        _prepare_results(deployment, starting, resume, force=force)
        for row in starting:
            if row.desired != Desired.RETIRE:
                instances.request_next_attempt(
                    deployment, row, StartedBy(choose_actor_name(deployment, actor, name)), now
                )
        advance_without_bids(deployment)
    return sorted(map(str, starting)) or sorted(ensemble.allocations)


def _was_stopped_before_pause(deployment: Deployment, row: Allocation) -> bool:
    """Return whether an instance was stopped individually, and so stays stopped when its deployment resumes."""
    if row.desired != Desired.STOP:
        return False
    if row.desired_reason_code is None:
        return not was_stopped_by_pause(
            row.desired_reason, sleeping=deployment.sleeping, failure=deployment.failure
        )
    reason = row.desired_reason_statement
    if deployment.sleeping:
        return reason != DeploymentSleeps()
    return reason not in (DeploymentSleeps(), DeploymentShutDown(), deployment.failure_statement)


def _stop_and_exclude_failed_tasks(rows: Sequence[Allocation]) -> list[Allocation]:
    """Return the rows without the tasks that failed before a pause, unless a waking allocation depends on them.

    The excluded tasks are set to STOP, because a failed instance that should run would fail the launch.
    """
    failed = {
        row.name: row.pk
        for row in rows
        if (row.type, row.status, row.desired) == (AllocationType.TASK, Status.FAILED, Desired.RUN)
    }
    # Repeat, because a failed task that is needed may depend on other failed tasks.
    while True:
        waking = [row for row in rows if row.name not in failed]
        needed = {name for row in waking for name in row.parsed_spec.depends_on}
        if needed.isdisjoint(failed):
            break
        failed = {name: key for name, key in failed.items() if name not in needed}
    Allocation.objects.filter(pk__in=failed.values()).update(
        desired=Desired.STOP, **build_desired_reason_columns(FailedBeforePause())
    )
    return waking


def reopen_deployment(deployment: Deployment, deadline_at: datetime, deadline_s: float | None = None) -> None:
    """Set an ended deployment's desired state to RUN, and clear its outcome. The next step derives its status."""
    values: dict[str, object] = {
        "desired": Desired.RUN,
        **build_reason_columns(None, "failure"),
        "outcome": "",
        **build_reason_columns(None),
        "reasons": [],
        "predecessors": [],
        "completed_at": None,
        "running_at": None,
        "deadline_at": deadline_at,
        "deadline_s": deadline_s,
    }
    for name, value in values.items():
        setattr(deployment, name, value)
    deployment.save(update_fields=list(values))


def require_orchestrator(deployment: Deployment, command: str) -> None:
    """Raise Refusal for a part of another site's deployment."""
    if deployment.site:
        raise Refusal(
            "not_orchestrator",
            f"{deployment.name} is a part of a deployment of another site, which alone can {command} it",
            status=409,
            hint=f"{command} it at the site that it was submitted to",
        )


def _require_startable(deployment: Deployment) -> None:
    require_not_array_task(
        deployment, f"{DMS} deployments array retry runs its failed and cancelled tasks again"
    )
    require_orchestrator(deployment, "start")
    if deployment.is_shell:
        hint = f"{DMS} ssh {deployment.metadata[states.SHELL_OF][:8]} opens a new one"
        raise Refusal(
            "shell_not_startable", f"{deployment.name} is the shell of a job", status=409, hint=hint
        )
    if deployment.status not in states.TERMINAL or deployment.delete_wanted:
        raise Refusal(
            "deployment_not_ended",
            f"{deployment.name} is {get_state_label(deployment.status).lower()}",
            status=409,
            hint="wait until it has ended" if deployment.stopping else "name a service that has ended",
        )
    if names := list_unreached_hosts(deployment):
        raise Refusal(
            "end_unconfirmed",
            f"{', '.join(names)} could not be told yet to stop, and may still run a part of {deployment.name}",
            status=409,
            hint="wait until its outcome is no longer unconfirmed, or deploy its file again",
        )
