"""The health of allocations in the database: selects the allocations to check, and stores the results."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db import transaction
from django.utils import timezone

from deployments.allocations.rules import health
from deployments.allocations.services.recovery import wake_restarting_group
from deployments.allocations.services.wakeups import wake_nodes
from deployments.ensemble.model import KEEP, STARTED, HealthcheckSpec
from deployments.models import RELATED_DEFERRED_FIELDS, STOPPING, Allocation, Deployment
from deployments.networks.names import schedule_layout_update
from deployments.rules.events import EventKind
from deployments.rules.states import HealthState
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.attempts import HealthChanged
from deployments.versions.selectors import load_version_ensemble

FIELDS = (
    "pk",
    "attempt",
    "deployment_id",
    "owner_id",
    "execution_id",
    "executor",
    "name",
    "dns_name",
    "started_at",
    "health",
    "health_failures",
)


@dataclass(frozen=True, slots=True)
class MonitoredAttempt:
    """A running attempt that has a health check."""

    allocation_id: str
    attempt: int
    deployment_id: str
    owner_id: int
    execution_id: str
    executor: str
    name: str
    dns_name: str
    started_at: datetime | None
    health: str
    failures: int


def build_initial_health_fields(check: HealthcheckSpec | None) -> dict[str, Any]:
    """Return the health fields of an attempt that has just been started."""
    state = HealthState.STARTING if check else HealthState.NONE
    return {"health": state, "health_detail": "", "health_failures": 0, "health_checked_at": None}


def list_monitored_attempts(node_id: UUID) -> list[MonitoredAttempt]:
    """Return the allocations to check on a node: they run, have a health check, and nobody has asked to stop them."""
    rows = Allocation.objects.filter(~STOPPING, node_id=node_id, status=Allocation.Status.RUNNING)
    return [
        MonitoredAttempt(*row)
        for row in rows.exclude(health=HealthState.NONE).order_by().values_list(*FIELDS)
    ]


def load_health_check_specs(allocation_ids: Iterable[str]) -> dict[str, HealthcheckSpec]:
    """Return the health check of each allocation, by id. Leave out those without one."""
    rows = Allocation.objects.filter(pk__in=list(allocation_ids)).values_list(
        "pk", "spec__healthcheck", "image_check"
    )
    return {pk: check for pk, own, image in rows if (check := health.resolve_health_check(own, image))}


def load_non_blocking_allocations(deployment: Deployment) -> health.NonBlockingAllocations:
    """Return the deployment's allocations that hold back nothing although they are not healthy."""
    rows = deployment.allocations.order_by().values_list(
        "name", "status", "health", "spec__healthcheck", "image_check"
    )
    specs = load_version_ensemble(deployment.version_id).allocations.values()
    needed = {name for spec in specs for name in spec.depends_on if spec.wait_for.get(name) != STARTED}
    unready = {
        name: (state, health.resolve_health_check(own, image))
        for name, status, state, own, image in rows
        if name not in needed and status == Allocation.Status.RUNNING and state in health.UNREADY
    }
    kept = frozenset(name for name, (_, check) in unready.items() if check and check.on_unhealthy == KEEP)
    unhealthy = frozenset(name for name in kept if unready[name][0] == HealthState.UNHEALTHY)
    return health.NonBlockingAllocations(frozenset(unready), kept, unhealthy)


def record_health_result(row: MonitoredAttempt, *, state: str, failures: int, detail: str) -> bool:
    """Store the result of a check, and record a change of health in the timeline.

    Returns False if the attempt has ended or is to stop.
    """
    attempt = Allocation.objects.filter(
        ~STOPPING, pk=row.allocation_id, attempt=row.attempt, status=Allocation.Status.RUNNING
    )
    fields = {"health_failures": failures, "health_detail": detail, "health_checked_at": timezone.now()}
    deployments = Deployment.objects.defer(*RELATED_DEFERRED_FIELDS)
    # The health rarely changes. If it has not, one UPDATE is enough, without waiting for the deployment's row.
    if attempt.filter(health=state).update(**fields):
        allocation = Allocation.objects.only("node_id").get(pk=row.allocation_id)
        broadcast_deployment_change(deployments.get(pk=row.deployment_id), [allocation.node_id])
        return True
    with transaction.atomic():
        deployment = deployments.select_for_update(no_key=True).get(pk=row.deployment_id)
        before = attempt.values_list("health", flat=True).first()
        if before is None:
            return False
        attempt.update(health=state, **fields)
        if state == HealthState.HEALTHY:
            # An instance of an update is up only when its node has given it its names.
            attempt.filter(up_at=None, predecessor_ports__isnull=True, current=True).update(
                up_at=timezone.now(), early_ends=0
            )
        allocation = Allocation.objects.defer("spec").get(pk=row.allocation_id)
        if state == HealthState.HEALTHY and allocation.up_at is None:
            wake_nodes([(allocation.node_id, row.deployment_id)])
        elif state != before:
            schedule_layout_update(row.deployment_id, allocation.node_id)
        if state != before:
            _record_health_change(deployment, allocation, before, state, failures, detail)
        if state == HealthState.HEALTHY and before == HealthState.STARTING:
            wake_restarting_group(row.deployment_id)
        broadcast_deployment_change(deployment, [allocation.node_id])
    return True


def _record_health_change(
    deployment: Deployment, allocation: Allocation, before: str, state: str, failures: int, detail: str
) -> None:
    event = HealthChanged(allocation.name, HealthState(state), HealthState(before), failures, detail)
    record_timeline_event(deployment, EventKind.HEALTH, event, allocation=allocation, health=state)
