"""Reads the load of a deployment's services, and sets their desired number of replicas. This makes no version."""

from collections.abc import Mapping
from datetime import datetime

from django.core.cache import cache
from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from deployments.addresses.routes import build_service_filter, read_cordons, write_cordons
from deployments.addresses.traffic import INTERVAL_S, find_busy_instances, read_requests_in_flight
from deployments.allocations.rules.usage import scale_to_granted_cores
from deployments.engine.advance import advance_without_bids, lock_deployment
from deployments.engine.update.active_update import set_replica_counts
from deployments.ensemble.model import AutoscaleSpec
from deployments.ensemble.replica_expansion import apply_replica_counts, group_by_service, sort_replicas
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.events import FIELD_MAX, EventKind
from deployments.scaling.rules import ScaleState, compute_next_scale
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.sharing.teams import require_start_permission
from deployments.sleep.rules import InstanceActivity
from deployments.statements.demand import (
    CpuLoadHigh,
    ReplicaCordoned,
    ReplicasChanged,
    ReplicasRefused,
    ReplicasUnneeded,
    RequestLoadHigh,
)
from deployments.submission import gate
from deployments.versions.selectors import (
    count_placed_replicas,
    load_scaled_ensemble,
    load_version_ensemble,
)


def cordon_surplus(deployment: Deployment, service: str, needed: int, now: datetime) -> int:
    """Keep new requests from the replicas beyond the `needed` ones. Return how many replicas have to stay for now.

    The site waits, and not the node. This therefore works on every executor and provider, and a replica that is needed
    again takes requests at once.
    """
    replicas = sort_replicas(group_by_service(load_scaled_ensemble(deployment))[service])
    if replicas[0].drain_s:
        return needed  # its node waits for as long as the owner has chosen
    surplus = {spec.name: number for number, spec in enumerate(replicas, 1) if number > needed}
    running = deployment.allocations.filter(name__in=list(surplus), status=Allocation.Status.RUNNING)
    names = dict(running.values_list("pk", "name"))
    busy = {names[key] for key in find_busy_instances(names)}
    earlier = read_cordons(deployment, service)
    cordons = {name: earlier.get(name, now.timestamp()) for name in names.values()}
    write_cordons(deployment, service, cordons)
    for name in sorted(busy - earlier.keys()):
        record_timeline_event(deployment, EventKind.SCALE, ReplicaCordoned(name), service=service)
        broadcast_deployment_change(deployment)
    staying = needed
    for name, since in cordons.items():
        # One that looks idle may have got a request that its web process has not reported yet.
        wait_s = NUMBERS.shrink_requests_s if name in busy else NUMBERS.visit_route_s + 2 * INTERVAL_S
        if now.timestamp() < since + wait_s:
            staying = max(staying, surplus[name])
    return staying


def autoscale_deployment(
    deployment: Deployment, activities: Mapping[str, InstanceActivity], now: datetime
) -> None:
    """Give the services of a running deployment the copies that their load asks for, unless it is being updated."""
    autoscaled = {} if deployment.update_id else load_version_ensemble(deployment.version_id).autoscaled
    unplaced = autoscaled and deployment.status == states.UPDATING and deployment.reason
    placed = count_placed_replicas(deployment) if unplaced else {}
    for service, spec in autoscaled.items():
        replicas = spec.clamp_replicas((deployment.copies or {}).get(service, 0))
        # If the cache forgets this, the service only shrinks later.
        key = f"scale:{deployment.version_id}:{service}"
        before = ScaleState(replicas, *cache.get(key, ()))
        load = (
            _measure_cpu_load(deployment, service, activities)
            if spec.cpu
            else read_requests_in_flight(deployment.pk, service, now)
        )
        after = compute_next_scale(spec, before, load, now.timestamp(), stuck_at=placed.get(service))
        if after.copies < replicas:
            staying = cordon_surplus(deployment, service, after.copies, now)
            if staying > after.copies:  # the next look decides again
                after = after._replace(copies=staying, low_since=before.low_since, needed=after.copies)
        elif read_cordons(deployment, service):
            write_cordons(deployment, service, {})
        while after.copies != replicas:
            obstacle = deployment.reason_statement if placed.get(service, replicas) < replicas else None
            reason = obstacle or _build_scale_reason(spec, load or 0, after.copies > replicas)
            try:
                _set_replica_count(deployment, service, replicas, after.copies, reason, now)
                break
            except Refusal as refusal:
                _record_refusal(deployment, service, refusal)
                after = (
                    compute_next_scale(spec, after, load, now.timestamp(), stuck_at=replicas)
                    if after.copies > replicas
                    else before
                )
        cache.set(key, after[1:], 2 * NUMBERS.grow_again_s + 4 * NUMBERS.demand_look_s)


def _measure_cpu_load(
    deployment: Deployment, service: str, activities: Mapping[str, InstanceActivity]
) -> float | None:
    """Return the sum of the percents of their cores that the copies use. A start costs time that says nothing."""
    rows = deployment.allocations.filter(
        build_service_filter(deployment, service), status=Allocation.Status.RUNNING
    )
    running = list(rows.defer("spec"))
    if not running or not all(row.up_at and row.pk in activities for row in running):
        return None
    return sum(
        scale_to_granted_cores(activities[row.pk].cpu_percent, row.resources.cpu_centicores) or 0
        for row in running
    )


def _build_scale_reason(spec: AutoscaleSpec, load: float, grows: bool) -> Statement:
    if not grows:
        return ReplicasUnneeded(spec.shrink_after_s)
    if spec.cpu:
        return CpuLoadHigh(load, spec.cpu)
    return RequestLoadHigh(load, spec.requests)


def _set_replica_count(
    snapshot: Deployment, service: str, before: int, after: int, reason: Statement, now: datetime
) -> None:
    """Wish another number of copies. Raise Refusal if their owner may not have more."""
    counts = {**(snapshot.copies or {}), service: after}
    work = gate.AdmissionRequest.from_deployment(
        snapshot, apply_replica_counts(load_version_ensemble(snapshot.version_id), counts)
    )
    if after > before:
        require_start_permission(snapshot)
        gate.require_price_approval(work, snapshot.owner, agreed=False)
    with transaction.atomic():
        deployment = lock_deployment(snapshot.pk)
        if deployment is None or deployment.version_id != snapshot.version_id:
            return
        if deployment.update_id or deployment.stopping or not deployment.launched:
            return
        if after > before:
            gate.require_admission(work, now)
        set_replica_counts(deployment, counts, now)
        # A reason that comes from now on says that these copies have no place.
        deployment.reasons = []
        deployment.set_reason(None)
        deployment.save(update_fields=["reason", "reason_code", "reason_fields", "reasons"])
        event = ReplicasChanged(service, before, after, reason)
        record_timeline_event(deployment, EventKind.SCALE, event, service=service, copies=after)
        broadcast_deployment_change(deployment)
        advance_without_bids(deployment)
    snapshot.copies = counts


def _record_refusal(deployment: Deployment, service: str, refusal: Refusal) -> None:
    """Say once why a service stays as it is. It asks again for as long as its load lasts."""
    last = deployment.events.filter(kind=EventKind.SCALE, data__service=service).last()
    if last is None or last.data.get("refused") != refusal.code:
        event = ReplicasRefused(service, refusal.detail[:FIELD_MAX])
        record_timeline_event(deployment, EventKind.SCALE, event, service=service, refused=refusal.code)
        broadcast_deployment_change(deployment)
