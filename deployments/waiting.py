"""The allocations that deployments wait to place. They have no rows yet, but what they name is in use already."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from deployments.ensemble.manifest import allocation_id
from deployments.ensemble.model import AllocationSpec
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.version.selectors import ensemble_in
from node.models import Node


@dataclass(frozen=True, slots=True)
class Unplaced:
    """An allocation without a node. `key` is the id that it will have."""

    key: str
    deployment_id: str
    deployment_name: str
    owner_id: int
    peer: str
    spec: AllocationSpec

    def may_come_to(self, node: Node) -> bool:
        """Say whether its ensemble allows this node."""
        return self.peer in ("", node.peer_id)


def unplaced(owners: Iterable[int] | None = None) -> Iterator[Unplaced]:
    """Yield what waits in the queue, for bids, for an answer about its price, or for a new place; the oldest first."""
    rows = Deployment.objects.filter(status__in=states.PLACING, desired=states.Desired.RUN, site="")
    if owners is not None:
        rows = rows.filter(owner__in=list(owners))
    waiting = list(rows.order_by("created_at").values_list("pk", "name", "owner_id", "version_id"))
    if not waiting:
        return
    instances = Allocation.objects.filter(deployment__in=rows).exclude(desired=states.Desired.RETIRE)
    placed = set(instances.values_list("deployment_id", "name"))
    for pk, called, owner_id, version in waiting:
        ensemble = ensemble_in(version)
        for node in ensemble.nodes.values():
            for name in node.allocations:
                if (pk, name) not in placed:
                    key = allocation_id(pk, node.name, name)
                    yield Unplaced(key, pk, called, owner_id, node.peer, ensemble.allocations[name])
