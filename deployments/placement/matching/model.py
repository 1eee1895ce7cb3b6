"""The placement problem (ensemble nodes, bids, edges) and its solution, the placement."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from deployments.ensemble.model import EdgeSpec
from deployments.placement.matching.links import Links


@dataclass(frozen=True, slots=True)
class NodeDemand:
    """An ensemble node to be placed, and the resources that it needs, by name and in whole units."""

    name: str
    demand: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class CostedOffer:
    """A bid for an ensemble node. The placement minimises `cost`, which is the sum of `terms`."""

    ensemble_node: str
    provider: str
    cost: float = 0.0
    terms: Mapping[str, float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PlacementProblem:
    """A placement problem.

    `capacity` limits what all ensemble nodes on a provider may use together. A provider without an entry has no limit:
    it made its bids so that all of them fit together. Each group of ensemble nodes in `apart` shares providers
    as little as possible, whatever that costs.
    """

    nodes: Sequence[NodeDemand]
    offers: Sequence[CostedOffer]
    edges: Sequence[EdgeSpec] = ()
    links: Links = field(default_factory=Links)
    capacity: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    spread: bool = False
    apart: Sequence[Sequence[str]] = ()


@dataclass(frozen=True, slots=True)
class Placement:
    """The provider of each ensemble node.

    `missing`: the ensemble nodes without a provider; all of them if no set of bids meets all constraints (`conflict`).
    `optimal`: no placement of these bids costs less.
    `unmeasured`: pairs of providers with an edge that was not measured, and is met as far as is known.
    """

    providers: Mapping[str, str] = field(default_factory=dict)
    missing: tuple[str, ...] = ()
    cost: float = 0.0
    optimal: bool = True
    conflict: bool = False
    unmeasured: tuple[tuple[str, str], ...] = ()
    steps: int = 0

    @property
    def is_complete(self) -> bool:
        """Whether every ensemble node has a provider."""
        return not self.missing
