"""Alternatives: ensemble nodes that a node could run instead of those that fit on it together.

Two nodes with room for one of two equal ensemble nodes would both bid for the first and refuse the second. So each node
bids for both, and its bids say how much it has for all of them; the placement then keeps within that.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble, RequestedNode
from deployments.bids.services.preferences import OwnerPreferences
from deployments.rules.reasons import ReasonLine
from node.machines.rules.hardware import UsageDocument
from node.machines.rules.resources import Resources
from node.machines.services.capacity import CapacityChecker
from node.machines.services.ledger import NOBODY_AHEAD, QueueAhead
from node.models import Node

# Checks on amounts that a bid states as free.
CAPACITY_CHECKS = frozenset({"cpu", "ram", "disk", "machine.ram", "machine.disk", "ports"})
GPU_CHECKS = frozenset({"gpus"})


@dataclass(frozen=True, slots=True)
class Alternatives:
    """Ensemble nodes that a node bids for although they do not fit beside the others that it bids for.

    `gpu_nodes` is the number of ensemble nodes with GPUs that fit together; None means all.
    """

    names: frozenset[str] = frozenset()
    gpu_nodes: int | None = None


def compute_alternatives(
    node: Node,
    requested: RequestedEnsemble,
    usage: UsageDocument | None,
    reasons_by_node: Mapping[str, Sequence[ReasonLine]],
    *,
    owner: Identity,
    ahead: QueueAhead = NOBODY_AHEAD,
) -> Alternatives:
    """Return those ensemble nodes refused in `reasons_by_node` (from `bidding.offers`) that the node could run instead.

    These are the ones that lack only cores, memory, disk, ports or GPUs beside the others. If the ensemble nodes need
    different GPUs, the GPUs have to suffice for all bids together, as do the owner's preferences always. A node that
    reserves resources for its bids (`lock_bids`) offers no alternatives.
    """
    if (
        node.preferences.get("lock_bids")
        or all(reasons_by_node.values())
        or not any(reasons_by_node.values())
    ):
        return Alternatives()
    same_gpus = (
        len(
            {
                _list_requested_gpus(requested_node)
                for requested_node in requested.nodes
                if any(_list_requested_gpus(requested_node))
            }
        )
        == 1
    )
    capacity_checks = CAPACITY_CHECKS | GPU_CHECKS if same_gpus else CAPACITY_CHECKS
    names, lacks_gpus = set(), False
    fitting = CapacityChecker(node, usage, ahead=ahead, claimant=requested.claimant)
    preferences = OwnerPreferences(node, owner, requested)
    for requested_node in requested.for_node(node.pk).nodes:
        if refused := {reason["check"] for reason in reasons_by_node[requested_node.name]}:
            if not refused <= capacity_checks:
                continue
            if preferences.list_refusal_reasons(requested_node) or fitting.list_shortages(
                requested_node.parts,
                requested_node.static_ports,
                requested_node.dynamic_ports,
                own=requested_node.own,
                asker=owner,
            ):
                continue
            names.add(requested_node.name)
            lacks_gpus |= bool(refused & GPU_CHECKS)
        preferences.take(requested_node)
        if not same_gpus:
            fitting.deduct_demands([Resources(gpus=part.gpus) for part in requested_node.parts if part.gpus])
    fits = sum(
        1
        for requested_node in requested.nodes
        if not reasons_by_node[requested_node.name] and any(_list_requested_gpus(requested_node))
    )
    return Alternatives(frozenset(names), fits if lacks_gpus else None)


def _list_requested_gpus(requested_node: RequestedNode) -> tuple[Any, ...]:
    return tuple(part.gpus for part in requested_node.parts)
