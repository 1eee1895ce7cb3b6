"""Finds the instances to which the name of a service leads: its replicas that are ready and not cordoned.

Autoscaling cordons the replicas that it will remove once their open requests are answered. If the cache forgets them,
they get requests again, and the service only shrinks later.
"""

import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta

from django.core.cache import cache
from django.db.models import Exists, OuterRef, Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.replica_expansion import group_by_service
from deployments.machines.selectors import (
    build_offline_refusal,
    find_offline_sleeper,
    find_offline_work,
)
from deployments.models import RELATED_DEFERRED_FIELDS, Allocation, Deployment, Part
from deployments.rules import states
from deployments.rules.states import Desired, HealthState
from deployments.selectors import get_allocation_by_name
from deployments.versions.selectors import (
    load_scaled_ensemble,
    load_sleep_timeout_s,
    load_version_ensemble,
)
from node.selectors import get_local_node_ids

_LEAVING = (Desired.STOP, Desired.RETIRE)


@dataclass(frozen=True, slots=True)
class RouteReplica:
    """A running instance. `attempt` changes when it restarts; its `name` lasts when it is replaced."""

    key: str
    attempt: str
    name: str
    ready: bool = field(compare=False)
    far: bool = field(default=False, compare=False)  # on another machine


@dataclass(frozen=True, slots=True)
class ServiceRoute:
    """The copies that take connections: those that are ready, and without any, those that run.

    `changing`: an instance is being replaced, or the deployment is `asleep` or `waking`, so it pays to wait.
    `why` says why there are no copies. A replaced instance may take `drain_s` for its last answers.
    `expected` replicas take requests now or soon, and autoscaling wants `target_requests` in flight on each.
    """

    copies: tuple[RouteReplica, ...] = ()
    changing: bool = False
    why: str = ""
    asleep: bool = False
    waking: bool = False
    queued: bool = False
    offline: bool = False  # the machines of all its replicas are
    drain_s: float = 0.0
    expected: int = 0
    target_requests: int = 0

    def build_refusal(self) -> Refusal:
        """Return the refusal for a route without copies."""
        if self.offline:
            return build_offline_refusal(self.why)
        return Refusal("allocation_not_running", self.why, status=409)


def resolve_service_route(deployment_id: str, name: str) -> ServiceRoute:
    """Return the route of a service, or of the one copy with this name."""
    deployment = Deployment.objects.defer(*RELATED_DEFERRED_FIELDS).filter(pk=deployment_id).first()
    if deployment is None:
        return ServiceRoute(why="the deployment no longer exists")
    if deployment.asleep_at is not None and not deployment.site:
        if sleeper := find_offline_sleeper(deployment):
            return ServiceRoute(why=f"{name} is {sleeper.describe()}", offline=True)
        queued = deployment.queued_at is not None
        return ServiceRoute(changing=True, asleep=deployment.sleeping, waking=True, queued=queued)
    lost = Part.objects.filter(deployment=deployment, site=OuterRef("node__site"), lost_at__isnull=False)
    instances = deployment.instances.filter(build_service_filter(deployment, name))
    rows = list(
        instances.filter(Q(current=True) | ~Q(status__in=states.ALLOCATION_TERMINAL))
        .annotate(lost=Q(Exists(lost)) | Q(node__lost_at__isnull=False), far=~Q(node=get_local_node_ids()[0]))
        .order_by("name")
        .only(
            "name",
            "ensemble_node",
            "version",
            "execution_id",
            "current",
            "desired",
            "status",
            "health",
            "up_at",
            "early_ends",
        )
    )
    if deployment.waits_for_machine or (rows and all(row.lost for row in rows)):
        for work in find_offline_work(instances):
            return ServiceRoute(why=f"{name} is {work.describe()}", offline=True)
    if deployment.waits_for_machine:
        return ServiceRoute(why=f"{name} is waiting for a machine, because its own was taken back")
    updating = deployment.update_id is not None or deployment.status == states.UPDATING
    waking = _is_waking(deployment) and any(row.desired != Desired.STOP for row in rows)
    changing = waking or (
        not deployment.stopping and any(_is_in_transition(row, updating=updating) for row in rows)
    )
    running = [
        RouteReplica(row.pk, row.execution_id, row.name, _is_healthy(row) and not row.lost, row.far)
        for row in rows
        if row.current
        and row.status == Allocation.Status.RUNNING
        and row.desired not in _LEAVING
        # A server that loads its model would answer with an error.
        and not (changing and row.health == HealthState.STARTING)
    ]
    cordons = read_cordons(deployment, name)
    ready = [replica for replica in running if replica.ready]
    replicas = [replica for replica in ready if replica.name not in cordons] or ready or running
    first = next((row for row in rows if row.current), None)
    if first is None:
        return ServiceRoute((), changing, f"{deployment.name} has no replica of {name}")
    doing = "stopping" if first.status == Allocation.Status.RUNNING else first.status
    reason = "" if replicas else f"{first.name} is {doing}"
    spec = load_version_ensemble(first.version_id).allocations.get(first.name)
    expected = sum(_is_expected(row) and not row.lost and row.name not in cordons for row in rows)
    autoscale = load_version_ensemble(deployment.version_id).autoscaled.get(name)
    if autoscale and autoscale.requests and _awaits_autoscaler(deployment):
        expected = autoscale.max
    return ServiceRoute(
        tuple(replicas),
        changing,
        reason,
        waking=waking,
        drain_s=spec.drain_s if spec else 0.0,
        expected=expected,
        target_requests=autoscale.requests if autoscale else 0,
    )


def _is_expected(row: Allocation) -> bool:
    """Say whether an instance works, or is on its way up and has not failed so far."""
    if not row.current or row.desired in _LEAVING or row.status in states.ALLOCATION_TERMINAL:
        return False
    return _is_healthy(row) or not (row.early_ends or row.health == HealthState.UNHEALTHY)


def _awaits_autoscaler(deployment: Deployment) -> bool:
    """Say whether a deployment has started so recently that the replicas for its load may not be placed yet."""
    lately = timezone.now() - timedelta(seconds=4 * NUMBERS.demand_look_s)
    return deployment.running_at is None or deployment.running_at > lately


def _is_waking(deployment: Deployment) -> bool:
    """Say whether a deployment that may sleep is starting. Without a health check, it runs before its port is open."""
    if deployment.stopping or deployment.completed_at or not load_sleep_timeout_s(deployment):
        return False
    lately = timezone.now() - timedelta(seconds=NUMBERS.allocation_any_port_s)
    return deployment.running_at is None or deployment.running_at > lately


def _is_healthy(row: Allocation) -> bool:
    return row.up_at is not None and row.health in (HealthState.NONE, HealthState.HEALTHY)


def _is_in_transition(row: Allocation, *, updating: bool) -> bool:
    """Say whether an instance makes way for another one, or is on its way up to take over."""
    if not row.current:  # another site may follow some moments after the end of the update
        return updating or row.desired != Desired.STANDBY
    starts = row.desired != Desired.STOP and row.status not in states.ALLOCATION_TERMINAL
    return updating and (row.desired == Desired.RETIRE or (starts and row.up_at is None))


def build_service_filter(deployment: Deployment, name: str) -> Q:
    """Return the condition for the instances of a service. Copies that the wanted version drops get nothing new."""
    specs = load_scaled_ensemble(deployment).allocations.values()
    replicas = [spec.name for spec in specs if spec.service == name]
    return Q(name__in=replicas) if replicas else Q(name=name) | Q(spec__copy_of=name)


def resolve_service_name(allocation: Allocation) -> str:
    """Return the name of the service of which an instance is a copy, or else its own."""
    for version in (allocation.deployment.version_id, allocation.version_id):
        if spec := load_version_ensemble(version).allocations.get(allocation.name):
            return spec.service
    return allocation.name


def resolve_route_target(deployment: Deployment, name: str) -> tuple[Allocation, str]:
    """Return the allocation of a name, and the name of its route. For a service it is any copy that is ready.

    An empty name means the only service.
    """
    services = group_by_service(load_scaled_ensemble(deployment))
    service = name.rpartition(".")[2] if name or len(services) > 1 else next(iter(services), "")
    if any(spec.copy_of for spec in services.get(service, ())):
        rows = deployment.allocations.filter(build_service_filter(deployment, service))
        if replicas := resolve_service_route(deployment.pk, service).copies:
            rows = deployment.instances.filter(pk=secrets.choice(replicas).key)
        if allocation := rows.first():
            return allocation, service
    allocation = get_allocation_by_name(deployment, name)
    return allocation, allocation.name


def read_cordons(deployment: Deployment, service: str) -> dict[str, float]:
    """Return the names of a service's cordoned replicas, each with the time since which it is."""
    if not deployment.copies or deployment.update_id:
        return {}
    return dict(cache.get(_build_key(deployment, service), {}))


def write_cordons(deployment: Deployment, service: str, cordons: Mapping[str, float]) -> None:
    """Replace a service's cordons. They expire unless the autoscaler renews them."""
    cache.set(_build_key(deployment, service), dict(cordons), 60 + 4 * NUMBERS.demand_look_s)


def _build_key(deployment: Deployment, service: str) -> str:
    return f"cordons:{deployment.version_id}:{service}"
