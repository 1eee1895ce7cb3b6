"""Connections between providers: as measured, and as limited by the speed of light between known places."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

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

    def between(self, one: str, other: str) -> Link:
        """Return the measured connection between two providers, or else between their sites."""
        known = self.measured.get((one, other)) or self.measured.get((other, one))
        if known is None and self.sites:
            pair = self.sites.get(one, one), self.sites.get(other, other)
            known = self.measured.get(pair) or self.measured.get((pair[1], pair[0]))
        return known or Link()

    def least_rtt_ms(self, one: str, other: str) -> float:
        """Return the shortest round trip that the speed of light allows, 0 if a place is unknown."""
        pair = (one, other) if one < other else (other, one)
        known = self._least.get(pair)
        if known is None:
            here, there = self.places.get(one), self.places.get(other)
            least_km = distance_km(here, there) - self.blur_km if here and there else 0.0
            known = 2 * max(0.0, least_km) / LIGHT_KM_MS
            self._least[pair] = known
        return known

    def possible(self, one: str, other: str, rtt_ms: float) -> bool:
        """Return whether the speed of light allows a round trip in `rtt_ms`; 0 means no limit."""
        return not rtt_ms or self.least_rtt_ms(one, other) <= rtt_ms

    def keeps(self, one: str, other: str, rtt_ms: float, bw_kbps: float) -> bool:
        """Return whether the connection meets an edge as far as is known; within one provider it always does."""
        if one == other:
            return True
        if not self.possible(one, other, rtt_ms):
            return False
        if self.sites and not self.known(one, other, rtt_ms, bw_kbps):
            return self.sites.get(one) == self.sites.get(other)
        link = self.between(one, other)
        if bw_kbps and link.bw_kbps is not None and link.bw_kbps < bw_kbps:
            return False
        return not rtt_ms or link.rtt_ms is None or link.rtt_ms <= rtt_ms

    def known(self, one: str, other: str, rtt_ms: float, bw_kbps: float) -> bool:
        """Return whether everything that an edge limits was measured."""
        link = self.between(one, other)
        return one == other or not ((rtt_ms and link.rtt_ms is None) or (bw_kbps and link.bw_kbps is None))


def distance_km(one: tuple[float, float], other: tuple[float, float]) -> float:
    """Return the great-circle distance of two places given in degrees (haversine formula)."""
    lat1, lon1, lat2, lon2 = (math.radians(degrees) for degrees in (*one, *other))
    half = (
        math.sin((lat2 - lat1) / 2) ** 2 + math.cos(lat1) * math.cos(lat2) * math.sin((lon2 - lon1) / 2) ** 2
    )
    return 2 * EARTH_KM * math.asin(min(1.0, math.sqrt(half)))
