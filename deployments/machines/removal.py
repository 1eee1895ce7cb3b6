"""Drains a node, or removes one that will not come back. Its work moves, finishes or fails.

If a removed node comes back after all, its worker finds that its allocations have ended, and removes what still runs.
"""

from datetime import timedelta

from django.db import transaction

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.lifecycle import (
    select_allocation_relations,
    write_off_allocations,
)
from deployments.allocations.services.reports import record_allocation_end
from deployments.ensemble.model import AllocationType
from deployments.machines.loss import list_unfenced_instances
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.failures import Cause
from deployments.services.stop import ADVANCE_TASK, request_deployment_failure, request_deployment_stop
from deployments.services.timeline import record_timeline_event
from deployments.services.unconfirmed_ends import confirm_ends_on_node
from deployments.statements.absences import OwnMachineGivenUp
from deployments.statements.availability import StoppedWithMachine
from deployments.statements.pauses import MachineBeingDrained
from deployments.statements.requests import StoppedBecause
from deployments.statements.service_notices import ServiceNotice
from deployments.statements.status import StopAssumed
from node.actors.registry import Call
from node.hosts.selectors import get_leader_node
from node.hosts.services import remove_host
from node.machines.services import drain
from node.machines.services.disk_usage import remove_kept_containers
from node.machines.services.hardware import record_node_event
from node.models import Node, Onboarding
from node.statements import MachineGivenUp
from node.wake import enqueue_on_commit
from node.workers.selectors import find_absence_start
from node.workers.services import mark_node_offline


def remove_worker_node(call: Call, *, force: bool) -> int:
    """End all allocations of the node and return their number.

    Raise Refusal if its worker runs, or if it has work and `force` is false.
    """
    node = call.node
    _require_removable(node, call)
    remaining = list(
        select_allocation_relations(
            Allocation.objects.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
        )
    )
    if remaining and not force:
        raise Refusal(
            "work_is_running",
            f"{len(remaining)} services were on {node.name}: "
            + ", ".join(row.name for row in remaining[:20]),
            status=409,
            hint="wait until it is back; or switch it off, and use Force (--force): "
            "what may move then starts elsewhere, and the other deployments fail",
            reasons=tuple(
                Reason("running", f"{row.name} is {row.standing}", row.public_id) for row in remaining
            ),
        )
    staying = list_unfenced_instances(node)
    for row in remaining:
        _end_allocation(row, call, fails=row.pk in staying)
    confirm_ends_on_node(node, StopAssumed(node.name))
    with transaction.atomic():
        remove_host(node)
        mark_node_offline(node, call.now)
        Node.objects.filter(pk=node.pk).update(removed_at=call.now)
        Onboarding.objects.filter(node=node).delete()
        remove_kept_containers(node=node)
        record_node_event(node, "presence", MachineGivenUp(), actor=call.invoker.did)
    # Only now may backups take the place of its volumes.
    for key in {row.deployment_id for row in remaining}:
        enqueue_on_commit(ADVANCE_TASK, key, queue="orchestrator")
    return len(remaining)


def _end_allocation(row: Allocation, call: Call, *, fails: bool) -> None:
    """End an allocation with its deployment, or else as after the loss of its node, so that it gets another one."""
    reason, rows = OwnMachineGivenUp(call.node.name), Allocation.objects.filter(pk=row.pk)
    with transaction.atomic():
        # The engine may be stopping this deployment already, and it locks a deployment before its allocations.
        Deployment.objects.select_for_update(no_key=True).filter(pk=row.deployment_id).exists()
        if fails:
            request_deployment_failure(row.deployment, reason)
            record_timeline_event(
                row.deployment, EventKind.SHUTDOWN, StoppedWithMachine(call.node.name), actor=call.invoker.did
            )
            row.desired = states.Desired.RETIRE
            rows.update(desired=row.desired)
            record_allocation_end(row, ExecutionEnd(Cause.GONE, str(reason)))
        else:
            # This lets the sweep make up for a wake-up that gets lost.
            Deployment.objects.filter(pk=row.deployment_id).update(unreconciled=True)
            write_off_allocations(rows, Cause.NODE_LOST, str(reason), call.now)
            record_timeline_event(
                row.deployment,
                EventKind.RECOVERY,
                ServiceNotice(row.name, reason),
                actor=call.invoker.did,
                cause=Cause.NODE_LOST,
            )


def _require_removable(node: Node, call: Call) -> None:
    if node.pk == get_leader_node().pk:
        raise Refusal(
            "own_site",
            f"{node.name} is the host node of the site",
            status=409,
            hint="name a worker node; with several hosts, hand the lead over first",
        )
    if node.last_seen_at is not None and find_absence_start(node, call.now) is None:
        raise Refusal(
            "node_is_there",
            f"the worker of {node.name} runs",
            status=409,
            hint=f"drain it with {DMS} machines drain --node NAME, "
            f"then run {DMS} machines worker leave on that machine",
        )


def start_node_drain(
    call: Call, *, reason: str, stop: bool, move: bool = False, notice_s: float | None = None
) -> int:
    """Begin to drain the node; with `stop`, shut down its deployments with services and return their number."""
    node = call.node
    until = None if notice_s is None else call.now + timedelta(seconds=notice_s)
    drain.mark_node_draining(
        node, reason=reason, actor=call.invoker.did, now=call.now, move=move or until is not None, until=until
    )
    if not stop:
        return 0
    stop_reason = StoppedBecause(MachineBeingDrained(node.name, reason))
    stopping = 0
    for deployment in _list_service_deployments(node):
        with transaction.atomic():
            stopping += request_deployment_stop(deployment, stop_reason, actor=call.invoker.did)
    return stopping


def _list_service_deployments(node: Node) -> list[Deployment]:
    services = Allocation.objects.filter(node=node, type=AllocationType.SERVICE, spare=False)
    ids = services.exclude(status__in=states.ALLOCATION_TERMINAL).values("deployment_id")
    return list(Deployment.objects.filter(pk__in=ids, status__in=states.UNFINISHED).order_by("created_at"))


def count_node_work(node: Node) -> tuple[int, int]:
    """Return the number of allocations that the node still has, and the number of their deployments."""
    remaining = Allocation.objects.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
    return remaining.count(), remaining.values("deployment_id").distinct().count()
