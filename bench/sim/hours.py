"""Hours of a network in which machines die and come back: are services up, does none run twice, is all given back?

Each service has one replica and `failure_recovery: redeploy`. The whole bench takes about 20 minutes. The uptime in
README.md is that of `Plan(nodes=500, ensembles=100, hours=1)` with seed 1, which has 176 services. It is 99.72 % when
half of the failures are cut links. In both cases no service runs twice, and no instance leaks.

The lease and the time until a part counts as lost decide the result. The simulated sites read both as a real one does
(`DMS_JOB_LEASE_S`, `DMS_PART_LOST_S`). A service would run twice if it counted as lost before its lease is over. A much
shorter lease does not work: the restart of a site takes about 7 s, the newest report may be 5 s old, and retries are 2
s apart. The orchestrator of a service needs a machine that stays up: a provider cannot tell a dead orchestrator from a
cut link, so it ends the service with the lease.
"""

import random
from dataclasses import dataclass

from bench.sim.market import GIB, Market
from bench.sim.sites import faults
from bench.sim.sites.orchestrator import Orchestrated
from bench.sim.sites.world import Node
from bench.sim.uptime import Service
from deployments.rules.versions import DesiredAllocation
from deployments.spec.ensemble.model import AllocationSpec
from node.machine.rules.resources import Resources

SUBMIT_S = 120.0
QUIET_S = 1_200.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What is simulated. `dying`: the part of all nodes each minute; `cuts`: the part of deaths that only cut a node
    off, which goes on running; `homes`: orchestrators are on these nodes, too, and die with them."""

    nodes: int = 5_000
    ensembles: int = 1_000
    hours: float = 2.0
    dying: float = 0.01
    away_s: float = 600.0
    cuts: float = 0.0
    homes: bool = False
    liars: float = 0.0
    loss: float = 0.2


@dataclass(frozen=True, slots=True)
class Outcome:
    """What came of it. `up`: the mean part of the time in which a service ran; `leaked`: instances that only their
    provider or only their orchestrator counts as live, after all is quiet."""

    services: int
    never: int
    up: float
    worst: float
    twice_s: float
    leaked: int
    deaths: int
    rounds: int
    answers_each: float
    events: int


class Hours:
    """One run of a plan with a seed."""

    def __init__(self, plan: Plan, seed: int) -> None:
        self.plan, self.chance, self.deaths = plan, random.Random(seed), 0
        self.market = Market(self.chance, plan.nodes, liars=plan.liars, loss=plan.loss)
        self.loop, self.machines = self.market.loop, list(self.market.nodes.values())

    def run(self) -> Outcome:
        """Let the hours pass, then let all be quiet, and count."""
        for number in range(self.plan.ensembles):
            self.loop.after(self.chance.uniform(0, SUBMIT_S), self._submit, f"ensemble-{number}")
        end = SUBMIT_S + self.plan.hours * 3_600.0
        self.loop.at(SUBMIT_S, self._death, end)
        self.loop.run(end)
        market, services = self.market, self.market.services.values()
        fractions = [service.availability(end) for service in services]
        self.loop.run(end + self.plan.away_s + QUIET_S)
        return Outcome(
            services=len(fractions),
            never=sum(service.begun is None for service in services),
            up=sum(fractions) / len(fractions),
            worst=min(fractions),
            twice_s=sum(service.twice_s for service in services),
            leaked=self._leaked(),
            deaths=self.deaths,
            rounds=market.rounds,
            answers_each=market.answers / max(1, market.rounds),
            events=self.loop.count,
        )

    def _submit(self, key: str) -> None:
        """Submit one to three services, each for a machine of its own."""
        version = {}
        for name in [f"s{at}" for at in range(self.chance.choice((1, 1, 2, 3)))]:
            cores = self.chance.choice((1, 1, 2, 4))
            self.market.services[key, name] = Service(Resources(cores * 100, cores * GIB, 10 * GIB))
            version[name] = DesiredAllocation(
                spec=AllocationSpec(name=name), node=name, hash="", redeploy=True, pinned=False
            )
        home = self.chance.choice(self.machines).site if self.plan.homes else self.market.add_site(key, 0)
        Orchestrated(self.market, home, key, version)

    def _death(self, end: float) -> None:
        if self.loop.now >= end:
            return
        self.loop.after(self.chance.expovariate(self.plan.nodes * self.plan.dying / 60.0), self._death, end)
        machine = self.chance.choice(self.machines)
        if not machine.site.reachable:
            return
        self.deaths += 1
        if self.chance.random() < self.plan.cuts:
            faults.cut(self.market, machine, off=True)
        else:
            faults.power(self.market, machine, on=False)
        self.loop.after(self.plan.away_s, self._return, machine)

    def _return(self, machine: Node) -> None:
        faults.cut(self.market, machine, off=False)
        faults.power(self.market, machine, on=True)

    def _leaked(self) -> int:
        """Count what one side holds and the other does not know of."""
        sites = self.market.sites.values()
        live = [
            instance for site in sites for each in site.deployments.values() for instance in each.rows.live
        ]
        return len(
            {instance.key for instance in live if instance.site}
            ^ {instance.key for instance in live if not instance.site}
        )
