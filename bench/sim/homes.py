"""Three friends lend each other their PCs, and switch them off, suspend them and take them back at random.

Each runs a service and a few tasks a day on the machines of the others, with default settings. The model has no files:
a task keeps its progress through an eviction, as with a checkpoint, and loses it when its machine is switched off.
"""

import random
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from bench.sim.sites import faults
from bench.sim.sites.deployment import Deployment
from bench.sim.sites.orchestrator import Orchestrated
from bench.sim.sites.world import Node, Site, World
from deployments.engine.subjects import Instance, MachineFacts
from deployments.rules.failures import Cause
from deployments.rules.states import AllocationStatus, Desired
from deployments.rules.versions import DesiredAllocation
from deployments.spec.ensemble.model import AllocationSpec

HOUR_S = 3_600.0
TICK_S = 60.0
ROUND_S = 0.3
UPTIME_H, OUTAGE_H, TASK_H, BETWEEN_TASKS_H = (1, 12), (0.1, 11), (0.5, 5), (4, 16)
OUTAGES = ("off", "suspended", "taken back")


@dataclass
class Task:
    """A submitted task, and how far its program is."""

    deployment: Orchestrated
    needs_s: float
    done_s: float = 0.0
    completions: int = 0


class Homes(World):
    """`duplicates` has the deployments that started while they still ran on another machine."""

    def __init__(self, seed: int) -> None:
        super().__init__(random.Random(seed))
        self.tasks: dict[str, Task] = {}
        self.services: list[Orchestrated] = []
        self.duplicates: list[str] = []
        self.outages = Counter[str]()
        self._ends_at = 0.0
        for name in ("north", "east", "south"):
            self.add_site(name, 1)

    def run(self, hours: float) -> None:
        """Let so many hours of outages pass, and then enough quiet time for every task to finish."""
        self._ends_at = hours * HOUR_S
        for number, site in enumerate(self.sites.values()):
            self.services.append(self._submit(site, "service", keeps_files=number > 0))
            self.loop.after(0, self._submit_task, site)
            self.loop.after(self._draw_s(UPTIME_H), self._start_outage, site)
        self._tick()
        self.loop.run(self._ends_at + HOUR_S / 4)
        limit = self.loop.now + max(TASK_H) * HOUR_S
        while self.loop.now < limit and not all(task.deployment.rows.ended for task in self.tasks.values()):
            self.loop.run(self.loop.now + TICK_S)

    def bids(
        self,
        deployment: Deployment,
        names: Sequence[str],
        homes: Mapping[str, MachineFacts],
        without: Collection[str],
    ) -> tuple[float, Mapping[str, Node]]:
        """Let any other site win that is on and lends."""
        home = homes.get("main")
        lenders = (node for node in self._list_lenders(deployment.site) if node.site.name not in without)
        bidders = [node for node in lenders if home is None or node.id == home.id]
        return ROUND_S, {"main": self.chance.choice(bidders)} if bidders else {}

    def keeps_bid(self, deployment: str, node: Node, names: Sequence[str]) -> bool:
        """Say whether a machine is on and lends."""
        return node.works and not node.reclaimed

    def started(self, deployment: Deployment, instance: Instance) -> None:
        """Record a start beside another execution. A suspended one whose lease is over is killed when it resumes."""
        for node in self.nodes.values():
            for key, job in node.executions.items():
                if job.rows.id == deployment.rows.id and not (
                    node.site.suspended and job.instance(key).leased
                ):
                    self.duplicates.append(deployment.rows.id)

    def stopped(self, deployment: Deployment, instance: Instance) -> None:
        """Forget the progress of a task, unless it was evicted."""
        if (task := self.tasks.get(deployment.rows.id)) and not instance.interruption:
            task.done_s = 0.0

    def _draw_s(self, hours: tuple[float, float]) -> float:
        return self.chance.uniform(*hours) * HOUR_S

    def _list_lenders(self, borrower: Site) -> list[Node]:
        return [
            node for node in self.nodes.values() if node.site is not borrower and self.keeps_bid("", node, ())
        ]

    def _submit(self, site: Site, kind: str, *, keeps_files: bool = False) -> Orchestrated:
        spec = AllocationSpec(name="main", type=kind)
        wanted = DesiredAllocation(
            spec=spec, node="main", hash=kind, redeploy=False, pinned=False, bound_to_machine=keeps_files
        )
        return Orchestrated(self, site, f"{kind}-{len(self.services) + len(self.tasks)}", {"main": wanted})

    def _submit_task(self, site: Site) -> None:
        if self.loop.now >= self._ends_at:
            return
        if not (site.up and self._list_lenders(site)):  # the submission would be refused
            self.loop.after(HOUR_S, self._submit_task, site)
            return
        deployment = self._submit(site, "task")
        self.tasks[deployment.rows.id] = Task(deployment, self._draw_s(TASK_H))
        self.loop.after(self._draw_s(BETWEEN_TASKS_H), self._submit_task, site)

    def _tick(self) -> None:
        for node in (node for node in self.nodes.values() if node.works):
            for key, job in list(node.executions.items()):
                if (task := self.tasks.get(job.rows.id)) and job.instance(key).desired is Desired.RUN:
                    task.done_s += TICK_S
                    if task.done_s >= task.needs_s:
                        task.completions += 1
                        job.worker.end(key, AllocationStatus.COMPLETED, Cause.COMPLETED)
        self.loop.after(TICK_S, self._tick)

    def _start_outage(self, site: Site) -> None:
        if self.loop.now >= self._ends_at:
            return
        kind = self.chance.choice(OUTAGES)
        self.outages[kind] += 1
        self._switch(site, kind, True)
        back_at = min(self._ends_at, self.loop.now + self._draw_s(OUTAGE_H))
        self.loop.at(back_at, self._switch, site, kind, False)
        self.loop.at(back_at + self._draw_s(UPTIME_H), self._start_outage, site)

    def _switch(self, site: Site, kind: str, begins: bool) -> None:
        if kind == "off":
            faults.power(self, site.nodes[0], on=not begins)
        elif kind == "suspended":
            faults.suspend(self, site, suspended=begins)
        else:
            site.nodes[0].reclaimed = begins
            for deployment in site.deployments.values():
                deployment.wake()
