"""Fair turns: whose deployment comes first in the queue.

A group is a team, or a person whose deployments belong to no team. Each has a weight; what it has used counts half
after a week, as in Slurm's fair-share. The group that has used the least for its weight comes first. A deployment that
gets a place counts at once as if it had run for an hour, so groups with equal use take turns.

Within a team, the person who holds the least at the moment comes first. A person's own deployments keep the order of
their arrival.
"""

import heapq
import json
import math
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, NamedTuple

from node.machines.rules.resources import Resources

HALF_LIFE_S: Final = 7 * 86_400.0
USUAL_WEIGHT: Final = 1.0
WEIGHT_MAX: Final = 1_000.0
ARRIVAL: Final = "first come, first served"
HOUR_S: Final = 3_600.0
DEMANDS_KEPT: Final = 10_000
# The use of two groups counts as equal if it differs by less than this part: a text with "1.0 times" explains nothing.
EQUAL: Final = 0.05


def decay_usage(used: float, age_s: float) -> float:
    """Return what is left of a use after this time."""
    return used * math.pow(0.5, max(0.0, age_s) / HALF_LIFE_S)


@dataclass(frozen=True, slots=True)
class HeldResources:
    """Resources that were held, each multiplied by the time, or for a moment."""

    cpu: float = 0.0
    ram: float = 0.0
    gpus: float = 0.0

    @classmethod
    def from_demand(cls, demand: Mapping[str, Any]) -> HeldResources:
        """Return what a stored demand holds: cores times 100, bytes and GPUs."""
        parts = [Resources.parse(part) for part in demand.get("parts") or ()]
        return cls(
            float(sum(part.cpu_centicores for part in parts)),
            float(sum(part.ram_bytes for part in parts)),
            float(sum(len(part.gpus) for part in parts)),
        )

    def compute_dominant_share(self, whole: HeldResources) -> float:
        """Return the largest part that this is of any resource: a job with all GPUs leaves the cores to nobody."""
        return max(
            self.cpu / whole.cpu if whole.cpu > 0 else 0.0,
            self.ram / whole.ram if whole.ram > 0 else 0.0,
            self.gpus / whole.gpus if whole.gpus > 0 else 0.0,
        )


@lru_cache(maxsize=DEMANDS_KEPT)
def parse_demand_json(text: str) -> tuple[HeldResources, float | None]:
    """Return what a demand in JSON holds, and its longest time if known.

    Lists ask for the demands of the whole queue and of all running deployments, most of which were read before.
    """
    demand = json.loads(text)
    return HeldResources.from_demand(demand), demand.get("lasts_s")


@dataclass(frozen=True, slots=True)
class FairShareGroup:
    """The name of a group, its weight, and the hours for which it has used the whole site."""

    name: str = ""
    used_h: float = 0.0
    weight: float = USUAL_WEIGHT


class FairShareRequest(NamedTuple):
    """A deployment in the queue. `part`: the part of the site that it needs; `lasts_s`: its longest time, if known."""

    key: str
    group: Hashable
    person: Hashable = None
    part: float = 0.0
    lasts_s: float | None = None


# A deployment with its place in the order of arrival.
NumberedRequest = tuple[int, FairShareRequest]


def _order_within_group(
    people: Mapping[Hashable, list[NumberedRequest]], held: Mapping[Any, float]
) -> Iterator[NumberedRequest]:
    """Yield the deployments of one group: next comes one of the person who holds the least."""
    if len(people) == 1:
        yield from next(iter(people.values()))
        return
    queues = [(held.get(person, 0.0), iter(queue)) for person, queue in people.items()]
    heap = [(holds, *next(queue), queue) for holds, queue in queues]
    heapq.heapify(heap)
    while heap:
        holds, place, request, queue = heapq.heappop(heap)
        yield place, request
        if following := next(queue, None):
            heapq.heappush(heap, (holds + request.part, *following, queue))


def order_by_fair_share(
    queue: Iterable[FairShareRequest],
    groups: Mapping[Any, FairShareGroup],
    held: Mapping[Any, Mapping[Any, float]] | None = None,
) -> list[str]:
    """Return the keys of a queue, given in the order of arrival, in the order of their turns.

    `held`: the part of the site that each person of a group holds now.
    """
    waiting: dict[Hashable, dict[Hashable, list[NumberedRequest]]] = defaultdict(lambda: defaultdict(list))
    for place, request in enumerate(queue):
        waiting[request.group][request.person].append((place, request))

    def turns(key: Hashable) -> Iterator[tuple[float, int, str]]:
        """Yield a group's deployments, each with what the group has used for its weight before it."""
        group = groups.get(key, FairShareGroup())
        used = group.used_h
        for place, request in _order_within_group(waiting[key], (held or {}).get(key, {})):
            yield used / group.weight, place, request.key
            used += request.part * min(HOUR_S, request.lasts_s or HOUR_S) / HOUR_S

    return [key for _, _, key in heapq.merge(*map(turns, waiting))]


def compute_entitlement_use(groups: Mapping[Any, FairShareGroup]) -> dict[Any, float]:
    """Return how much of its entitlement each group has used: 1 is what its weight gives it of all use."""
    total = sum(group.used_h for group in groups.values())
    weights = sum(group.weight for group in groups.values())
    if not total:
        return dict.fromkeys(groups, 0.0)
    return {key: group.used_h / total / (group.weight / weights) for key, group in groups.items()}


def describe_entitlement_use(group: FairShareGroup, used: float) -> str:
    """Return why a deployment of this group has its place in the queue."""
    if not used:
        return f"{group.name} has used nothing in the last weeks"
    if abs(used - 1) < EQUAL:
        return f"{group.name} has used its entitlement"
    if used < 1:
        return f"{group.name} has used {used:.0%} of its entitlement".replace("%", " %")
    return f"{group.name} has used {used:.1f} times its entitlement".replace(".0 ", " ")
