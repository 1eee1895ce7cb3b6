"""Alternatives: ensemble nodes that a node could run instead of those that fit on it together.

Two nodes with room for one of two equal ensemble nodes would both bid for the first and refuse the second. So each node
bids for both, and its bids say how much it has for all of them; the placement then keeps within that.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from capabilities.models import Identity
from deployments.placement.bids.rules.request import Requested, RequestedNode
from deployments.placement.bids.services.preferences import OwnerPreferences
from deployments.rules.reasons import Line
from node.machine.rules.hardware import UsageDocument
from node.machine.rules.resources import Resources
from node.machine.services.capacity import CapacityChecker
from node.machine.services.ledger import NOBODY_AHEAD, QueueAhead
from node.models import Node

# Checks on amounts that a bid states as free.
TOGETHER = frozenset({"cpu", "ram", "disk", "machine.ram", "machine.disk", "ports"})
GPUS = frozenset({"gpus"})


@dataclass(frozen=True, slots=True)
class Alternatives:
    """Ensemble nodes that a node bids for although they do not fit beside the others that it bids for.

    `gpu_nodes` is the number of ensemble nodes with GPUs that fit together; None means all.
    """

    names: frozenset[str] = frozenset()
    gpu_nodes: int | None = None


def alternatives(
    node: Node,
    requested: Requested,
    usage: UsageDocument | None,
    found: Mapping[str, Sequence[Line]],
    *,
    owner: Identity,
    ahead: QueueAhead = NOBODY_AHEAD,
) -> Alternatives:
    """Return those ensemble nodes refused in `found` (from `bidding.offers`) that the node could run instead.

    These are the ones that lack only cores, memory, disk, ports or GPUs beside the others. If the ensemble nodes need
    different GPUs, the GPUs have to suffice for all bids together, as do the owner's preferences always. A node that
    reserves resources for its bids (`lock_bids`) offers no alternatives.
    """
    if node.preferences.get("lock_bids") or all(found.values()) or not any(found.values()):
        return Alternatives()
    alike = len({_gpus(asked) for asked in requested.nodes if any(_gpus(asked))}) == 1
    told = TOGETHER | GPUS if alike else TOGETHER
    names, short = set(), False
    fitting = CapacityChecker(node, usage, ahead=ahead, claimant=requested.claimant)
    preferences = OwnerPreferences(node, owner, requested)
    for asked in requested.on(node.pk).nodes:
        if refused := {one["check"] for one in found[asked.name]}:
            if not refused <= told:
                continue
            if preferences.reasons(asked) or fitting.list_shortages(
                asked.parts, asked.static_ports, asked.dynamic_ports, own=asked.own, asker=owner
            ):
                continue
            names.add(asked.name)
            short |= bool(refused & GPUS)
        preferences.take(asked)
        if not alike:
            fitting.deduct_demands([Resources(gpus=part.gpus) for part in asked.parts if part.gpus])
    fits = sum(1 for asked in requested.nodes if not found[asked.name] and any(_gpus(asked)))
    return Alternatives(frozenset(names), fits if short else None)


def _gpus(asked: RequestedNode) -> tuple[Any, ...]:
    return tuple(part.gpus for part in asked.parts)
