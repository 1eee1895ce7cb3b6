"""The drain of a node: its services may move away or be shut down, and its tasks may finish."""

from datetime import timedelta

from django.db import transaction

from deployments.ensemble.model import AllocationType
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.pauses import MachineBeingDrained
from deployments.statements.requests import StoppedBecause
from node.actors.registry import Call
from node.machines.services import drain
from node.models import Node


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
