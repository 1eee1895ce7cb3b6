"""The placement problem (ensemble nodes, bids, edges, links between providers) and its solution."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from deployments.ensemble.model import EdgeSpec

# The speed of light in a vacuum and the earth's mean radius: together they give the least possible round trip.
LIGHT_KM_MS: Final = 299.792458
EARTH_KM: Final = 6371.0


@dataclass(frozen=True, slots=True)
class Link:
    """The measured connection between two providers; None where it was not measured."""

    rtt_ms: float | None = None
    bw_kbps: float | None = None


@dataclass(slots=True)
class Links:
    """All that is known about the connections between providers.

    `measured`: measurements by pair of providers or of their sites, in either order.
    `places`: latitude and longitude of providers, in degrees. They are rounded: the real distance between two of them
    may be up to `blur_km` shorter.
    `sites`: the site of each provider, if measurements were possible. Then a connection between two sites meets an edge
    only if it was measured, and one within a site always meets it. If empty, a connection that was not measured meets
    every edge that the speed of light allows.
    """

    measured: Mapping[tuple[str, str], Link] = field(default_factory=dict)
    places: Mapping[str, tuple[float, float]] = field(default_factory=dict)
    sites: Mapping[str, str] = field(default_factory=dict)
    blur_km: float = 0.0
    _least: dict[tuple[str, str], float] = field(default_factory=dict, repr=False)

    def between(self, source: str, target: str) -> Link:
        """Return the measured connection between two providers, or else between their sites."""
        link = self.measured.get((source, target)) or self.measured.get((target, source))
        if link is None and self.sites:
            pair = self.sites.get(source, source), self.sites.get(target, target)
            link = self.measured.get(pair) or self.measured.get((pair[1], pair[0]))
        return link or Link()

    def compute_min_rtt_ms(self, source: str, target: str) -> float:
        """Return the shortest round trip that the speed of light allows, 0 if a place is unknown."""
        pair = (source, target) if source < target else (target, source)
        min_rtt_ms = self._least.get(pair)
        if min_rtt_ms is None:
            source_place, target_place = self.places.get(source), self.places.get(target)
            min_km = (
                compute_distance_km(source_place, target_place) - self.blur_km
                if source_place and target_place
                else 0.0
            )
            min_rtt_ms = 2 * max(0.0, min_km) / LIGHT_KM_MS
            self._least[pair] = min_rtt_ms
        return min_rtt_ms

    def is_rtt_possible(self, source: str, target: str, rtt_ms: float) -> bool:
        """Return whether the speed of light allows a round trip in `rtt_ms`; 0 means no limit."""
        return not rtt_ms or self.compute_min_rtt_ms(source, target) <= rtt_ms

    def satisfies_edge(self, source: str, target: str, rtt_ms: float, bw_kbps: float) -> bool:
        """Return whether the connection meets an edge as far as is known; within one provider it always does."""
        if source == target:
            return True
        if not self.is_rtt_possible(source, target, rtt_ms):
            return False
        if self.sites and not self.is_measured(source, target, rtt_ms, bw_kbps):
            return self.sites.get(source) == self.sites.get(target)
        link = self.between(source, target)
        if bw_kbps and link.bw_kbps is not None and link.bw_kbps < bw_kbps:
            return False
        return not rtt_ms or link.rtt_ms is None or link.rtt_ms <= rtt_ms

    def is_measured(self, source: str, target: str, rtt_ms: float, bw_kbps: float) -> bool:
        """Return whether everything that an edge limits was measured."""
        link = self.between(source, target)
        return source == target or not (
            (rtt_ms and link.rtt_ms is None) or (bw_kbps and link.bw_kbps is None)
        )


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


def compute_distance_km(source: tuple[float, float], target: tuple[float, float]) -> float:
    """Return the great-circle distance of two places given in degrees (haversine formula)."""
    lat1, lon1, lat2, lon2 = (math.radians(degrees) for degrees in (*source, *target))
    half = (
        math.sin((lat2 - lat1) / 2) ** 2 + math.cos(lat1) * math.cos(lat2) * math.sin((lon2 - lon1) / 2) ** 2
    )
    return 2 * EARTH_KM * math.asin(min(1.0, math.sqrt(half)))
