"""A provider's job: it takes the wanted part, and reports."""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any

from bench.sim.sites.deployment import Deployment
from bench.sim.sites.world import Alarm, Site, World, seconds
from capabilities.config.numbers import NUMBERS
from deployments.engine import subjects
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Fail, Prepare, Retire, RunBeside, StepPlan, Stop, SwitchOver
from deployments.engine.rules.phases import BESIDE
from deployments.engine.subjects import Instance
from deployments.remote.rules.desired_state import (
    DESIRED_ORDER,
    merge_received_desired,
    needs_another_attempt,
)
from deployments.remote.rules.offline import resolve_offline_limit_s
from deployments.remote.rules.report_interpretation import JobReport
from deployments.rules.failures import Cause
from deployments.rules.states import TERMINAL, WANTED, AllocationStatus, Desired, Status
from deployments.rules.versions import DesiredAllocation
from deployments.statements.requests import AskedForBy

ACTIONS = {Desired.STANDBY: Prepare, Desired.RUN: RunBeside, Desired.STOP: Stop, Desired.RETIRE: Retire}
# Refusals.
PASSING, NOT_FOUND, NOT_KEPT = "previous_epoch_ending", "not_found", "no_bid"


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The wanted part. Without `wishes`, it only asks for a report."""

    deployment: str
    epoch: int
    generation: int
    wishes: tuple[Instance, ...] | None
    version: Mapping[str, DesiredAllocation]
    predecessors: tuple[str, ...]
    lease_s: float | None


@dataclass(frozen=True, slots=True)
class Report:
    """The state of a job."""

    epoch: int
    sequence: int
    generation: int
    status: str
    job: JobReport
    instances: tuple[Instance, ...]


@dataclass(frozen=True, slots=True)
class Heard:
    """The orchestrator's answer to a report."""

    wanted: bool
    lease_s: float | None = None


class Job(Deployment):
    """What a site runs for another."""

    def __init__(
        self, world: World, site: Site, key: str, home: Site, hear: Callable[[Report], Heard]
    ) -> None:
        now = world.now
        job = subjects.JobFacts(confirmed_at=now)
        times: dict[str, Any] = {"changed_at": now, "deadline_at": now}
        super().__init__(
            world, site, DeploymentFacts(id=key, version={}, job=job, status=Status.COMMITTING, **times)
        )
        self.epoch = self.generation = self._sequence = self._tries = 0
        self._home, self._hear, self._reporting = home, hear, Alarm(world.loop, self._send)
        self._lapsed = self._sending = False
        self._told: Report | None = None
        self._next_at = 0.0

    @property
    def terms(self) -> subjects.JobFacts:
        """Its lease and its commit."""
        assert self.rows.job is not None
        return self.rows.job

    def _agree(self, **values: Any) -> None:
        self.store(job=replace(self.terms, **values))

    def take(self, asked: Request) -> Report | str:
        """Make the job what its orchestrator wants, as `deployments.engine.provider` does; return why not."""
        new_epoch = asked.epoch > self.epoch
        if asked.epoch < self.epoch or (new_epoch and not any(self._new(asked))):
            return NOT_FOUND
        if asked.wishes is None:
            if asked.lease_s is not None:
                self._agree(confirmed_at=self.world.now, lease_s=asked.lease_s)
            elif not (self.terms.lease_s and any(instance.leased for instance in self.rows.live)):
                self._agree(confirmed_at=self.world.now)
        elif new_epoch or asked.generation > self.generation:
            if reason := self._refusal(asked):
                return reason
            if self._take_wishes({wish.key: wish for wish in asked.wishes}):
                self._agree(confirmed_at=self.world.now, lease_s=asked.lease_s)
            self._hold(asked)
            self.epoch, self.generation = asked.epoch, asked.generation
            if not self.rows.ended and all(wish.desired is Desired.STOP for wish in asked.wishes):
                self.stop()
        self.advance()
        return self._report()

    def _new(self, asked: Request) -> list[Instance]:
        known = {instance.key for instance in self.rows.instances}
        return [wish for wish in asked.wishes or () if wish.desired is Desired.HOLD and wish.key not in known]

    def _refusal(self, asked: Request) -> str:
        new, wishes = self._new(asked), asked.wishes or ()
        over = self.rows.desired is Desired.STOP or self.rows.ended
        resumes = any(wish.desired_attempt > wish.attempt and not wish.begun for wish in wishes)
        if (new or resumes) and over and not self.rows.ended:
            return PASSING
        return "" if keeps_bids(self.world, asked.deployment, new) else NOT_KEPT

    def _hold(self, asked: Request) -> None:
        if not (new := self._new(asked)):
            return
        self._go_on()
        nodes, known = self.world.nodes, self.site.deployments
        self.add(
            replace(instance, machine=nodes[instance.machine.id].seen_by(self.site), generation=0)
            for instance in new
        )
        self.store(version=asked.version, round=new[0].round)
        self.predecessors = [known[key] for key in asked.predecessors if key in known]
        self._agree(committed_until=self.world.now + timedelta(seconds=NUMBERS.commit_lifetime_s))

    def _go_on(self) -> None:
        if self.rows.ended:
            self.reopen()
            self._lapsed = False
            self._agree(confirmed_at=self.world.now)
        self.store(deadline_at=self.world.now + timedelta(seconds=NUMBERS.deployment_deadline_s))

    def _take_wishes(self, wishes: Mapping[str, Instance]) -> bool:
        """Give the instances their wishes; return whether one of them starts something."""
        changes: dict[Desired, list[Instance]] = {}
        again = []
        for instance in self.rows.instances:
            wish = wishes.get(instance.key)
            if desired := merge_received_desired(
                instance.desired, instance.status, wish.desired if wish else None
            ):
                changes.setdefault(desired, []).append(instance)
            elif wish and needs_another_attempt(
                instance.desired, instance.attempt, wish.desired, wish.desired_attempt
            ):
                again.append(instance)
            if wish:
                self.change(instance.key, leased=wish.leased, spare=instance.spare and wish.spare)
        for desired in (desired for desired in reversed(DESIRED_ORDER) if desired in changes):
            self.do(ACTIONS[desired](AskedForBy("its site"), tuple(changes[desired])))
        serving = (
            instance
            for instance in self.rows.instances
            if instance.key in wishes and wishes[instance.key].current
        )
        if taking := tuple(instance for instance in serving if instance.phase in BESIDE):
            self.do(SwitchOver(AskedForBy("its site"), taking))
        for instance in again:
            self._again(instance)
        return bool(again or changes.keys() & WANTED)

    def _again(self, instance: Instance) -> None:
        if instance.live:
            if instance.begun and self.rows.desired is Desired.RUN:
                self.change(instance.key, desired=Desired.RUN, desired_attempt=instance.attempt + 1)
            return
        self._go_on()
        self.do(SwitchOver(AskedForBy("its site"), (instance,)))
        if not keeps_bids(self.world, self.rows.id, [instance]):
            failed = {"status": AllocationStatus.FAILED, "cause": Cause.REFUSED, "interruption": None}
            self.change(instance.key, desired=Desired.RUN, attempt=instance.attempt + 1, **failed)
        else:
            self.change(instance.key, desired=Desired.RUN, desired_attempt=instance.attempt + 1)

    def apply(self, plan: StepPlan) -> None:
        """Note that the job is given back."""
        self._lapsed |= any(isinstance(action, Fail) and action.given_back for action in plan.actions)

    def advanced(self) -> None:
        """Report what has changed."""
        self._reporting.set(self.world.loop.now)

    def recover(self) -> None:
        """Go on after a start of the site."""
        self._sending = False
        super().recover()

    def calm_until(self) -> float:
        """Return the end of the lease, or of the commit."""
        job, live = self.terms, self.rows.live
        leased = job.lease_s and any(instance.leased for instance in live)
        held = job.committed_until if any(instance.desired is Desired.HOLD for instance in live) else None
        ends = seconds(job.confirmed_at) + (
            job.lease_s if leased else resolve_offline_limit_s(job.offline_limit_s)
        )
        return min(ends, seconds(held) if held else math.inf)

    def _listed(self) -> tuple[Instance, ...]:
        return tuple(
            instance
            for instance in self.rows.instances
            if instance.current or instance.live or not instance.retired
        )

    def _report(self) -> Report:
        rows = self.rows
        status = Status.SHUTTING_DOWN if rows.desired is Desired.STOP and not rows.ended else rows.status
        self._sequence += 1
        job = JobReport(str(rows.reason or ""), self._lapsed)
        return Report(self.epoch, self._sequence, self.generation, status, job, self._listed())

    def _send(self) -> None:
        if self._sending or not self.site.up:
            return
        report, told, sent = self._report(), self._told, self.world.now
        known = told is not None and (told.status, told.job, told.instances) == (
            report.status,
            report.job,
            report.instances,
        )
        if known and report.status in TERMINAL:
            return
        if known and self._next_at > self.world.loop.now:
            self._reporting.set(self._next_at)
            return
        self._sending, generation = True, self.generation
        self.world.ask(
            self.site,
            self._home,
            lambda: self._hear(report),
            lambda answer: self._answered(report, generation, sent, answer),
        )

    def _answered(self, report: Report, generation: int, sent: datetime, answer: Heard | None) -> None:
        self._sending, now, job = False, self.world.loop.now, self.terms
        if answer is None:
            pause_s = min(NUMBERS.job_report_s * 2 ** min(self._tries, 20), NUMBERS.job_backoff_max_s)
            leased = job.lease_s and now <= seconds(job.confirmed_at) + job.lease_s
            self._tries, self._next_at = (
                self._tries + 1,
                now + (NUMBERS.job_lease_retry_s if leased else pause_s),
            )
            self._reporting.set(self._next_at)
            return
        # A later message of the orchestrator may have overtaken this answer.
        if (report.epoch, generation) == (self.epoch, self.generation):
            self._told, self._tries, self._next_at = report, 0, now + NUMBERS.job_report_s
            self._agree(confirmed_at=sent, lease_s=job.lease_s if answer.lease_s is None else answer.lease_s)
            if not answer.wanted and not self.rows.ended:
                self.stop()
        self._send()


def keeps_bids(world: World, deployment: str, instances: list[Instance]) -> bool:
    """Say whether the nodes of these instances give them room."""
    return all(
        world.keeps_bid(
            deployment,
            world.nodes[key],
            [instance.name for instance in instances if instance.machine.id == key],
        )
        for key in dict.fromkeys(instance.machine.id for instance in instances)
    )


def accept(
    world: World, site: Site, asked: Request, home: Site, hear: Callable[[Report], Heard]
) -> Report | str:
    """Answer a request of the orchestrator `home`, which `hear`s the reports."""
    job = site.deployments.get(asked.deployment)
    if not isinstance(job, Job):
        held = [wish for wish in asked.wishes or () if wish.desired is Desired.HOLD]
        if not held or not keeps_bids(world, asked.deployment, held):
            return NOT_KEPT if held else NOT_FOUND
        job = Job(world, site, asked.deployment, home, hear)
    return job.take(asked)
