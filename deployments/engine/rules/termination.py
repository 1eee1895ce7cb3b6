"""Decides when a whole deployment fails, and stops its instances."""

from collections.abc import Iterable, Iterator
from datetime import datetime
from functools import partial

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.engine.facts import CommitRefused, DeploymentFacts, RoundFailed
from deployments.engine.plan import Action, Discard, Evict, Fail, Retire, Stop, Suspend, WriteOff
from deployments.engine.rules import placement, wording
from deployments.engine.rules.batches import group_instances
from deployments.engine.rules.evictions import find_stranding_reason
from deployments.engine.rules.parts import is_part_end_awaited
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.retirement import can_relocate
from deployments.engine.subjects import Instance, JobFacts
from deployments.queue.statements import QueueTimedOut
from deployments.remote.rules import LOST_TIMEOUT_WHILE_STARTING, find_pause_reason
from deployments.rules.failures import ENDED_BY_PROVIDER, Cause
from deployments.rules.reasons import (
    LENDING,
    TRANSIENT,
    ReasonLine,
)
from deployments.rules.states import WANTED, AllocationStatus, Desired, Interruption, Status, awaits_resume
from deployments.statements.absences import (
    ManagingSiteSilent,
    ReservationExpired,
    StopOverdue,
    StopWaitsForMachine,
    StopWaitsForSite,
)
from deployments.statements.lists import combine_reasons
from deployments.statements.pauses import ContractOver
from deployments.statements.placement import FailedCheck, ReservationRefused, build_placement_failure
from deployments.statements.requests import DeploymentShutDown, DeploymentSleeps
from deployments.statements.steps import (
    AwaitedTaskStopped,
    DeadlinePassed,
    PredecessorKeepsRunning,
    StaysAsleep,
)


def end_disallowed_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """At a provider, stop the instances that it may no longer run. If none remains, fail or suspend the job."""
    job = facts.job
    assert job is not None
    silent_s = (now - job.confirmed_at).total_seconds() - job.downtime_s
    offline_reason = find_pause_reason(silent_s, job.offline_limit_s, job.budget_s)
    if job.parted:
        yield Fail(job.parted)
        return

    def find_stop_cause(instance: Instance) -> tuple[Statement | None, Interruption | None]:
        if reason := _find_give_back_reason(facts, job, instance, now):
            return reason, None
        if instance.awaits_resume:
            if reason := find_stranding_reason(instance):
                return reason, Interruption.EVICTED
        elif not instance.active or instance.phase is Phase.HELD:
            return None, None
        elif instance.machine.reclaimed:
            return wording.explain_reclaim(instance.machine), Interruption.EVICTED
        if offline_reason:
            return offline_reason, Interruption.SITE_OFFLINE
        return None, None

    by_cause = group_instances(facts.instances, find_stop_cause)
    allowed = by_cause.get((None, None), ())
    disallowed = {
        (reason, interruption): group for (reason, interruption), group in by_cause.items() if reason
    }
    job_continues = any(instance.active or instance.awaits_resume for instance in allowed)
    only_interrupted = all(interruption for _, interruption in disallowed)
    for (reason, interruption), instances in disallowed.items():
        if not (job_continues or only_interrupted):
            yield Fail(reason, given_back=True)
            return
        for pauses, group in group_instances(instances, partial(_pauses_at_provider, interruption)).items():
            yield Evict(reason, group, interruption) if pauses else Retire(reason, group, interruption)
            job_continues |= any(
                awaits_resume(instance.resume, interruption, paused=pauses) for instance in group
            )
    if disallowed and not job_continues:
        yield Suspend(combine_reasons(*(reason for reason, _ in disallowed)))


def _pauses_at_provider(interruption: Interruption | None, instance: Instance) -> bool:
    if interruption is Interruption.SITE_OFFLINE:
        # Its orchestrator decides what runs again.
        return instance.phase is Phase.SERVING or instance.awaits_resume
    return interruption is Interruption.EVICTED and instance.can_pause and not instance.leased


def _find_give_back_reason(
    facts: DeploymentFacts, job: JobFacts, instance: Instance, now: datetime
) -> Statement | None:
    """Return why a provider permanently returns an instance to its orchestrator, or None."""
    if not instance.active:
        was_lost = instance.cause == Cause.NODE_LOST and instance.desired in WANTED
        return instance.end_reason if was_lost else None
    silent_s = (now - job.confirmed_at).total_seconds()
    if instance.phase is Phase.HELD:
        expired = job.committed_until is not None and now > job.committed_until
        return ReservationExpired() if expired else None
    # A waiting successor runs nothing, so it may outlast the lease. It must, because its orchestrator may stop
    # the predecessor for it until this site counts as lost.
    grace_s = 0.0
    if instance.phase is Phase.STANDING_BY and not instance.spare:
        slack_s = max(0.0, job.lease_s - NUMBERS.job_lease_s)
        grace_s = LOST_TIMEOUT_WHILE_STARTING.total_seconds() + slack_s
    if instance.leased and 0 < job.lease_s < silent_s - grace_s:
        return ManagingSiteSilent(silent_s)
    if instance.uncovered:
        return ContractOver()
    return wording.explain_standby_refusal(instance.machine) if instance.spare else None


def fail_launch(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Fail a deployment that cannot be launched. After the launch, it fails only once all instances have ended."""
    if not facts.launching:
        return
    failure = (
        _check_forbidden(facts)
        or _check_deadline(facts, now)
        or _check_failed_instances(facts)
        or _check_placement(facts, now)
    )
    if failure is None:
        return
    if reason := _find_machine_absence(facts, failure.lines):
        yield Suspend(StaysAsleep(reason))
    elif spared := [
        PredecessorKeepsRunning(old.name, old.id) for old in facts.predecessors if not old.stopping
    ]:
        yield Fail(combine_reasons(failure.reason, *spared), failure.lines)
    else:
        yield failure


def _find_machine_absence(facts: DeploymentFacts, lines: Iterable[ReasonLine]) -> Statement | None:
    """Return why the machine of a waking deployment is offline or reclaimed, or None. It then stays asleep."""
    machines = {instance.machine.name for instance in facts.waking}
    lending_pauses = (
        FailedCheck(LENDING, line["message"])
        for line in lines
        if line["peer"] in machines and line["check"] == LENDING
    )
    return facts.offline_reason or next(lending_pauses, None)


def _check_forbidden(facts: DeploymentFacts) -> Fail | None:
    return Fail(facts.forbidden) if facts.forbidden else None


def _check_deadline(facts: DeploymentFacts, now: datetime) -> Fail | None:
    if facts.queued or facts.recoveries or facts.transfers_results or now <= facts.deadline_at:
        return None
    unready = {instance.name for instance in facts.active if not instance.ready}
    if facts.status is Status.PROVISIONING and unready <= facts.unwaited.kept:
        return None  # everything has started, and the unhealthy instances are allowed to keep running
    deadline_reasons = wording.build_deadline_reasons(facts)
    reason = DeadlinePassed(facts.status, wording.list_unready_services(facts))
    return Fail(combine_reasons(reason, facts.reason), deadline_reasons + facts.reasons)


def _check_failed_instances(facts: DeploymentFacts) -> Fail | None:
    ended = [
        instance
        for instance in facts.instances
        if instance.desired in (Desired.STANDBY, Desired.RUN) and not instance.active
    ]
    failed = [
        instance
        for instance in ended
        if instance.status is AllocationStatus.FAILED and not facts.is_outdated(instance)
    ]
    # An instance that a site has lost or ended is placed again, but only a few times if sites keep ending it.
    retries_exhausted = facts.setbacks >= NUMBERS.rounds_ended_there_max
    fatal = [
        instance
        for instance in failed
        if not can_relocate(instance) or (retries_exhausted and instance.cause in ENDED_BY_PROVIDER)
    ]
    if fatal:
        # Other work may take the capacity between a site's bid for a waking instance and its start.
        stays_asleep = facts.may_sleep and all(
            instance.cause == Cause.REFUSED and not instance.leased for instance in fatal
        )
        return Fail(
            wording.explain_failure(fatal[0]),
            wording.build_failure_reasons(facts, failed),
            sleeps_on=stays_asleep,
        )
    awaited_instances = (
        instance
        for instance in facts.instances
        if instance.awaited_to_end and not (instance.retired or instance.active)
    )
    terminated = [
        instance for instance in awaited_instances if instance.status is AllocationStatus.TERMINATED
    ]
    if terminated:
        return Fail(AwaitedTaskStopped(terminated[0].name), wording.build_failure_reasons(facts, terminated))
    return None


def _check_placement(facts: DeploymentFacts, now: datetime) -> Fail | None:
    match facts.bidding:
        case CommitRefused(detail, lines, final=True):
            return Fail(ReservationRefused(detail), lines)
        case RoundFailed() if placement.awaits_late_bids(facts, facts.bidding, now):
            return None
        case RoundFailed(nodes, lines) if placement.find_enqueue_action(facts, facts.bidding, now) is None:
            if unstarted := [instance for instance in facts.current.values() if instance.tries_elsewhere]:
                busy = tuple(line for line in lines if line.get("passing") == TRANSIENT)
                return Fail(
                    wording.explain_failure(unstarted[0]),
                    wording.build_failure_reasons(facts, unstarted) + busy,
                )
            reason = build_placement_failure(nodes, lines)
            return Fail(QueueTimedOut(reason) if placement.has_queue_timed_out(facts, now) else reason, lines)
    return None


def stop_all_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Stop the current instances, which may start again later, and retire or discard the others."""
    reason = DeploymentSleeps() if facts.asleep else facts.failure or DeploymentShutDown()
    to_stop = [
        instance
        for instance in facts.instances
        if instance.active or (instance.desired in WANTED and not instance.current)
    ]
    # A provider has yet to report why its paused instances have ended, but it must not resume any.
    to_stop += facts.paused.values() if facts.job is None else facts.awaiting_resume
    # A provider keeps each instance, because it reports on them.
    held = [
        instance for instance in facts.instances if instance.desired is Desired.HOLD and facts.job is None
    ]
    if held:
        yield Discard(reason, tuple(held))
    held_keys = {instance.key for instance in held}
    remaining = (instance for instance in to_stop if instance.key not in held_keys)
    for is_current, instances in group_instances(remaining, _is_current).items():
        yield Stop(reason, instances) if is_current else Retire(reason, instances)


def _is_current(instance: Instance) -> bool:
    return instance.current


def write_off_unreachable(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Finish a shutdown without unreachable nodes and sites. They get the stop request when they return."""
    for machine, instances in group_instances(facts.live, lambda instance: instance.machine).items():
        if machine.lost_at is not None or machine.offline:
            yield WriteOff(StopWaitsForMachine(machine.name, machine.offline), instances, Cause.UNCONFIRMED)
    remote = (instance for instance in facts.live if instance.site)
    for site, instances in group_instances(remote, lambda instance: instance.site).items():
        part = facts.parts[site]
        if part.stop_asked_at is None or is_part_end_awaited(part, now):
            continue
        if part.tries:
            yield WriteOff(StopWaitsForSite(part.name, part.trouble), instances, Cause.UNCONFIRMED)
        else:
            yield WriteOff(StopOverdue(part.name, NUMBERS.part_stop_max_s), instances, Cause.UNCONFIRMED)
