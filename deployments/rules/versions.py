"""A version as the engine sees it: each allocation with a hash of what it runs."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Final

from deployments.ensemble.document import allocation_document
from deployments.ensemble.members.container import KEEP
from deployments.ensemble.model import AllocationSpec, Ensemble, NodeSpec
from deployments.ensemble.parts import part_of

REDEPLOY: Final = "redeploy"


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """One allocation of a version."""

    spec: AllocationSpec
    node: str
    hash: str
    redeploy: bool  # it gets another place when its machine is lost
    pinned: bool

    @property
    def fenced(self) -> bool:
        """Whether a node of this site ends it when that is cut off. A pinned one could go nowhere else."""
        return self.redeploy and not self.pinned

    @property
    def leased_on_resume(self) -> bool:
        """Whether it may go elsewhere if its site cannot start it again. It would lose the files of its container."""
        return self.redeploy or not self.spec.execution.params.get(KEEP)


def outline(ensemble: Ensemble) -> dict[str, Wanted]:
    """Return the allocations of an ensemble by name."""
    return {
        name: Wanted(
            spec=ensemble.allocations[name],
            node=node.name,
            hash=_hash(ensemble, node, name),
            redeploy=node.failure_recovery == REDEPLOY,
            pinned=bool(node.peer),
        )
        for node in ensemble.nodes.values()
        for name in node.allocations
    }


def _hash(ensemble: Ensemble, node: NodeSpec, name: str) -> str:
    """Return a hash of all that an instance cannot change while it runs.

    It is never stored. A release that hashes more therefore replaces nothing.
    """
    spec = ensemble.allocations[name]
    content = (
        node.name,
        node.peer,
        allocation_document(spec),
        [asdict(port) for port in node.ports_by_allocation.get(name, ())],
        [ensemble.scripts[script].hex() for script in spec.provision],
    )
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def only(ensemble: Ensemble, names: Collection[str]) -> Ensemble:
    """Return the ensemble with nothing but these allocations and their nodes."""
    wanted = set(names)
    nodes = [node.name for node in ensemble.nodes.values() if not wanted.isdisjoint(node.allocations)]
    return part_of(narrowed(ensemble, wanted, {}), set(nodes))


def narrowed(ensemble: Ensemble, names: Collection[str], peers: Mapping[str, str]) -> Ensemble:
    """Return the ensemble in which the nodes of these allocations have no others, for a bid or a commit.

    `peers` pins ensemble nodes to peer ids.
    """
    wanted = set(names)
    nodes = dict(ensemble.nodes)
    for node in ensemble.nodes.values():
        if own := tuple(name for name in node.allocations if name in wanted):
            ports = tuple(port for port in node.ports if port.allocation in wanted)
            nodes[node.name] = replace(
                node, allocations=own, ports=ports, peer=peers.get(node.name, node.peer)
            )
    return replace(ensemble, nodes=nodes)
