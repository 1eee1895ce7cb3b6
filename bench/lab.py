"""`lab`: a month of a lab with 30 people, six teams and 12 machines, in simulated time, with the queue's own rules.

The order (`deployments.queue.rules`) and the backfill rule are the product's. People are modelled:
each sends a burst of jobs, waits for its end, and sends the next one some hours later. `max_runtime` is up to twice the
real time.

The machines have 16 cores, and the teams the weights 1, 1, 1, 2, 2 and 3. A job takes 1 to 16 cores for up to three
days, and all teams want more than their entitlement. A run takes about two minutes. With `--seed 1` it has 3,740 jobs,
98 % of the cores work while somebody waits, and nobody with waiting jobs is without a start for more than 4.6 days.
"""

import heapq
import os
import random
import sys
from collections import Counter
from dataclasses import dataclass

from bench.result import Result
from deployments.queue.rules import (
    HOUR_S,
    CapacityForecast,
    ExpectedRelease,
    FairShareGroup,
    FairShareRequest,
    QueuedDemand,
    decay_usage,
    order_by_fair_share,
    schedule_queue,
)
from deployments.rules.demand import Demand, FreeCapacity
from node.machines.rules.ledger import UNKNOWN_HEADROOM, build_ledger_view
from node.machines.rules.resources import Resources

MACHINES = 12
CORES = 16
WEIGHTS = (1.0, 1.0, 1.0, 2.0, 2.0, 3.0)
PEOPLE_OF_A_TEAM = 5
MONTH_S = 30 * 86_400.0
# What happens within so many seconds is decided together.
STEP_S = 600.0
OFF_BAR, BUSY_BAR, WAIT_BAR_S = 0.10, 0.85, 7 * 86_400.0
OFFER = Resources(CORES * 100, 64 << 30, 1 << 40)
WHOLE = MACHINES * CORES * 100
GIB = 1 << 30
SCANNED = 200  # as `queue_scan_max`


@dataclass(frozen=True, slots=True)
class Job:
    """One deployment with a single task. `person`: the number of its owner."""

    key: str
    person: int
    needs: Resources
    lasts_s: float
    most_s: float
    sent_s: float

    @property
    def team(self) -> int:
        """The number of the owner's team."""
        return self.person // PEOPLE_OF_A_TEAM


@dataclass(frozen=True, slots=True)
class Outcome:
    """What came of the month. `off`: how far each team's use is from its entitlement; `busy`: the part of the
    cores that worked while somebody waited; `longest_wait_s`: the longest time in which somebody with jobs in the queue
    had no start."""

    jobs: int
    off: tuple[float, ...]
    busy: float
    longest_wait_s: float
    left: int


class Lab:
    """The machines, the queue and the people."""

    def __init__(self, seed: int, length_s: float = MONTH_S) -> None:
        self.length_s = length_s
        self.chance = random.Random(seed)
        self.now = 0.0
        self.queue: list[Job] = []
        self.running: list[dict[str, tuple[Job, float]]] = [{} for _ in range(MACHINES)]
        self.ends: list[tuple[float, int, str]] = []
        self.arrivals = [(self.chance.uniform(0, 86_400), person) for person in range(len(WEIGHTS) * 5)]
        heapq.heapify(self.arrivals)
        self.left_of_burst: Counter[int] = Counter()
        self.used = dict.fromkeys(range(len(WEIGHTS)), 0.0)  # hours of the whole site, faded
        self.total = dict.fromkeys(range(len(WEIGHTS)), 0.0)
        # The time since which each person with jobs in the queue has had no start.
        self.patient: dict[int, float] = {}
        self.longest_s = 0.0
        self.sent = 0
        self.busy_s = self.waiting_s = 0.0

    def burst(self, person: int) -> None:
        """Send the jobs of one person: mostly alike, as in a search for parameters."""
        chance = self.chance
        weight = WEIGHTS[person // PEOPLE_OF_A_TEAM]
        count = max(1, round(chance.lognormvariate(1.5, 0.7) * weight))
        cores = chance.choice((1, 2, 4, 4, 8, 16))
        typical_s = min(2 * 86_400.0, chance.lognormvariate(9.9, 0.7))
        most_s = typical_s * 2
        for _ in range(count):
            self.sent += 1
            lasts_s = min(most_s, max(300.0, typical_s * chance.uniform(0.5, 1.5)))
            needs = Resources(cores * 100, cores * 3 * GIB, 10 * GIB)
            self.queue.append(Job(str(self.sent), person, needs, lasts_s, most_s, self.now))
        self.left_of_burst[person] = count
        self.patient[person] = self.now

    def decide(self) -> None:
        """Start what the rules of the queue let start."""
        outlooks = [self._outlook(number) for number in range(MACHINES)]
        jobs = {job.key: job for job in self.queue}
        held: dict[int, Counter[int]] = {team: Counter() for team in range(len(WEIGHTS))}
        for running in self.running:
            for job, _ in running.values():
                held[job.team][job.person] += job.needs.cpu_centicores
        parts = {
            team: {person: amount / WHOLE for person, amount in people.items()}
            for team, people in held.items()
        }
        groups = {
            team: FairShareGroup(str(team), self.used[team] + sum(parts[team].values()), weight)
            for team, weight in enumerate(WEIGHTS)
        }
        asking = [
            FairShareRequest(job.key, job.team, job.person, job.needs.cpu_centicores / WHOLE, job.most_s)
            for job in self.queue
        ]
        order = [jobs[key] for key in order_by_fair_share(asking, groups, parts)][:SCANNED]
        waiting = [
            QueuedDemand(job.key, Demand((job.needs,), lasts_s=job.most_s), self.now - job.sent_s)
            for job in order
        ]
        started = set()
        for key, (machine, turn) in schedule_queue(outlooks, waiting).items():
            if not turn.lacks:
                job = jobs[key]
                started.add(key)
                self.running[machine][key] = job, self.now
                heapq.heappush(self.ends, (self.now + job.lasts_s, machine, key))
                self._had_a_start(job.person)
        self.queue = [job for job in self.queue if job.key not in started]

    def _had_a_start(self, person: int) -> None:
        self.longest_s = max(self.longest_s, self.now - self.patient[person])
        self.patient[person] = self.now

    def _outlook(self, machine: int) -> CapacityForecast:
        running = self.running[machine].values()
        view = build_ledger_view(OFFER, [], [job.needs for job, _ in running])
        ends = [ExpectedRelease(began + job.most_s, job.needs) for job, began in running]
        return CapacityForecast(FreeCapacity(view, UNKNOWN_HEADROOM), ends, now=self.now)

    def run(self) -> Outcome:
        """Let the month pass."""
        hour = HOUR_S
        while self.now < self.length_s:
            following = min(
                self.arrivals[0][0], self.ends[0][0] if self.ends else self.length_s, self.length_s
            )
            following = max(following, self.now + STEP_S)
            self._pass_time(following - self.now)
            self.now = following
            while self.now >= hour:
                self.used = {team: decay_usage(used, HOUR_S) for team, used in self.used.items()}
                hour += HOUR_S
            while self.ends and self.ends[0][0] <= self.now:
                _, machine, key = heapq.heappop(self.ends)
                job, _ = self.running[machine].pop(key)
                self.left_of_burst[job.person] -= 1
                if not self.left_of_burst[job.person]:
                    again = self.now + self.chance.expovariate(1 / (6 * HOUR_S))
                    heapq.heappush(self.arrivals, (again, job.person))
            while self.arrivals and self.arrivals[0][0] <= self.now:
                self.burst(heapq.heappop(self.arrivals)[1])
            if self.queue:
                self.decide()
            if not self.arrivals:
                heapq.heappush(self.arrivals, (self.length_s * 2, 0))
        all_used, all_weights = sum(self.total.values()), sum(WEIGHTS)
        off = tuple(
            self.total[team] / all_used / (weight / all_weights) - 1 for team, weight in enumerate(WEIGHTS)
        )
        for person in {job.person for job in self.queue}:
            self._had_a_start(person)
        return Outcome(self.sent, off, self.busy_s / self.waiting_s, self.longest_s, len(self.queue))

    def _pass_time(self, seconds: float) -> None:
        held = Counter[int]()
        for running in self.running:
            for job, _ in running.values():
                held[job.team] += job.needs.cpu_centicores
        for team, amount in held.items():
            self.used[team] += amount / WHOLE * seconds / HOUR_S
            self.total[team] += amount * seconds
        if self.queue:
            self.busy_s += sum(held.values()) / WHOLE * seconds
            self.waiting_s += seconds


def run() -> list[Result]:
    """Simulate the month, and compare weights, use and waits with their bars."""
    outcome = Lab(int(os.environ.get("DMS_BENCH_SEED", "1"))).run()
    print(f"lab: {outcome}", file=sys.stderr)
    worst = max(abs(part) for part in outcome.off)
    return [
        Result("lab-shares", worst, 0.0, "of an entitlement", OFF_BAR, worst <= OFF_BAR),
        Result(
            "lab-busy", outcome.busy, 1.0, "of the cores while work waits", BUSY_BAR, outcome.busy >= BUSY_BAR
        ),
        Result(
            "lab-longest-wait",
            outcome.longest_wait_s / 3_600,
            0.0,
            "h",
            WAIT_BAR_S / 3_600,
            outcome.longest_wait_s <= WAIT_BAR_S,
        ),
    ]
