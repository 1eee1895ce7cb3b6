"""Detects which instances on this node are ready, assigns their DNS names, and marks them as up."""

from datetime import datetime, timedelta

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules import readiness
from deployments.allocations.services.uptime import (
    list_up_candidates,
    mark_allocations_up,
    record_not_up_reason,
)
from deployments.models import Allocation, Deployment
from deployments.rules import states
from workers.executors.base import ExecutionState, ExecutorError, Networking
from workers.executors.registry import get_executors
from workers.runner.action import RunningAction
from workers.runner.names import sync_names


def record_ready_instances(action: RunningAction) -> None:
    """Mark the deployment's ready instances as up. Unlike other actions, this writes rows and yields no report."""
    deployment = action.allocation.deployment
    node = action.allocation.node
    now = timezone.now()
    ready = []
    awaits_port = False
    executor_failed = False
    for instance in list_up_candidates(node.pk, now).filter(deployment=deployment).defer("spec"):
        try:
            executor = get_executors(node.identity.did).get(instance.executor)
            if (
                executor is None
                or executor.inspect(instance.execution_id).state is not ExecutionState.RUNNING
            ):
                action.ended.append(instance.execution_id)
            elif port := _find_awaited_port(instance, executor, now):
                record_not_up_reason(instance, f"waits until it opens {port}")
                awaits_port = True
            else:
                ready.append(instance)
        except ExecutorError:
            executor_failed = True
    # Assigning names briefly disconnects a container. Do it before the instance is marked as up and receives
    # requests.
    try:
        if ready:
            sync_names(deployment.pk, ready=[instance.pk for instance in ready])
    except ExecutorError as error:
        for instance in ready:
            if not instance.current:
                record_not_up_reason(instance, f"waits for its names: {error.detail}")
        ready = [instance for instance in ready if instance.current]
        executor_failed = True
    if ready and mark_allocations_up(
        deployment.pk, node.pk, now, [instance.execution_id for instance in ready]
    ):
        # The engine has nothing to do for a running deployment without a problem or an update.
        stable = Deployment.objects.filter(pk=deployment.pk, status=states.RUNNING, reason="", update=None)
        action.needs_advance = not stable.exists()
    if executor_failed and not awaits_port:
        action.pause_s = NUMBERS.sweep_idle_s
    else:
        action.pause_s = NUMBERS.allocation_port_look_s


def _find_awaited_port(instance: Allocation, executor: Networking, now: datetime) -> str:
    """Return the port that an updated instance has yet to open, or "". A health check replaces this test."""
    if instance.predecessor_ports is None or instance.health:
        return ""
    open_ports = executor.find_listening_ports(instance.execution_id)
    if open_ports is None:
        return ""
    predecessor = (
        Allocation.objects.filter(pk=instance.replaces_id or "").exclude(up_at=None).only("ports").first()
    )
    port = readiness.describe_awaited_port(
        open_ports,
        public=readiness.list_private_ports(instance.bindings),
        exposed=[f"{number}/tcp" for number in instance.exposed.split()],
        predecessor_ports=instance.predecessor_ports,
        public_before=readiness.list_private_ports(predecessor.bindings if predecessor else ()),
    )
    timeout = timedelta(seconds=NUMBERS.allocation_any_port_s)
    has_timed_out = instance.started_at is None or now - instance.started_at > timeout
    if port == readiness.ANY_PORT and has_timed_out:
        return ""
    return port
