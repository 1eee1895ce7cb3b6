"""What nodes do for the instances of one deployment: prepare, start, stop, and start again after a crash."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from bench.sim.sites.world import Flaw, Node, seconds
from capabilities.config.numbers import NUMBERS
from deployments.engine.subjects import Instance
from deployments.rules.failures import Cause
from deployments.rules.states import UNWANTED, AllocationStatus, Desired, HealthState

if TYPE_CHECKING:
    from bench.sim.sites.deployment import Deployment

# What a start takes, and how long a service takes to stop: at once, or one in ten as long as it may.
START_S = (0.3, 1.5)
STOP_S = (0.1, 1.0)
STUBBORN = 0.1
RESTARTS_MAX = 3


class Worker:
    """The workers of a site's nodes."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment, self._world = deployment, deployment.world
        self._done_at: dict[str, float] = {}

    def wake(self) -> None:
        """Begin the work that is due."""
        loop = self._world.loop
        for one in self._deployment.rows.live:
            if not one.site and self._node(one).works and self._due(one):
                at = min(self._done_at.get(one.key) or loop.now + self._takes_s(one), self._killed_at(one))
                if at != self._done_at.get(one.key):
                    self._done_at[one.key] = at
                    loop.at(at, self._finish, one.key, at)

    def end(self, key: str, status: AllocationStatus, cause: str) -> None:
        """End an instance, and record how."""
        self.kill(key)
        self._deployment.change(key, status=status, cause=cause, detail=cause, desired_attempt=0)
        self._deployment.wake()

    def kill(self, key: str) -> None:
        """End the execution of an instance, without a word to its site."""
        one = self._deployment.instance(key)
        if self._node(one).executions.pop(key, None):
            self._world.stopped(self._deployment, one)

    def _node(self, one: Instance) -> Node:
        return self._world.nodes[one.machine.id]

    def _due(self, one: Instance) -> bool:
        if not one.begun:
            return one.desired is Desired.STANDBY and not one.prepared
        return _stopping(one) or one.key not in self._node(one).executions

    def _takes_s(self, one: Instance) -> float:
        chance = self._world.chance
        if not _stopping(one):
            return chance.uniform(*START_S)
        return NUMBERS.allocation_stop_grace_s if chance.random() < STUBBORN else chance.uniform(*STOP_S)

    def _killed_at(self, one: Instance) -> float:
        """Return when an instance that does not stop is killed because of its lease."""
        job = self._deployment.rows.job
        if job is None or not (job.lease_s and one.leased and one.desired in UNWANTED):
            return math.inf
        grace_s = NUMBERS.sites_sweep_s + NUMBERS.lapse_stop_grace_s
        return seconds(job.confirmed_at) + job.lease_s + grace_s

    def _finish(self, key: str, at: float) -> None:
        if self._done_at.get(key) != at:
            return
        del self._done_at[key]
        deployment = self._deployment
        one = next((one for one in deployment.rows.live if one.key == key), None)
        if one is None or not (self._node(one).works and self._due(one)):
            return
        if one.desired in UNWANTED:
            self.end(key, AllocationStatus.TERMINATED, "stopped")
        elif self._world.flaws.get(one.hash) is Flaw.NO_IMAGE:
            self.end(key, AllocationStatus.FAILED, "image_missing")
        elif not one.begun:
            deployment.change(key, prepared=True)
        elif one.status is AllocationStatus.RUNNING or _stopping(one):
            self._again(one)
        else:
            self._start(one)
        deployment.wake()

    def _again(self, one: Instance, **values: object) -> None:
        self.kill(one.key)
        self._deployment.change(
            one.key, status=AllocationStatus.PENDING, attempt=one.attempt + 1, up_at=None, health="", **values
        )

    def _start(self, one: Instance) -> None:
        world, deployment = self._world, self._deployment
        world.started(deployment, one)
        self._node(one).executions[one.key] = deployment
        ill = world.flaws.get(one.hash) is Flaw.NEVER_HEALTHY
        deployment.change(
            one.key,
            status=AllocationStatus.RUNNING,
            cause="",
            health=HealthState.STARTING if ill else HealthState.NONE,
            up_at=None if world.up_s else world.now,
        )
        if world.up_s and not ill:
            world.loop.after(world.up_s, self._settle, one.key, one.attempt)

    def _settle(self, key: str, attempt: int) -> None:
        """Record what has become of an attempt soon after its start."""
        world, deployment = self._world, self._deployment
        one = deployment.instance(key)
        if one.attempt != attempt or key not in self._node(one).executions or _stopping(one):
            return
        if not self._node(one).works:
            world.loop.after(world.up_s, self._settle, key, attempt)
        elif world.flaws.get(one.hash) is not Flaw.CRASHES:
            deployment.change(key, up_at=world.now, early_ends=0)
            if one.awaited_to_end:
                self.end(key, AllocationStatus.COMPLETED, Cause.COMPLETED)
        elif one.awaited_to_end or one.early_ends >= RESTARTS_MAX:
            self.end(key, AllocationStatus.FAILED, Cause.EXIT_CODE)
        else:
            self._again(one, early_ends=one.early_ends + 1, cause=Cause.EXIT_CODE)
        deployment.wake()


def _stopping(one: Instance) -> bool:
    return one.desired in UNWANTED or one.desired_attempt > one.attempt
