"""The life of one allocation: requested, claimed by a worker, started, stopped, ended.

The node's worker calls these functions. Every change of status is a conditional UPDATE, so that a late or repeated
report changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import Case, F, QuerySet, Value, When
from django.utils import timezone

from capabilities.paging import under
from capabilities.rules.numbers import NUMBERS
from deployments.allocation.rules.health import check_of
from deployments.allocation.services.health import first_health
from deployments.allocation.services.order import stopping_after
from deployments.allocation.services.recovery import (
    START,
    STOP,
    attempt_ended,
    attempt_started,
    attempts_open,
    due,
    due_alone,
    execution_id,
    group_goes_on,
    recovers,
)
from deployments.allocation.services.uptime import settle_soon
from deployments.cost.services.meter import meter_end, meter_start, meters_write_off
from deployments.ensemble.model import AllocationType
from deployments.models import (
    DOCUMENTS,
    RESTARTING,
    STOPPING,
    Allocation,
    AllocationAttempt,
    Deployment,
    Part,
)
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.rules.failures import Cause, failed
from deployments.rules.states import Desired
from deployments.services.timeline import announce, record
from node.machine.services.ledger import allocate, release
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.wake import node_queue, wake
from node.workers.claims import free_abandoned, take, unclaimed
from node.workers.rules import on_worker_node
from node.workers.stopping import Interrupted, leave_if_stopping

Status = Allocation.Status
KILLED = "killed"
EXPOSED_MAX = 30  # ports; some images name a whole range
# After a request to stop, an end with one of these causes is not a failure.
STOPPED = frozenset({"stopped", "completed", "exit_code", KILLED, "gone", "engine_restarted", "cut_off"})
# With these causes an instance may have stood still for long before its node noticed.
DOWN = frozenset({Cause.GONE, Cause.ENGINE_RESTARTED})
# The wish for an instance that has completed. One that was about to move stays, or its work would be done twice.
DONE = Case(When(current=True, desired=Desired.RETIRE, then=Value(Desired.RUN.value)), default=F("desired"))


@dataclass(frozen=True, slots=True)
class Ending:
    """How an execution ended: its named cause, a sentence about it, and its exit code and time if they are known."""

    cause: Cause
    detail: str = ""
    exit_code: int | None = None
    at: datetime | None = None


def ask_start(allocations: Sequence[Allocation]) -> None:
    """Open the first attempt of these allocations, and wake the workers of their nodes."""
    for allocation in allocations:
        allocation.attempt += 1
        allocation.execution_id = execution_id(allocation)
        row = Allocation.objects.filter(pk=allocation.pk)
        row.update(attempt=allocation.attempt, execution_id=allocation.execution_id)
        wake(START, allocation.pk, queue=node_queue(allocation.node_id))
    attempts_open(allocations)


def claim(allocation_id: str, *, now: datetime, lease_s: float) -> Allocation | None:
    """Claim the work on an allocation for `lease_s` seconds. Return None if another worker has it or none is due."""
    row = Allocation.objects.filter(pk=allocation_id)
    unended = row.exclude(status__in=states.ALLOCATION_TERMINAL)
    # Most allocations are not part of a group's restart, so the cheaper condition is tried first.
    token = take(unended.filter(due_alone(now)), now=now, lease_s=lease_s)
    if not token and row.filter(RESTARTING).exists():
        token = take(unended.filter(due(row, now)), now=now, lease_s=lease_s)
    allocation = with_all(row).first() if token else None
    if allocation is not None:
        allocation.claim = token
    return allocation


def with_all(rows: QuerySet[Allocation]) -> QuerySet[Allocation]:
    """Join the deployment, owner and node of each allocation, without their long documents, which few steps read."""
    joined = rows.select_related("deployment", "owner", "node__identity")
    return joined.defer(*under("deployment", DOCUMENTS), *under("node", NODE_DOCUMENTS))


def with_execution(execution_id: str) -> Allocation | None:
    """Return the allocation whose current attempt is this execution, with the rows that `with_all` joins."""
    return with_all(Allocation.objects.filter(execution_id=execution_id)).first()


def must_stop(allocation_id: str) -> bool:
    """Return whether somebody has asked to stop the allocation."""
    return Allocation.objects.filter(STOPPING, pk=allocation_id).exists()


def claim_end(allocation: Allocation, *, now: datetime, lease_s: float) -> bool:
    """Claim the task of recording the end of an allocation. Return False if another worker does it or has done it."""
    row = Allocation.objects.filter(pk=allocation.pk, attempt=allocation.attempt)
    allocation.claim = take(row.exclude(status__in=states.ALLOCATION_TERMINAL), now=now, lease_s=lease_s)
    return bool(allocation.claim)


def let_go(allocation: Allocation, *, progress: str = "") -> None:
    """Give up the claim, so that the next sweep finds the work."""
    allocation.release(progress=progress[:120])
    announce(allocation.deployment, [allocation.node_id])


@contextmanager
def working_on(allocation: Allocation) -> Iterator[None]:
    """Leave a claimed allocation as it was, and due, if the work on it is interrupted."""
    try:
        yield
    except Interrupted:
        let_go(allocation)


def renew(allocation: Allocation, progress: str = "") -> None:
    """Extend the claim and store the progress. Raise Interrupted if the claim is lost, or the worker is stopping."""
    leave_if_stopping()
    allocation.renew(NUMBERS.step_lease_s, **({"progress": progress[:120]} if progress else {}))
    announce(allocation.deployment, [allocation.node_id])


def _lock(deployment_id: str) -> None:
    """Lock the deployment's row before the allocation's. `advance` uses this order, and another would deadlock."""
    Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).values_list("pk").first()


def allocation_prepared(allocation: Allocation) -> None:
    """Record that a claimed allocation has everything for its start, and give up the claim."""
    with transaction.atomic():
        _lock(allocation.deployment_id)
        if allocation.held().update(prepared_at=timezone.now(), lease_until=None, progress=""):
            record(
                allocation.deployment,
                EventKind.ALLOCATION,
                f"{allocation} is prepared",
                allocation=allocation,
            )
            announce(allocation.deployment, [allocation.node_id])


def allocation_started(
    allocation: Allocation,
    *,
    priv_addr: str,
    started_at: datetime | None,
    image_check: Mapping[str, Any] | None = None,
    notes: Iterable[str] = (),
    exposed: Iterable[int] = (),
) -> bool:
    """Record that the execution runs. Return False if the allocation has ended, or has another attempt or worker.

    `image_check` is the health check that the image brings. It is made for the service that the image runs, so it
    counts for a task only if the ensemble asks for it. `notes` say what the node could not do as it was asked.
    `exposed` are the TCP ports that the image or the ensemble names.
    """
    own = allocation.spec.get("healthcheck")
    brought = (
        dict(image_check) if image_check and (allocation.type == AllocationType.SERVICE or own) else None
    )
    with transaction.atomic():
        _lock(allocation.deployment_id)
        changed = (
            allocation.held()
            .filter(status=Status.PENDING, attempt=allocation.attempt)
            .update(
                status=Status.RUNNING,
                priv_addr=priv_addr,
                exposed=" ".join(map(str, sorted(exposed)[:EXPOSED_MAX])),
                started_at=started_at or timezone.now(),
                lease_until=None,
                progress="",
                reason="",
                detail="",
                restart_at=None,
                up_at=None,
                held_bytes=0,
                notes="\n".join(notes),
                image_check=brought,
                **first_health(check_of(own, brought)),
            )
        )
        if not changed:
            return False
        allocate(allocation.pk)
        attempt_started(allocation, started_at or timezone.now())
        if allocation.deployment.site:
            meter_start(allocation, started_at or timezone.now(), timezone.now())
        record(
            allocation.deployment,
            EventKind.ALLOCATION,
            f"{allocation} started" + (f" (attempt {allocation.attempt})" if allocation.attempt > 1 else ""),
            allocation=allocation,
            status=Status.RUNNING,
        )
        if allocation.restarting:
            group_goes_on(allocation.deployment_id)
        if allocation.restarting or allocation.deployment.running_at is not None:
            settle_soon(allocation.deployment_id, allocation.node_id, allocation.early_ends)
        announce(allocation.deployment, [allocation.node_id])
    return True


def allocation_ended(allocation: Allocation, ending: Ending) -> bool:
    """Record the end of the attempt with its cause, then restart the allocation or free its resources.

    Returns False if the end was recorded already, or another worker has claimed that.
    """
    status, cause, text = _verdict(allocation, ending)
    now = timezone.now()
    with transaction.atomic():
        _lock(allocation.deployment_id)
        changed = (
            allocation.held()
            .filter(attempt=allocation.attempt)
            .exclude(status__in=states.ALLOCATION_TERMINAL)
            .update(
                status=status,
                reason=cause,
                detail=ending.detail,
                exit_code=ending.exit_code,
                ended_at=now,
                lease_until=None,
                progress="",
            )
        )
        if not changed:
            return False
        attempt_ended(allocation, cause=cause, detail=ending.detail, exit_code=ending.exit_code, at=now)
        record(
            allocation.deployment,
            EventKind.ALLOCATION,
            text,
            allocation=allocation,
            news=News.CRASH if status == Status.FAILED else None,
            status=status,
            cause=cause,
            exit_code=ending.exit_code,
        )
        failed = status == Status.FAILED
        again = status != Status.COMPLETED and recovers(
            allocation, cause=cause, failed=failed, detail=ending.detail, now=now
        )
        if allocation.deployment.site and (not again or ending.cause in DOWN):
            meter_end(allocation, ending.at or (None if ending.cause in DOWN else now))
        if not again:
            # The allocation does not start again, even if it waited for a restart.
            Allocation.objects.filter(pk=allocation.pk).update(
                desired_attempt=0,
                restart_at=None,
                **({"desired": DONE} if status == Status.COMPLETED else {}),
            )
            release([allocation.pk])
            if allocation.awaited_to_end:
                group_goes_on(allocation.deployment_id)
        for key in stopping_after(allocation).values_list("pk", flat=True):
            wake(STOP, key, queue=node_queue(allocation.node_id))
        announce(allocation.deployment, [allocation.node_id])
    return True


def _verdict(allocation: Allocation, ending: Ending) -> tuple[str, str, str]:
    """Return the status, the cause and a sentence for the timeline.

    A service that exits by itself has failed, unless its restart policy accepts exit code 0.
    """
    if ending.cause == Cause.COMPLETED and allocation.type == AllocationType.TASK:
        if allocation.restarting:
            return Status.COMPLETED, "completed", f"{allocation} completed before its group was restarted"
        if allocation.desired == Desired.RETIRE:
            return Status.COMPLETED, "completed", f"{allocation} completed before it was stopped"
    if allocation.stopping and ending.cause in STOPPED:
        if ending.detail.startswith(KILLED):
            return Status.TERMINATED, KILLED, f"{allocation} was {ending.detail}"
        return Status.TERMINATED, "stopped", f"{allocation} stopped"
    if ending.cause == Cause.COMPLETED and _may_complete(allocation):
        return Status.COMPLETED, "completed", f"{allocation} completed"
    if ending.cause == Cause.COMPLETED:
        return Status.FAILED, Cause.EXITED, f"{allocation} exited by itself, but it is a service"
    return Status.FAILED, ending.cause[:40], failed(allocation, ending.cause, ending.detail)


def _may_complete(allocation: Allocation) -> bool:
    return allocation.type == AllocationType.TASK or allocation.workload.may_complete


def allocations_stop(rows: QuerySet[Allocation], desired: Desired, why: str) -> None:
    """Ask to stop or retire these allocations. Those of this site that have had no attempt end at once."""
    rows.exclude(desired=Desired.RETIRE).update(desired=desired, desired_why=why[:120])
    here = rows.filter(node__site="").exclude(status__in=states.ALLOCATION_TERMINAL)
    unbegun = []
    for key, node_id, execution in here.values_list("pk", "node_id", "execution_id"):
        if execution:
            wake(STOP, key, queue=node_queue(node_id))
        else:
            unbegun.append(key)
    for allocation in with_all(Allocation.objects.filter(pk__in=unbegun)):
        allocation_ended(allocation, Ending(Cause.STOPPED, "never started"))


def allocations_write_off(rows: QuerySet[Allocation], cause: Cause, detail: str, now: datetime) -> None:
    """Count allocations as ended without word of their nodes, and free what they hold on this site.

    A node that comes back removes whatever has such a row.
    """
    keys = list(rows.exclude(status__in=states.ALLOCATION_TERMINAL).values_list("pk", flat=True))
    status = Case(*(When(desired=one, then=Value(states.written_off(one).value)) for one in Desired))
    Allocation.objects.filter(pk__in=keys).update(
        status=status,
        reason=cause,
        detail=detail[:1000],
        ended_at=now,
        progress="",
        desired_attempt=0,
        restart_at=None,
        lease_until=None,
    )
    attempts = AllocationAttempt.objects.filter(allocation__in=keys, ended_at=None)
    attempts.update(ended_at=now, cause=cause, detail=detail[:1000])
    meters_write_off(keys, now)
    release(keys)


def unfinished_on(node_id: UUID) -> list[tuple[str, bool]]:
    """Return the allocations of a node that wait for a worker, each with whether it is to be stopped."""
    now = timezone.now()
    here = Allocation.objects.filter(node_id=node_id)
    rows = here.filter(due(here, now), unclaimed(now))
    unended = rows.exclude(status__in=states.ALLOCATION_TERMINAL).order_by("created_at")
    return [(row.pk, row.stopping) for row in unended.only("desired", "desired_attempt", "attempt")]


def drop_leases(node_id: UUID) -> None:
    """Free the claims that ended workers of this node have left. Those of the host node also claim parts."""
    free_abandoned(Allocation.objects.filter(node_id=node_id))
    if not on_worker_node():
        free_abandoned(Part.objects.all())
