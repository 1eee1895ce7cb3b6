"""What nodes do for the instances of one deployment: prepare, start, stop, and start again after a crash."""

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
        for instance in self._deployment.rows.live:
            if not instance.site and self._node(instance).works and self._due(instance):
                at = min(
                    self._done_at.get(instance.key) or loop.now + self._takes_s(instance),
                    self._killed_at(instance),
                )
                if at != self._done_at.get(instance.key):
                    self._done_at[instance.key] = at
                    loop.at(at, self._finish, instance.key, at)

    def end(self, key: str, status: AllocationStatus, cause: str) -> None:
        """End an instance, and record how."""
        self.kill(key)
        self._deployment.change(key, status=status, cause=cause, detail=cause, desired_attempt=0)
        self._deployment.wake()

    def kill(self, key: str) -> None:
        """End the execution of an instance, without a word to its site."""
        instance = self._deployment.instance(key)
        if self._node(instance).executions.pop(key, None):
            self._world.stopped(self._deployment, instance)

    def _node(self, instance: Instance) -> Node:
        return self._world.nodes[instance.machine.id]

    def _due(self, instance: Instance) -> bool:
        if not instance.begun:
            return instance.desired is Desired.STANDBY and not instance.prepared
        return _stopping(instance) or instance.key not in self._node(instance).executions

    def _takes_s(self, instance: Instance) -> float:
        chance = self._world.chance
        if not _stopping(instance):
            return chance.uniform(*START_S)
        return NUMBERS.allocation_stop_grace_s if chance.random() < STUBBORN else chance.uniform(*STOP_S)

    def _killed_at(self, instance: Instance) -> float:
        """Return when an instance that does not stop is killed because of its lease."""
        job = self._deployment.rows.job
        if job is None or not (job.lease_s and instance.leased and instance.desired in UNWANTED):
            return math.inf
        grace_s = NUMBERS.sites_sweep_s + NUMBERS.lapse_stop_grace_s
        return seconds(job.confirmed_at) + job.lease_s + grace_s

    def _finish(self, key: str, at: float) -> None:
        if self._done_at.get(key) != at:
            return
        del self._done_at[key]
        deployment = self._deployment
        instance = next((instance for instance in deployment.rows.live if instance.key == key), None)
        if instance is None or not (self._node(instance).works and self._due(instance)):
            return
        if instance.desired in UNWANTED:
            self.end(key, AllocationStatus.TERMINATED, "stopped")
        elif self._world.flaws.get(instance.hash) is Flaw.NO_IMAGE:
            self.end(key, AllocationStatus.FAILED, "image_missing")
        elif not instance.begun:
            deployment.change(key, prepared=True)
        elif instance.status is AllocationStatus.RUNNING or _stopping(instance):
            self._again(instance)
        else:
            self._start(instance)
        deployment.wake()

    def _again(self, one: Instance, **values: object) -> None:
        self.kill(one.key)
        self._deployment.change(
            one.key, status=AllocationStatus.PENDING, attempt=one.attempt + 1, up_at=None, health="", **values
        )

    def _start(self, instance: Instance) -> None:
        world, deployment = self._world, self._deployment
        world.started(deployment, instance)
        self._node(instance).executions[instance.key] = deployment
        ill = world.flaws.get(instance.hash) is Flaw.NEVER_HEALTHY
        deployment.change(
            instance.key,
            status=AllocationStatus.RUNNING,
            cause="",
            health=HealthState.STARTING if ill else HealthState.NONE,
            up_at=None if world.up_s else world.now,
        )
        if world.up_s and not ill:
            world.loop.after(world.up_s, self._settle, instance.key, instance.attempt)

    def _settle(self, key: str, attempt: int) -> None:
        """Record what has become of an attempt soon after its start."""
        world, deployment = self._world, self._deployment
        instance = deployment.instance(key)
        if instance.attempt != attempt or key not in self._node(instance).executions or _stopping(instance):
            return
        if not self._node(instance).works:
            world.loop.after(world.up_s, self._settle, key, attempt)
        elif world.flaws.get(instance.hash) is not Flaw.CRASHES:
            deployment.change(key, up_at=world.now, early_ends=0)
            if instance.awaited_to_end:
                self.end(key, AllocationStatus.COMPLETED, Cause.COMPLETED)
        elif instance.awaited_to_end or instance.early_ends >= RESTARTS_MAX:
            self.end(key, AllocationStatus.FAILED, Cause.EXIT_CODE)
        else:
            self._again(instance, early_ends=instance.early_ends + 1, cause=Cause.EXIT_CODE)
        deployment.wake()


def _stopping(instance: Instance) -> bool:
    return instance.desired in UNWANTED or instance.desired_attempt > instance.attempt
