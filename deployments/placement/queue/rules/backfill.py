"""Backfill: who may start before those that wait longer, and who waits for whom.

What becomes free is offered to the first one of the queue first; `fairness` has the order. For each deployment that
does not fit yet, its latest possible start is computed from the `max_runtime` of everything that runs. A later one goes
ahead if it cannot delay that start: it has ended by then, or it fits beside. Slurm calls this backfill scheduling.

A site with several nodes has one queue. Each deployment counts on the node where it can start first.

No start can be foreseen for a deployment that waits for services, because they have no end. Then others go ahead. Once
it has waited for `patience_s`, only those go ahead that end within `patience_s`, and what others leave is kept for it.
So it starts at the latest that long after the services have made room.

Times are seconds of any clock.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from capabilities.rules.refusal import Reason
from deployments.rules.demand import Demand, FreeCapacity, together
from node.machine.rules.resources import Resources

# The ends of running workloads are grouped into so many moments, each at the time of its first end. So a start may be
# foreseen too early but never too late, and nobody is delayed.
MOMENTS_MAX: Final = 32


@dataclass(frozen=True, slots=True)
class Ending:
    """The resources that a running workload frees at the latest at the time `at`."""

    at: float
    amount: Resources
    ports: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class Waiting:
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

    def on(self, number: int) -> Waiting:
        """Return it with the demand that it has on one node."""
        return replace(self, demand=self.less[number]) if number in self.less else self


@dataclass(frozen=True, slots=True)
class Turn:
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
class _Planned:
    key: str
    at: float


class Outlook:
    """The free resources of a node from now on, beside running and waiting work. Deployments join in their order."""

    def __init__(
        self,
        free: FreeCapacity,
        endings: Iterable[Ending] = (),
        *,
        now: float = 0.0,
        patience_s: float = 3_600.0,
    ) -> None:
        self._now, self._free, self._patience_s = now, free, patience_s
        self._moments = [_Moment(now, free)]
        for group in _grouped(sorted((one for one in endings if one.at > now), key=lambda one: one.at)):
            for one in group:
                free = free.with_more(one.amount, one.ports)
            self._moments.append(_Moment(group[0].at, free))
        # People queue many alike, so these are kept until the next start is planned.
        self._rooms: dict[tuple[int, float | None], FreeCapacity] = {}
        self._lacks: dict[tuple[Demand, bool], tuple[Reason, ...]] = {}
        self._starts: dict[Demand, int | None] = {}
        self._planned: list[_Planned] = []
        self._old: list[str] = []
        self._kept = Demand()  # for those in `_old`

    def room(self, lasts_s: float | None) -> FreeCapacity:
        """Return what a deployment that lasts so long may take now."""
        return self._room(0, lasts_s)

    def ahead(self, lasts_s: float | None) -> tuple[str, ...]:
        """Return the deployments for which something is kept from one that lasts so long."""
        until = self._until(self._now, lasts_s)
        old = self._old if self._is_long(lasts_s) else ()
        return (*(one.key for one in self._planned if one.at < until), *old)

    def passes_s(self) -> float:
        """Return the longest `max_runtime` with which a deployment goes ahead of all those that cannot start yet."""
        starts = [one.at - self._now for one in self._planned if one.at > self._now]
        return min([*starts, *([self._patience_s] if self._old else [])], default=math.inf)

    def start_of(self, one: Waiting, *, foresee: bool = True) -> float:
        """Return the latest start of a deployment that would join now; infinite if nobody knows.

        Without `foresee`, only a start now counts.
        """
        if _may_fit(self.room(one.demand.lasts_s), one.demand) and not self._lacking(one.demand):
            return self._now
        place = self._start(one.demand) if foresee else None
        return math.inf if place is None else self._moments[place].at

    def join(self, one: Waiting, *, foresee: bool = True, held: bool = False) -> Turn:
        """Add the next deployment of the queue, and return its turn.

        Nothing is kept for it without `foresee`, or if it is `held`.
        """
        lacks = self._lacking(one.demand)
        if not lacks and not held:
            self._plan(0, one)
            return Turn(starts_at=self._now)
        turn = Turn(
            lacks,
            self._lacking(one.demand, whole=True) if lacks else (),
            None,
            self.ahead(one.demand.lasts_s),
        )
        if foresee and not held:
            place = self._start(one.demand)
            if place is not None:
                turn = replace(turn, starts_at=self._moments[place].at)
                self._plan(place, one)
                return turn
        if foresee and not held and one.waited_s >= self._patience_s:
            self._old.append(one.key)
            self._kept = together(self._kept, one.demand)
            self._forget()
        return turn

    def _lacking(self, demand: Demand, *, whole: bool = False) -> tuple[Reason, ...]:
        """Return what is missing for a demand in what is left for it, or in all that is free (`whole`)."""
        found = self._lacks.get((demand, whole))
        if found is None:
            found = (self._free if whole else self.room(demand.lasts_s)).lacks(demand)
            self._lacks[demand, whole] = found
        return found

    def _start(self, demand: Demand) -> int | None:
        """Return the first later moment from which the demand fits until its end."""
        if demand not in self._starts:
            self._starts[demand] = self._first(demand)
        return self._starts[demand]

    def _first(self, demand: Demand) -> int | None:
        for place, moment in enumerate(self._moments[1:], 1):
            if not _may_fit(moment.free, demand):
                continue
            room = self._room(place, demand.lasts_s)
            if _may_fit(room, demand) and not room.lacks(demand):
                return place
        return None

    def _room(self, place: int, lasts_s: float | None) -> FreeCapacity:
        free = self._rooms.get((place, lasts_s))
        if free is None:
            first = self._moments[place]
            until, free = self._until(first.at, lasts_s), first.free
            for moment in self._moments[place + 1 :]:
                if moment.at >= until:
                    break
                free = free.at_most(moment.free)
            self._rooms[place, lasts_s] = free
        return free.without(self._kept) if self._old and self._is_long(lasts_s) else free

    def _plan(self, place: int, one: Waiting) -> None:
        """Take what a deployment needs from its start, at the moment `place`, to its end."""
        at = self._moments[place].at
        until = self._until(at, one.demand.lasts_s)
        self._planned.append(_Planned(one.key, at))
        self._forget()
        if not math.isinf(until) and all(moment.at != until for moment in self._moments):
            later = next(
                (number for number, moment in enumerate(self._moments) if moment.at > until),
                len(self._moments),
            )
            self._moments.insert(later, _Moment(until, self._moments[later - 1].free))
        for moment in self._moments:
            if at <= moment.at < until:
                moment.free = moment.free.without(one.demand)

    def _forget(self) -> None:
        self._rooms.clear()
        self._lacks.clear()
        self._starts.clear()

    def _until(self, at: float, lasts_s: float | None) -> float:
        return math.inf if lasts_s is None else at + lasts_s

    def _is_long(self, lasts_s: float | None) -> bool:
        return lasts_s is None or lasts_s > self._patience_s


def _may_fit(room: FreeCapacity, demand: Demand) -> bool:
    """Return whether cores and memory suffice. This is quick, and most rooms fail it."""
    free = room.view.free
    return free.cpu_centicores >= sum(part.cpu_centicores for part in demand.parts) and free.ram_bytes >= sum(
        part.ram_bytes for part in demand.parts
    )


def _grouped(endings: Sequence[Ending]) -> list[list[Ending]]:
    """Return the endings, in the order of time, in at most `MOMENTS_MAX` groups; those of one time stay together."""
    times = sorted({one.at for one in endings})
    size = -(-len(times) // MOMENTS_MAX) or 1
    group = {at: number // size for number, at in enumerate(times)}
    found: dict[int, list[Ending]] = {}
    for one in endings:
        found.setdefault(group[one.at], []).append(one)
    return list(found.values())


def look(
    outlooks: Sequence[Outlook], queue: Iterable[Waiting], *, planned_max: int = 20
) -> dict[str, tuple[int, Turn]]:
    """Return for each deployment of a queue, in order, the number of the outlook that it joins, and its turn there.

    Those that start now lack nothing. `Waiting.barred` names the outlooks that a deployment cannot join. Resources are
    kept only for the first `planned_max` that have to wait.
    """
    found = {}
    planned = 0
    for one in queue:
        open_to = [number for number in range(len(outlooks)) if number not in one.barred]
        if not open_to:
            continue
        foresee = planned < planned_max
        starts = {
            number: math.inf
            if number in one.held
            else outlooks[number].start_of(one.on(number), foresee=foresee)
            for number in open_to
        }
        number = min(open_to, key=lambda number: (starts[number], number in one.held, number))
        turn = outlooks[number].join(one.on(number), foresee=foresee, held=number in one.held)
        planned += bool(turn.lacks)
        found[one.key] = number, turn
    return found
