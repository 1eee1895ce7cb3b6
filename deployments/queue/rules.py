"""The order of the queue: fair share between groups, and backfill, which lets later deployments start first.

What becomes free is offered to the first one of the queue first. For each deployment that does not fit yet, its latest
possible start is computed from the `max_runtime` of everything that runs. A later one goes ahead if it cannot delay
that start: it has ended by then, or it fits beside. Slurm calls this backfill scheduling.

A site with several nodes has one queue. Each deployment counts on the node where it can start first.

No start can be foreseen for a deployment that waits for services, because they have no end. Then others go ahead. Once
it has waited for `patience_s`, only those go ahead that end within `patience_s`, and what others leave is kept for it.
So it starts at the latest that long after the services have made room.

Times are seconds of any clock.

The order of the queue follows from groups. A group is a team, or a person whose deployments belong to no team. Each has
a weight; what it has used counts half after a week, as in Slurm's fair-share. The group that has used the least for its
weight comes first. A deployment that gets a place counts at once as if it had run for an hour, so groups with equal use
take turns.

Within a team, the person who holds the least at the moment comes first. A person's own deployments keep the order of
their arrival.
"""

import heapq
import json
import math
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, Final, NamedTuple

from capabilities.rules.refusal import Reason
from deployments.rules.demand import Demand, FreeCapacity, combine_demands
from node.machines.rules.resources import Resources

# The ends of running workloads are grouped into so many moments, each at the time of its first end. So a start may be
# foreseen too early but never too late, and nobody is delayed.
MOMENTS_MAX: Final = 32

HALF_LIFE_S: Final = 7 * 86_400.0
USUAL_WEIGHT: Final = 1.0
WEIGHT_MAX: Final = 1_000.0
ARRIVAL: Final = "first come, first served"
HOUR_S: Final = 3_600.0
DEMANDS_KEPT: Final = 10_000
# The use of two groups counts as equal if it differs by less than this part: a text with "1.0 times" explains nothing.
EQUAL: Final = 0.05


@dataclass(frozen=True, slots=True)
class ExpectedRelease:
    """The resources that a running workload frees at the latest at the time `at`."""

    at: float
    amount: Resources
    ports: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class QueuedDemand:
    """A deployment in the queue. Its nodes are numbers of outlooks.

    `barred`: nodes that cannot run it. `held`: nodes that refuse it for another reason than resources, such as their
    opening hours. Nobody knows when such a reason passes, so nothing is kept there. `less`: its smaller demand on
    the nodes where its predecessors hold room.
    """

    key: str
    demand: Demand
    waited_s: float = 0.0
    barred: frozenset[int] = frozenset()
    held: frozenset[int] = frozenset()
    less: Mapping[int, Demand] = field(default_factory=dict)

    def for_node(self, number: int) -> QueuedDemand:
        """Return it with the demand that it has on one node."""
        return replace(self, demand=self.less[number]) if number in self.less else self


@dataclass(frozen=True, slots=True)
class QueueTurn:
    """The turn of a deployment in the queue, on the node where it can start first.

    `lacks`: what is not left for it now; `missing`: the part of that which is not free at all. `starts_at`: its latest
    start, None if nobody knows. `behind`: the deployments for which something is kept from it.
    """

    lacks: tuple[Reason, ...] = ()
    missing: tuple[Reason, ...] = ()
    starts_at: float | None = None
    behind: tuple[str, ...] = ()


@dataclass(slots=True)
class _Moment:
    at: float
    free: FreeCapacity


@dataclass(frozen=True, slots=True)
class _PlannedStart:
    key: str
    at: float


class CapacityForecast:
    """The free resources of a node from now on, beside running and waiting work. Deployments join in their order."""

    def __init__(
        self,
        free: FreeCapacity,
        endings: Iterable[ExpectedRelease] = (),
        *,
        now: float = 0.0,
        starvation_s: float = 3_600.0,
    ) -> None:
        self._now, self._free, self._starvation_s = now, free, starvation_s
        self._moments = [_Moment(now, free)]
        for group in _group_releases(
            sorted((ending for ending in endings if ending.at > now), key=lambda ending: ending.at)
        ):
            for ending in group:
                free = free.add_freed(ending.amount, ending.ports)
            self._moments.append(_Moment(group[0].at, free))
        # People queue many alike, so these are kept until the next start is planned.
        self._capacities: dict[tuple[int, float | None], FreeCapacity] = {}
        self._lacks: dict[tuple[Demand, bool], tuple[Reason, ...]] = {}
        self._starts: dict[Demand, int | None] = {}
        self._planned: list[_PlannedStart] = []
        self._starving: list[str] = []
        self._reserved = Demand()  # for those in `_format_sqlite_alias`

    def compute_capacity(self, lasts_s: float | None) -> FreeCapacity:
        """Return what a deployment that lasts so long may take now."""
        return self._compute_capacity_at(0, lasts_s)

    def list_ahead(self, lasts_s: float | None) -> tuple[str, ...]:
        """Return the deployments for which something is kept from one that lasts so long."""
        until = self._compute_end(self._now, lasts_s)
        old = self._starving if self._is_long(lasts_s) else ()
        return (*(start.key for start in self._planned if start.at < until), *old)

    def compute_backfill_window_s(self) -> float:
        """Return the longest `max_runtime` with which a deployment goes ahead of all those that cannot start yet."""
        starts = [start.at - self._now for start in self._planned if start.at > self._now]
        return min([*starts, *([self._starvation_s] if self._starving else [])], default=math.inf)

    def estimate_start(self, queued: QueuedDemand, *, foresee: bool = True) -> float:
        """Return the latest start of a deployment that would join now; infinite if nobody knows.

        Without `foresee`, only a start now counts.
        """
        if _may_fit(self.compute_capacity(queued.demand.lasts_s), queued.demand) and not self._list_shortages(
            queued.demand
        ):
            return self._now
        place = self._find_start(queued.demand) if foresee else None
        return math.inf if place is None else self._moments[place].at

    def enqueue(self, queued: QueuedDemand, *, foresee: bool = True, held: bool = False) -> QueueTurn:
        """Add the next deployment of the queue, and return its turn.

        Nothing is kept for it without `foresee`, or if it is `held`.
        """
        lacks = self._list_shortages(queued.demand)
        if not lacks and not held:
            self._reserve(0, queued)
            return QueueTurn(starts_at=self._now)
        turn = QueueTurn(
            lacks,
            self._list_shortages(queued.demand, whole=True) if lacks else (),
            None,
            self.list_ahead(queued.demand.lasts_s),
        )
        if foresee and not held:
            place = self._find_start(queued.demand)
            if place is not None:
                turn = replace(turn, starts_at=self._moments[place].at)
                self._reserve(place, queued)
                return turn
        if foresee and not held and queued.waited_s >= self._starvation_s:
            self._starving.append(queued.key)
            self._reserved = combine_demands(self._reserved, queued.demand)
            self._clear_caches()
        return turn

    def _list_shortages(self, demand: Demand, *, whole: bool = False) -> tuple[Reason, ...]:
        """Return what is missing for a demand in what is left for it, or in all that is free (`whole`)."""
        shortages = self._lacks.get((demand, whole))
        if shortages is None:
            shortages = (self._free if whole else self.compute_capacity(demand.lasts_s)).list_shortages(
                demand
            )
            self._lacks[demand, whole] = shortages
        return shortages

    def _find_start(self, demand: Demand) -> int | None:
        """Return the first later moment from which the demand fits until its end."""
        if demand not in self._starts:
            self._starts[demand] = self._search_first_fit(demand)
        return self._starts[demand]

    def _search_first_fit(self, demand: Demand) -> int | None:
        for place, moment in enumerate(self._moments[1:], 1):
            if not _may_fit(moment.free, demand):
                continue
            capacity = self._compute_capacity_at(place, demand.lasts_s)
            if _may_fit(capacity, demand) and not capacity.list_shortages(demand):
                return place
        return None

    def _compute_capacity_at(self, place: int, lasts_s: float | None) -> FreeCapacity:
        free = self._capacities.get((place, lasts_s))
        if free is None:
            first = self._moments[place]
            until, free = self._compute_end(first.at, lasts_s), first.free
            for moment in self._moments[place + 1 :]:
                if moment.at >= until:
                    break
                free = free.intersect(moment.free)
            self._capacities[place, lasts_s] = free
        return free.subtract(self._reserved) if self._starving and self._is_long(lasts_s) else free

    def _reserve(self, place: int, queued: QueuedDemand) -> None:
        """Take what a deployment needs from its start, at the moment `place`, to its end."""
        at = self._moments[place].at
        until = self._compute_end(at, queued.demand.lasts_s)
        self._planned.append(_PlannedStart(queued.key, at))
        self._clear_caches()
        if not math.isinf(until) and all(moment.at != until for moment in self._moments):
            later = next(
                (number for number, moment in enumerate(self._moments) if moment.at > until),
                len(self._moments),
            )
            self._moments.insert(later, _Moment(until, self._moments[later - 1].free))
        for moment in self._moments:
            if at <= moment.at < until:
                moment.free = moment.free.subtract(queued.demand)

    def _clear_caches(self) -> None:
        self._capacities.clear()
        self._lacks.clear()
        self._starts.clear()

    def _compute_end(self, at: float, lasts_s: float | None) -> float:
        return math.inf if lasts_s is None else at + lasts_s

    def _is_long(self, lasts_s: float | None) -> bool:
        return lasts_s is None or lasts_s > self._starvation_s


def _may_fit(capacity: FreeCapacity, demand: Demand) -> bool:
    """Return whether cores and memory suffice. This is quick, and most rooms fail it."""
    free = capacity.view.free
    return free.cpu_centicores >= sum(part.cpu_centicores for part in demand.parts) and free.ram_bytes >= sum(
        part.ram_bytes for part in demand.parts
    )


def _group_releases(endings: Sequence[ExpectedRelease]) -> list[list[ExpectedRelease]]:
    """Return the endings, in the order of time, in at most `MOMENTS_MAX` groups; those of one time stay together."""
    times = sorted({ending.at for ending in endings})
    size = -(-len(times) // MOMENTS_MAX) or 1
    group = {at: number // size for number, at in enumerate(times)}
    groups: dict[int, list[ExpectedRelease]] = {}
    for ending in endings:
        groups.setdefault(group[ending.at], []).append(ending)
    return list(groups.values())


def schedule_queue(
    forecasts: Sequence[CapacityForecast], queue: Iterable[QueuedDemand], *, planned_max: int = 20
) -> dict[str, tuple[int, QueueTurn]]:
    """Return for each deployment of a queue, in order, the number of the outlook that it joins, and its turn there.

    Those that start now lack nothing. `QueuedDemand.barred` names the outlooks that a deployment cannot join.
    Resources are kept only for the first `planned_max` that have to wait.
    """
    turns = {}
    planned = 0
    for queued in queue:
        open_to = [number for number in range(len(forecasts)) if number not in queued.barred]
        if not open_to:
            continue
        foresee = planned < planned_max
        starts = {
            number: math.inf
            if number in queued.held
            else forecasts[number].estimate_start(queued.for_node(number), foresee=foresee)
            for number in open_to
        }
        number = min(open_to, key=lambda number: (starts[number], number in queued.held, number))
        turn = forecasts[number].enqueue(queued.for_node(number), foresee=foresee, held=number in queued.held)
        planned += bool(turn.lacks)
        turns[queued.key] = number, turn
    return turns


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
