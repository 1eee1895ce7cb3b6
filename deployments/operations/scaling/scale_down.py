"""Delays the removal of surplus replicas until they have answered their requests.

The site waits, and not the node. This therefore works on every executor and provider, and a replica that is needed
again takes requests at once.
"""

from __future__ import annotations

from datetime import datetime

from capabilities.config.numbers import NUMBERS
from deployments.access.open.cordons import read_cordons, write_cordons
from deployments.access.open.traffic import INTERVAL_S, find_busy_instances
from deployments.lifecycle.version.selectors import load_scaled_ensemble
from deployments.models import Allocation, Deployment
from deployments.rules.events import EventKind
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.spec.ensemble.replica_expansion import group_by_service, sort_replicas


def cordon_surplus(deployment: Deployment, service: str, needed: int, now: datetime) -> int:
    """Keep new requests from the replicas beyond the `needed` ones. Return how many replicas have to stay for now."""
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
        text = f"{name} gets no new requests, and ends when it has answered its open ones"
        record_timeline_event(deployment, EventKind.SCALE, text, service=service)
        broadcast_deployment_change(deployment)
    staying = needed
    for name, since in cordons.items():
        # One that looks idle may have got a request that its web process has not reported yet.
        wait_s = NUMBERS.shrink_requests_s if name in busy else NUMBERS.visit_route_s + 2 * INTERVAL_S
        if now.timestamp() < since + wait_s:
            staying = max(staying, surplus[name])
    return staying
