"""An orchestrator's talk with one provider, as `deployments.remote.services` has it."""

import math
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from bench.sim.sites.provider import NOT_FOUND, NOT_KEPT, Heard, Report, Request, accept
from bench.sim.sites.world import BEGIN, Alarm, Site, seconds
from capabilities.config.numbers import NUMBERS
from deployments.engine.subjects import Instance, PartFacts
from deployments.remote.rules.desired_state import choose_desired_to_send
from deployments.remote.rules.leases import LeasedInstance, PartLease
from deployments.remote.rules.parts import derive_confirmed_part_state
from deployments.remote.rules.report_interpretation import StoredInstance, interpret_instance_report
from deployments.remote.rules.reports import ObservedState, RemoteInstanceReport
from deployments.rules.failures import Cause
from deployments.rules.states import TERMINAL, UNWANTED, WANTED, AllocationStatus, Desired, PartState

if TYPE_CHECKING:
    from bench.sim.sites.orchestrator import Orchestrated

ENDING = (PartState.REVERTING, PartState.ENDED)
STARTED = WANTED - {Desired.HOLD}


class Conversation:
    """The row of a part, and the worker that tells its site."""

    def __init__(self, deployment: Orchestrated, site: Site) -> None:
        self.deployment, self.site, self._world = deployment, site, deployment.world
        self.epoch = deployment.rows.round
        self.refused_at = -math.inf
        self.asking = False
        self._alarm = Alarm(self._world.loop, self._tell)
        self._sequence = self._woken_for = 0
        self._next_at = 0.0

    @property
    def part(self) -> PartFacts:
        """The facts of the part."""
        return self.deployment.rows.parts[self.site.name]

    def store(self, **values: Any) -> None:
        """Write columns of the part."""
        self.deployment.store(
            parts={**self.deployment.rows.parts, self.site.name: replace(self.part, **values)}
        )

    def wake(self) -> None:
        """Send the message that is due. A new generation is due at once."""
        if self._woken_for != self.part.generation:
            self._woken_for = self.part.generation
            self._later(0)
        self._alarm.set(self._next_at)

    def _later(self, pause_s: float) -> None:
        self._next_at = self._world.loop.now + pause_s
        self._alarm.set(self._next_at)

    def _instances(self) -> list[Instance]:
        return [instance for instance in self.deployment.rows.instances if instance.site == self.site.name]

    def _lease(self) -> PartLease:
        live = (instance for instance in self._instances() if instance.live and instance.leased)
        leased = [LeasedInstance(instance.redeploy, instance.desired in STARTED) for instance in live]
        return PartLease(leased, self.part.heard_at, NUMBERS.job_lease_s)

    def _tell(self) -> None:
        part, home = self.part, self.deployment.site
        behind = part.observed_generation < part.generation
        over = part.state is PartState.ENDED and not behind
        if self.asking or over or not home.up:
            return
        if self._next_at > self._world.loop.now:
            self._alarm.set(self._next_at)
            return
        lease, now = self._lease(), self._world.now
        lease_s: float | None
        if part.state in ENDING or (behind and not lease.is_given_up(now)):
            wishes, lease_s = self._wishes(), lease.seconds
        elif part.state in (PartState.WANTED, PartState.ALLOCATING):
            return
        else:
            wishes, lease_s = None, lease.compute_poll_lease_s(now)
        nodes = {wish.node for wish in wishes or ()}
        asked = Request(
            deployment=self.deployment.rows.id,
            epoch=self.epoch,
            generation=part.generation,
            wishes=wishes,
            version={
                name: allocation
                for name, allocation in self.deployment.rows.version.items()
                if allocation.node in nodes
            },
            predecessors=tuple(predecessor.rows.id for predecessor in self.deployment.predecessors),
            lease_s=lease_s,
        )
        self.asking = True
        self._world.ask(
            home,
            self.site,
            lambda: accept(self._world, self.site, asked, home, self._hear),
            lambda answer: self._answered(asked, answer),
        )

    def _wishes(self) -> tuple[Instance, ...]:
        return tuple(
            replace(instance, desired=choose_desired_to_send(instance.desired, instance.status))
            for instance in self._instances()
            if not instance.retired
        )

    def _answered(self, asked: Request, answer: Report | str | None) -> None:
        self.asking, self._next_at = False, 0.0
        same = self.part.generation == asked.generation
        held = {wish.key for wish in asked.wishes or () if wish.desired is Desired.HOLD}
        if isinstance(answer, Report):
            self._take(answer)
            if self.part.state in ENDING and same and answer.status in TERMINAL:
                self._ended()
            elif self.part.state is PartState.REVERTING and same:
                self._later(1)
        elif answer == NOT_FOUND and same and self.part.state in ENDING:
            self._ended()
        elif answer == NOT_FOUND and same:
            if asked.wishes is not None:
                self._gone(self._instances())
            self._later(NUMBERS.part_poll_s)
        elif answer == NOT_KEPT and same:
            self._not_kept(held, answer)
        else:
            tries = self.part.tries
            if answer is None and held and tries + 1 >= NUMBERS.part_commit_tries_max:
                self._not_kept(held, "not reached")
            self.store(tries=tries + 1)
            self._later(same * min(NUMBERS.part_backoff_s * 2 ** min(tries, 20), NUMBERS.part_backoff_max_s))
        self._alarm.set(self._next_at)

    def _not_kept(self, held: set[str], reason: str) -> None:
        holding = (
            instance
            for instance in self._instances()
            if instance.key in held and instance.desired is Desired.HOLD
        )
        self.deployment.write_off(holding, Cause.REFUSED)
        self.store(refusal=reason)
        self.refused_at = self._world.loop.now
        self._later(1)
        self.deployment.wake()

    def _ended(self) -> None:
        self.store(state=PartState.ENDED, observed_generation=self.part.generation, lost_at=None, tries=0)
        self.deployment.write_off(self._instances(), Cause.STOPPED)
        for instance in (instance for instance in self._instances() if instance.cause == Cause.UNCONFIRMED):
            self.deployment.change(instance.key, cause="stopped")
        self.deployment.wake()

    def _gone(self, instances: list[Instance]) -> None:
        for instance in (instance for instance in instances if instance.status is AllocationStatus.PENDING):
            self.deployment.change(instance.key, leased=True)
        self.deployment.write_off(
            (instance for instance in instances if instance.desired in UNWANTED), Cause.STOPPED
        )
        self.deployment.write_off(
            (instance for instance in instances if instance.desired in WANTED), Cause.STOPPED_THERE
        )

    def _hear(self, report: Report) -> Heard:
        if report.epoch != self.epoch:
            return Heard(wanted=False)
        self._take(report)
        return Heard(self.part.state not in ENDING, self._lease().seconds)

    def _take(self, report: Report) -> None:
        if report.sequence > self._sequence:
            self._sequence, part = report.sequence, self.part
            if report.generation not in (None, part.observed_generation):
                state = (
                    derive_confirmed_part_state(part.state)
                    if report.generation == part.generation
                    else part.state
                )
                self.store(observed_generation=report.generation, state=state)
                self.deployment.wake()
            self._take_instances(report)
        part, now = self.part, self._world.now
        waits = part.observed_generation < part.generation or part.state is PartState.REVERTING
        self.store(heard_at=now, lost_at=None, tries=0)
        if part.lost_at is not None:
            self.deployment.wake()
        self._later(0 if waits else seconds(self._lease().compute_next_poll_at(now)) - self._world.loop.now)

    def _take_instances(self, report: Report) -> None:
        there = {instance.key: instance for instance in report.instances}
        absent = []
        for row in (
            instance for instance in self._instances() if instance.live or instance.cause == Cause.UNCONFIRMED
        ):
            if row.key in there:
                self._take_instance(row, there[row.key], report)
            elif row.generation <= report.generation:
                absent.append(row)
        self._gone(absent)

    def _take_instance(self, row: Instance, instance: Instance, report: Report) -> None:
        columns = ("status", "cause", "attempt", "begun", "prepared", "health", "up_at", "early_ends")
        if all(getattr(row, name) == getattr(instance, name) for name in columns):
            return
        known = StoredInstance(
            desired=row.desired,
            desired_attempt=row.desired_attempt,
            confirmed=self.deployment.rows.is_confirmed(row),
            status=row.status,
            attempt=row.attempt,
            reason=row.cause,
            can_pause=row.can_pause and not row.leased,
        )
        reported = RemoteInstanceReport(
            name=instance.name,
            node=instance.node,
            round=instance.round,
            observed=ObservedState(
                status=instance.status,
                reason=instance.cause,
                attempt=instance.attempt,
                execution_id="begun" * instance.begun,
                prepared_at=BEGIN if instance.prepared else None,
                health=instance.health,
                up_at=instance.up_at,
                early_ends=instance.early_ends,
            ),
            given_back="given back" if instance.retired or instance.paused else "",
            paused=instance.paused,
            interruption=instance.interruption,
        )
        if (new := interpret_instance_report(known, reported, report.job)) is not None:
            self.deployment.change(
                row.key,
                status=AllocationStatus(new.status),
                cause=new.reason,
                detail=new.detail,
                attempt=new.attempt,
                begun=bool(new.execution_id),
                prepared=new.prepared_at is not None,
                health=new.health,
                up_at=new.up_at,
                early_ends=new.early_ends,
                interruption=row.interruption or instance.interruption,
                desired_attempt=0 if new.ended else row.desired_attempt,
            )
            self.deployment.wake()
