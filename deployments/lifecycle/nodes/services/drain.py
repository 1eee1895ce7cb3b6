"""The drain of a node: its services may move away or be shut down, and its tasks may finish."""

from __future__ import annotations

from datetime import timedelta

from django.db import transaction

from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.services.stop import stop_ask
from deployments.spec.ensemble.model import AllocationType
from node.actors.registry import Call
from node.machine.services import drain
from node.models import Node


def node_drain(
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
    why = f"{node.name} is being drained" + (f": {reason}" if reason else "")
    asked = 0
    for deployment in _with_services(node):
        with transaction.atomic():
            asked += stop_ask(deployment, f"shutdown because {why}", actor=call.invoker.did)
    return asked


def _with_services(node: Node) -> list[Deployment]:
    here = Allocation.objects.filter(node=node, type=AllocationType.SERVICE, spare=False)
    ids = here.exclude(status__in=states.ALLOCATION_TERMINAL).values("deployment_id")
    return list(Deployment.objects.filter(pk__in=ids, status__in=states.UNFINISHED).order_by("created_at"))


def node_work(node: Node) -> tuple[int, int]:
    """Return the number of allocations that the node still has, and the number of their deployments."""
    left = Allocation.objects.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
    return left.count(), left.values("deployment_id").distinct().count()
