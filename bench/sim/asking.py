"""A bid request on its way through thousands of providers: the product's sampling, over a modelled mesh.

How long a request takes to each provider is the shortest way through a random mesh, as gossipsub keeps one, each edge
with its own delay and loss. Answers go straight back, over a transport that repeats what is lost.
"""

import heapq
import math
import random
from collections.abc import Callable
from dataclasses import dataclass

from bench.sim.links import WORLD, Delays
from capabilities.config.numbers import NUMBERS
from deployments.bids.rules.sampling import BidTally, count_response, plan_next_wave, start_tally

# Each picks half as many neighbours, and is picked by as many.
DEGREE = 8
# To look at a request and to sign a bid.
WORK_S = 0.02


class Mesh:
    """Neighbours by number."""

    def __init__(self, count: int, chance: random.Random, degree: int = DEGREE) -> None:
        self.neighbours: list[list[int]] = [[] for _ in range(count)]
        for member in range(count):
            for other in chance.sample(range(count), min(count, degree // 2 + 1))[: degree // 2]:
                if other != member and other not in self.neighbours[member]:
                    self.neighbours[member].append(other)
                    self.neighbours[other].append(member)

    def arrivals(
        self, source: int, chance: random.Random, delays: Delays = WORLD, loss: float = 0.0
    ) -> list[float]:
        """Return after how many seconds each has a message from `source`; infinity where it is lost on every way."""
        times = [math.inf] * len(self.neighbours)
        times[source] = 0.0
        heap = [(0.0, source)]
        while heap:
            at, member = heapq.heappop(heap)
            if at > times[member]:
                continue
            for other in self.neighbours[member]:
                if times[other] <= at or (loss and chance.random() < loss):
                    continue
                when = at + delays.draw(chance)
                if when < times[other]:
                    times[other] = when
                    heapq.heappush(heap, (when, other))
        return times


@dataclass(frozen=True, slots=True)
class Asked:
    """How a request went: answers that came, bids that were good, waves, seconds until enough had come."""

    answers: int
    good: int
    waves: int
    took_s: float
    bidders: tuple[int, ...]


def ask(
    request_id: str,
    lots: Callable[[str], list[float]],
    able: Callable[[int], bool],
    arrivals: Callable[[], list[float]],
    chance: random.Random,
    *,
    wanted: int,
    known: int,
    delays: Delays = WORLD,
    window_s: float = NUMBERS.bid_window_s,
) -> Asked:
    """Ask for bids in waves until enough came, everybody was asked, or the window is over.

    `able`: whether a provider can do it; one that cannot says why in the first wave, and nothing later. `known`: for
    how many the orchestrator aims.
    """
    drawn = lots(request_id)
    tally: BidTally = start_tally(wanted, known)
    due: list[tuple[float, int, bool]] = []
    at, came, bidders = 0.0, 0, []
    while True:
        wave = tally.wave
        times = arrivals()
        for number, value in enumerate(drawn):
            if not wave.above <= value < wave.rate or times[number] == math.inf:
                continue
            if (good := able(number)) or not wave.number:
                heapq.heappush(due, (at + times[number] + WORK_S + delays.draw(chance), number, good))
        over = min(window_s, at + NUMBERS.sample_wave_s) if wave.rate < 1.0 else window_s
        while due and due[0][0] <= over:
            when, number, good = heapq.heappop(due)
            came += 1
            tally = count_response(tally, good=good)
            if good:
                bidders.append(number)
            if tally.good >= tally.wanted:
                return Asked(came + len(due), tally.good, wave.number + 1, when, tuple(bidders))
        at = over
        wider = plan_next_wave(tally)
        if wider is None or at >= window_s:
            return Asked(came + len(due), tally.good, wave.number + 1, at, tuple(bidders))
        tally = wider
