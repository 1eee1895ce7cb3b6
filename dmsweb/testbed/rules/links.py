"""Links between the sites of a test-bed: which are cut, and which are slow.

A link is a pair of sites. A partition names its sides, such as `site1|site2,site3`. It cuts all links between different
sides. Sites that it does not name keep all their links.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import combinations
from typing import Any

from capabilities.rules.refusal import Refusal

Pair = tuple[str, str]
# Priorities of the hub's rules: the kernel reads those of cut links before those of slow ones.
CUT, SLOW = 100, 200
SLOW_TABLE = 100


@dataclass(frozen=True, slots=True)
class LinkConditions:
    """The cut and slow links. `delays` has the additional milliseconds in each direction."""

    cuts: frozenset[Pair] = frozenset()
    delays: Mapping[Pair, float] = field(default_factory=dict)

    def with_cuts(self, pairs: Iterable[Pair]) -> LinkConditions:
        """Return the links with exactly these cut."""
        return replace(self, cuts=frozenset(pairs))

    def with_delay(self, pairs: Iterable[Pair], delay_ms: float) -> LinkConditions:
        """Return the links with these slowed; 0 removes a delay."""
        delays = {**self.delays, **dict.fromkeys(pairs, delay_ms)}
        return replace(self, delays={pair: delay for pair, delay in delays.items() if delay > 0})

    def merge_sites(self, cables: Mapping[str, str]) -> LinkConditions:
        """Return the links between cables to the hub. `cables` names each site's cable, which several may share."""
        merged = {
            (first, other): make_pair(cables[first], cables[other])
            for first, other in self.cuts | self.delays.keys()
            if cables[first] != cables[other]
        }
        return LinkConditions(
            frozenset(merged[pair] for pair in self.cuts if pair in merged),
            {merged[pair]: delay for pair, delay in self.delays.items() if pair in merged},
        )

    def document(self) -> dict[str, Any]:
        """Return the links as a JSON object."""
        return {
            "cuts": [list(pair) for pair in sorted(self.cuts)],
            "slow": [{"link": list(pair), "delay_ms": ms} for pair, ms in sorted(self.delays.items())],
        }

    @classmethod
    def from_document(cls, document: Mapping[str, Any]) -> LinkConditions:
        """Return the links from a JSON object of `document`."""
        return cls(
            frozenset(make_pair(*ends) for ends in document.get("cuts", ())),
            {make_pair(*item["link"]): float(item["delay_ms"]) for item in document.get("slow", ())},
        )


def make_pair(first: str, other: str) -> Pair:
    """Return the link between two sites, in either order."""
    return (first, other) if first <= other else (other, first)


def list_all_pairs(names: Iterable[str]) -> frozenset[Pair]:
    """Return all links between these sites."""
    return frozenset(make_pair(first, other) for first, other in combinations(names, 2))


def parse_partition(text: str, names: Sequence[str]) -> frozenset[Pair]:
    """Return the links that a partition cuts; raise Refusal if its text is not valid."""
    sides = [_parse_site_list(side, names) for side in text.split("|")]
    if len(sides) < 2 or not all(sides):
        raise _build_refusal(f"{text!r} does not name two sides", "write site1|site2,site3")
    site_names = [name for side in sides for name in side]
    twice = sorted({name for name in site_names if site_names.count(name) > 1})
    if twice:
        raise _build_refusal(f"{', '.join(twice)} cannot be on two sides", "name each site once")
    return frozenset(
        make_pair(first, other) for left, right in combinations(sides, 2) for first in left for other in right
    )


def parse_link_pairs(text: str, names: Sequence[str]) -> frozenset[Pair]:
    """Return the link `site1-site2`, or all links of `site1`; raise Refusal if there is no such site."""
    site_names = [_require_site(part.strip(), names) for part in text.split("-")]
    if len(site_names) == 1:
        return frozenset(make_pair(site_names[0], other) for other in names if other != site_names[0])
    if len(site_names) != 2 or site_names[0] == site_names[1]:
        raise _build_refusal(f"{text!r} is not a link", "write site1-site2, or site1 for all its links")
    return frozenset({make_pair(site_names[0], site_names[1])})


def build_routing_rules(
    links: LinkConditions, addresses: Mapping[str, str]
) -> dict[tuple[int, str, str], str]:
    """Return the routing rules for the links: priority, source and target, with the arguments of `ip rule add`."""
    routing_rules = {}
    for first, other in sorted(links.cuts | links.delays.keys()):
        for source, target in ((first, other), (other, first)):
            selector = f"from {addresses[source]} to {addresses[target]}"
            key = (addresses[source], addresses[target])
            if (first, other) in links.cuts:
                routing_rules[(CUT, *key)] = f"{selector} priority {CUT} blackhole"
            if (first, other) in links.delays:
                # This matches only packets from the site, so that packets from the relay take the normal route.
                routing_rules[(SLOW, *key)] = f"iif {source} {selector} priority {SLOW} lookup {SLOW_TABLE}"
    return routing_rules


def _parse_site_list(text: str, names: Sequence[str]) -> list[str]:
    return [_require_site(part.strip(), names) for part in text.split(",") if part.strip()]


def _require_site(name: str, names: Sequence[str]) -> str:
    if name not in names:
        raise _build_refusal(f"there is no site {name!r}", f"the sites are {', '.join(names)}")
    return name


def _build_refusal(detail: str, hint: str) -> Refusal:
    return Refusal("bad_links", detail, hint=hint)
