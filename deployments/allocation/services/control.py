"""Stops, restarts or starts one allocation on request, on this site or another."""

from __future__ import annotations

from django.db import transaction
from django.utils import timezone

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.allocation.services.recovery import START, STOP
from deployments.ensemble.model import SHARED_NETWORK
from deployments.models import Allocation, Deployment
from deployments.placement.services.negotiation import allocations_delete
from deployments.remote.services.routing import route_to_allocation, site_of
from deployments.rules import states
from deployments.services.start import allocations_again, deployment_start
from deployments.services.stop import ADVANCE
from deployments.services.timeline import announce, move, record
from node.peers.rules.delivery import Unreachable
from node.wake import node_queue, wake

# If a message fails at one of these steps, the other site has certainly not received it.
NOT_ARRIVED = ("address", "resolve", "connect", "tls", "clock")


def allocation_stop_ask(allocation: Allocation, *, actor: str, name: str) -> None:
    """Ask for the end of an allocation. It frees its resources, and recovery does not restart it."""
    _change(allocation, restart=False, actor=actor, name=name)


def allocation_restart_ask(allocation: Allocation, *, actor: str, name: str) -> None:
    """Ask for another attempt. A running allocation is stopped first; one that waits for its restart starts at once.

    One that has ended starts again.
    """
    if Allocation.objects.filter(pk=allocation.pk, status__in=states.ALLOCATION_TERMINAL).exists():
        allocation_start_ask(allocation, actor=actor, name=name)
        return
    _change(allocation, restart=True, actor=actor, name=name)


def allocation_start_ask(allocation: Allocation, *, actor: str, name: str) -> None:
    """Start an allocation that has ended; one that runs, or waits for its start, is left alone.

    It keeps its name, volumes and ports. If its deployment has ended, that runs again, too.
    """
    row = Allocation.objects.select_related("node", "deployment").get(pk=allocation.pk)
    if row.status not in states.ALLOCATION_TERMINAL:
        return
    now = timezone.now()
    if row.deployment.status in states.TERMINAL and not row.deployment.site:
        deployment_start(row.deployment_id, [row.pk], actor=actor, name=name, now=now)
        return
    others = row.deployment.allocations.filter(node__site=row.node.site)
    remote = bool(row.node.site) and others.exclude(status__in=states.ALLOCATION_TERMINAL).exists()
    if remote:
        _refuse_idle(row.deployment)
        route_to_allocation(row, "start", {})
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=row.deployment_id)
        _refuse_idle(deployment)
        row = Allocation.objects.select_related("node").get(pk=row.pk)
        if row.status not in states.ALLOCATION_TERMINAL:
            return
        record(deployment, "allocation", f"{name} started {row} again"[:160], allocation=row, actor=actor)
        if not row.node.site:
            allocations_again(deployment, [row], f"started by {name}", now)
        elif remote:
            # The next attempt has the next number there, too, so an older report cannot end it.
            Allocation.objects.filter(pk=row.pk).update(
                status=Allocation.Status.PENDING, attempt=row.attempt + 1, stop_wanted=False, ended_at=None
            )
            announce(deployment)
        else:
            # The other site has released its whole part.
            allocations_delete(deployment, [row.ensemble_node])
            move(deployment, states.UPDATING, f"placing {row.ensemble_node} again")
            wake(ADVANCE, deployment.pk, queue="orchestrator")


def _change(allocation: Allocation, *, restart: bool, actor: str, name: str) -> None:
    if site_of(allocation):
        _change_remote(allocation, restart=restart, actor=actor, name=name)
        return
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=allocation.deployment_id)
        row = Allocation.objects.get(pk=allocation.pk)
        _refuse(deployment, row, stopping=row.stop_wanted and not row.restart_why)
        why = f"asked for by {name}"[:120]
        rows = Allocation.objects.filter(pk=row.pk)
        if not restart:
            rows.update(stop_wanted=True, restart_why="")
            wake(STOP, row.pk, queue=node_queue(row.node_id))
        elif row.status == Allocation.Status.RUNNING:
            # Allocations that share its network lose that, and restart with it.
            shared = Allocation.objects.filter(
                deployment=deployment,
                status=Allocation.Status.RUNNING,
                spec__execution__params__network_mode=f"{SHARED_NETWORK}{row.name}",
            )
            both = [row.pk, *shared.values_list("pk", flat=True)]
            Allocation.objects.filter(pk__in=both).update(stop_wanted=True, restart_why=why)
            for key in both:
                wake(STOP, key, queue=node_queue(row.node_id))
        else:
            rows.update(restart_at=timezone.now())
            wake(START, row.pk, queue=node_queue(row.node_id))
        _note(deployment, row, restart=restart, actor=actor, name=name)
        announce(deployment, [row.node_id])


def _change_remote(allocation: Allocation, *, restart: bool, actor: str, name: str) -> None:
    """Ask the site that runs the allocation to stop or restart it. Its reports tell when that is done."""
    deployment = Deployment.objects.get(pk=allocation.deployment_id)
    row = Allocation.objects.get(pk=allocation.pk)
    # Only the other site knows whether it is stopping the allocation: an earlier request may not have arrived there.
    _refuse(deployment, row, stopping=False)
    rows = Allocation.objects.filter(pk=row.pk)
    # Set this before the request: the end of an allocation without it is a failure, and leads to a redeploy.
    newly_set = not restart and rows.filter(stop_wanted=False).update(stop_wanted=True)
    try:
        route_to_allocation(row, "restart" if restart else "shutdown", {})
    except Refusal as fault:
        # If the request may have arrived, the site may have stopped the allocation although no answer came.
        unsure = isinstance(fault, Unreachable) and fault.step not in NOT_ARRIVED
        if newly_set and not unsure:
            rows.update(stop_wanted=False)
        raise
    if restart:
        rows.update(stop_wanted=False)
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=deployment.pk)
        _note(deployment, row, restart=restart, actor=actor, name=name)
        announce(deployment)


def _refuse_idle(deployment: Deployment) -> None:
    if deployment.phase != states.RUNNING or deployment.stop_wanted:
        raise Refusal(
            "deployment_not_running",
            f"{deployment.name} is {deployment.status}: single allocations can be changed only while it is Running",
            status=409,
            hint="wait until the deployment is Running, or shut it down",
        )


def _refuse(deployment: Deployment, row: Allocation, *, stopping: bool) -> None:
    _refuse_idle(deployment)
    if row.status in states.ALLOCATION_TERMINAL or stopping:
        raise Refusal(
            "allocation_not_running",
            f"{row} is {row.status}{': it is being stopped' if stopping else ''}",
            status=409,
            hint=f"{DMS} start {deployment.pk[:8]} {row} starts it again once it has ended",
        )


def _note(deployment: Deployment, row: Allocation, *, restart: bool, actor: str, name: str) -> None:
    text = f"{name} asked to {'restart' if restart else 'stop'} {row}"[:160]
    record(deployment, "allocation", text, allocation=row, actor=actor)
