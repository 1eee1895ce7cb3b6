"""The rows of one deployment at one site, and its step: observe, reconcile, apply."""

import math
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from bench.sim.sites.worker import Worker
from bench.sim.sites.world import Alarm, Site, World
from capabilities.config.numbers import NUMBERS
from deployments.engine.effects import predict_facts_after
from deployments.engine.facts import BiddingState, DeploymentFacts, RoundPending
from deployments.engine.plan import Action, StepPlan, WriteOff
from deployments.engine.reconcile import STEPS_MAX, reconcile
from deployments.engine.rules.standby import count_missing_standbys
from deployments.engine.subjects import Instance, Predecessor
from deployments.rules.failures import ENDED_BY_PROVIDER, Cause
from deployments.rules.states import Desired, Status
from deployments.statements.failures import build_end_cause

WAKE_S = 0.05


class Deployment:
    """What an orchestrator and a provider have in common. `rows` also has the instances that were replaced."""

    def __init__(self, world: World, site: Site, rows: DeploymentFacts) -> None:
        self.world, self.site, self.rows = world, site, rows
        self.predecessors: list[Deployment] = []
        self.worker = Worker(self)
        self._unreconciled = False
        self._alarm = Alarm(world.loop, self._look)
        site.deployments[rows.id] = self

    def __repr__(self) -> str:
        return f"{self.rows.id} at {self.site.name}"

    def instance(self, key: str) -> Instance:
        """Return the row of an instance."""
        return next(instance for instance in self.rows.instances if instance.key == key)

    def store(self, **values: Any) -> None:
        """Write columns of the deployment."""
        self.rows = replace(self.rows, **values)

    def change(self, key: str, **values: Any) -> None:
        """Write columns of an instance."""
        self.store(
            instances=tuple(
                replace(instance, **values) if instance.key == key else instance
                for instance in self.rows.instances
            )
        )

    def add(self, instances: Iterable[Instance]) -> None:
        """Store new instances, which hold room."""
        known = {instance.name for instance in self.rows.instances}
        new = (
            replace(instance, desired=Desired.HOLD, current=instance.name not in known and not instance.spare)
            for instance in instances
        )
        self.store(
            instances=tuple(
                sorted((*self.rows.instances, *new), key=lambda instance: (instance.level, instance.key))
            )
        )

    def do(self, action: Action) -> None:
        """Write what an action writes, for somebody other than the engine."""
        self.rows = predict_facts_after(self.rows, action, self.world.now)
        self.wake()

    def write_off(self, instances: Iterable[Instance], cause: Cause) -> None:
        """Count those that are live as ended."""
        if live := tuple(instance for instance in instances if instance.live):
            self.do(WriteOff(build_end_cause(cause), live, cause))

    def stop(self) -> None:
        """Wish the end of the deployment."""
        self.store(desired=Desired.STOP)
        self.wake()

    def reopen(self, **values: Any) -> None:
        """Wish that an ended deployment runs."""
        self.store(desired=Desired.RUN, failure=None, reason=None, reasons=(), ended=False, running_at=None)
        self.store(**values)

    def wake(self) -> None:
        """Ask for a step. Further changes may come before it."""
        self._unreconciled = True
        self._alarm.set(self.world.loop.now + WAKE_S)

    def recover(self) -> None:
        """Go on after a start of the site, which has lost all that was under way."""
        self.advance()

    def observe(self, bidding: BiddingState = None) -> DeploymentFacts:
        """Return the facts, as `deployments.engine.observe` reads them."""
        rows, nodes = self.rows, self.world.nodes
        return replace(
            rows,
            instances=tuple(
                instance
                if instance.site
                else replace(instance, machine=nodes[instance.machine.id].seen_by(self.site))
                for instance in rows.instances
                if instance.current or instance.live or not instance.retired
            ),
            predecessors=tuple(
                predecessor.as_predecessor()
                for predecessor in self.predecessors
                if not predecessor.rows.ended
            ),
            setbacks=len(
                {instance.round for instance in rows.instances if instance.cause in ENDED_BY_PROVIDER}
            ),
            bidding=bidding,
            job=rows.job
            and replace(rows.job, downtime_s=self.site.measure_downtime_s(rows.job.confirmed_at)),
        )

    def as_predecessor(self) -> Predecessor:
        """Return what a successor knows of it."""
        return Predecessor(id=self.rows.id, name=self.rows.id, stopping=self.rows.desired is Desired.STOP)

    def advance(self, bidding: BiddingState = None) -> None:
        """Take all steps that are possible now. With `RoundPending`, another step has to ask for bids."""
        self._unreconciled = False
        if bidding is not None:
            self.wake()
        for _ in range(STEPS_MAX):
            plan = reconcile(self.observe(bidding), self.world.now)
            if plan.empty:
                break
            self.world.stepped(self, plan)
            if not plan.facts.predecessors:
                self.predecessors = []
            shown = {instance.key for instance in plan.facts.instances}
            replaced = tuple(instance for instance in self.rows.instances if instance.key not in shown)
            self.rows = replace(plan.expected, instances=replaced + plan.expected.instances, bidding=None)
            bidding = self.apply(plan) or (bidding if bidding == RoundPending() else None)
        self.worker.wake()
        self.advanced()
        self._sweep()

    def apply(self, plan: StepPlan) -> BiddingState:
        """Do what a plan asks beyond the facts that it expects; return what has come of its bids."""
        raise NotImplementedError

    def advanced(self) -> None:
        """Tell the other sites what the steps have changed."""
        raise NotImplementedError

    def calm_until(self) -> float:
        """Return until when silence of the other sites changes nothing."""
        raise NotImplementedError

    def _due_at(self) -> float:
        """Return when the sweeps begin to find it, as `deployments.engine.sweeps` does."""
        if self.rows.ended:
            return math.inf
        calm = self.rows.status is Status.RUNNING and not any(node.lost_at for node in self.site.nodes)
        calm = calm and not any(instance.notice for instance in self.rows.instances)
        calm = calm and not (
            count_missing_standbys(self.rows) or any(instance.live for instance in self.rows.spares)
        )
        return self.calm_until() if calm else 0.0

    def _sweep(self) -> None:
        due, now = self._due_at(), self.world.loop.now
        wait_s = NUMBERS.sites_sweep_s * (self.world.chance.random() if due > now else 1)
        self._alarm.set(max(due, now) + wait_s)

    def _look(self) -> None:
        if not self.site.up:
            return
        if self._unreconciled or self._due_at() < self.world.loop.now:
            self.advance()
        else:
            self._sweep()
