"""Commits on this site's nodes: the resources and ports of all allocations, or none."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Any

from django.utils import timezone

from capabilities.rules.numbers import NUMBERS
from deployments.bids.rules.request import named_ports, needed
from deployments.bids.services.predecessors import claimant_of
from deployments.ensemble import levels
from deployments.ensemble.document import allocation_document
from deployments.ensemble.manifest import allocation_id
from deployments.ensemble.model import COMPLETED, AllocationSpec, Ensemble, NodeSpec
from deployments.models import Allocation, Deployment
from deployments.queue.rules.demand import LASTS
from deployments.rules import states
from deployments.rules.runtime import allocation_limits
from deployments.services.timeline import begun_at
from node.machine.rules.resources import Resources
from node.machine.services.ledger import Granted, LedgerItem, commit
from node.models import Node
from node.volume.people import keeper


def commit_placement(
    deployment: Deployment,
    ensemble: Ensemble,
    providers: Mapping[str, Node],
    usage: Mapping[str, Any] | None,
) -> None:
    """Commit the resources and ports of all allocations, and store the allocations.

    `providers` has the node of this site for each ensemble node that is placed here. Raise Refusal with every reason if
    one commit fails.
    """
    granted = promise(deployment, ensemble, providers, usage, until=_until(deployment))
    depth, limits = levels(ensemble), allocation_limits(ensemble)
    rows = []
    for node_name, node in providers.items():
        spec = ensemble.nodes[node_name]
        for name in spec.allocations:
            grant = granted[allocation_id(deployment.pk, node_name, name)]
            ports = ports_given(spec, name, grant.ports)
            item = ensemble.allocations[name]
            row = allocation_row(deployment, node, spec, item, depth[name], ports, grant.resources)
            row.attempt = int(deployment.attempts_before.get(name, 0))
            if name in limits:
                row.spec[LASTS] = limits[name]
            rows.append(row)
    Allocation.objects.bulk_create(rows)


def commit_again(deployment: Deployment, ensemble: Ensemble, rows: Iterable[Allocation]) -> None:
    """Commit what ended allocations need, each on the node where it was, and store what they got.

    Raise Refusal with every reason if a node has no room for them.
    """
    by_node: dict[Node, list[Allocation]] = {}
    for row in rows:
        by_node.setdefault(row.node, []).append(row)
    for node in sorted(by_node, key=lambda one: one.pk):
        granted = commit(
            node,
            deployment_id=deployment.pk,
            owner=deployment.owner,
            items=[_item(deployment, ensemble, row.ensemble_node, row.name) for row in by_node[node]],
            expires_at=_until(deployment),
            predecessors=claimant_of(deployment).predecessors,
        )
        for row in by_node[node]:
            grant = granted[row.pk]
            row.ports = ports_given(ensemble.nodes[row.ensemble_node], row.name, grant.ports)
            row.spec = row.spec | {"granted": grant.resources.document()}
            Allocation.objects.filter(pk=row.pk).update(ports=row.ports, spec=row.spec)


def promise(
    deployment: Deployment,
    ensemble: Ensemble,
    providers: Mapping[str, Node],
    usage: Mapping[str, Any] | None,
    *,
    until: datetime,
) -> dict[str, Granted]:
    """Write the ledgers' lines, which expire at `until`; a repeated call renews them."""
    granted: dict[str, Granted] = {}
    # Lock the nodes in a fixed order, so that two deployments cannot deadlock.
    for node in sorted({node.pk: node for node in providers.values()}.values(), key=lambda row: row.pk):
        items = [
            _item(deployment, ensemble, node_name, name)
            for node_name, where in providers.items()
            if where.pk == node.pk
            for name in ensemble.nodes[node_name].allocations
        ]
        own = node.pk == deployment.orchestrator_id
        granted |= commit(
            node,
            deployment_id=deployment.pk,
            owner=deployment.owner,
            items=items,
            expires_at=until,
            usage=usage if own else None,
            predecessors=claimant_of(deployment).predecessors,
        )
    return granted


def _item(deployment: Deployment, ensemble: Ensemble, node_name: str, name: str) -> LedgerItem:
    spec = ensemble.nodes[node_name]
    # The same owner, names and port inside lead to the same public port, also in a later deployment.
    same = (keeper(deployment.owner.did, deployment.person), deployment.name, node_name, name)
    drawn = [port for port in spec.ports_by_allocation.get(name, ()) if not port.public]
    return LedgerItem(
        allocation_id=allocation_id(deployment.pk, node_name, name),
        resources=needed(ensemble.allocations[name].resources),
        static_ports=named_ports(spec, name),
        dynamic_ports=len(drawn),
        own=not deployment.site,
        port_names=tuple("\0".join((*same, f"{port.private}/{port.protocol}")) for port in drawn),
    )


def _until(deployment: Deployment) -> datetime:
    """Return when the commit expires: later than the slowest start that the deadline allows."""
    now = timezone.now()
    last = now if deployment.site else max(now, deadline_of(deployment, now))
    return last + timedelta(seconds=NUMBERS.commit_lifetime_s)


def deadline_of(deployment: Deployment, now: datetime) -> datetime:
    """Return the time by which allocations committed now must run.

    Redeployed ensemble nodes get as much time as the whole deployment had at first.
    """
    if deployment.status != states.UPDATING:
        return deployment.deadline_at
    first = deployment.deadline_at - begun_at(deployment)
    return now + max(first, timedelta(seconds=NUMBERS.deployment_deadline_s))


def ports_given(spec: NodeSpec, name: str, granted: Iterable[int]) -> list[dict[str, Any]]:
    """Return the ports of an allocation: those that it names, and granted ones where it names no number."""
    free = list(dict.fromkeys(granted))
    for public in named_ports(spec, name):
        free.remove(public)
    return [
        {"public": port.public or free.pop(0), "private": port.private, "protocol": port.protocol}
        | ({"address": port.address} if port.address else {})
        for port in spec.ports_by_allocation.get(name, ())
    ]


def allocation_row(
    deployment: Deployment,
    node: Node,
    node_spec: NodeSpec,
    spec: AllocationSpec,
    level: int,
    ports: list[dict[str, Any]],
    granted: Resources,
) -> Allocation:
    """Return the row of an allocation on a node of this or another site, not yet stored."""
    return Allocation(
        id=allocation_id(deployment.pk, node_spec.name, spec.name),
        deployment=deployment,
        owner=deployment.owner,
        node=node,
        ensemble_node=node_spec.name,
        name=spec.name,
        type=spec.type,
        executor=spec.executor,
        spec=allocation_document(spec) | {"granted": granted.document()},
        level=level,
        awaited_to_end=spec.ready_when == COMPLETED,
        dns_name=spec.dns_name,
        ports=ports,
    )
