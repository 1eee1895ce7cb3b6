"""The end of a whole deployment: why it fails, and how it stops."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from functools import partial
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import Facts, Uncommitted, Unplaced
from deployments.engine.plan import Action, Discard, Evict, Fail, Retire, Stop, Suspend, WriteOff
from deployments.engine.rules import earlier_releases, placing, wording
from deployments.engine.rules.groups import grouped
from deployments.engine.rules.parts import awaited
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.retiring import may_move
from deployments.engine.subjects import Instance, Job
from deployments.remote.rules.leases import LATE
from deployments.remote.rules.offline import find_pause_reason
from deployments.rules.failures import ENDED_THERE, Cause
from deployments.rules.reasons import LENDING, Line, not_placed, too_late
from deployments.rules.states import WANTED, AllocationStatus, Desired, Interruption, Status
from node.pages.rules.formats import format_time_span

ASLEEP: Final = "the deployment sleeps"
SHUT_DOWN: Final = "the deployment is shut down"


def give_back(facts: Facts, now: datetime) -> Iterator[Action]:
    """At a provider, end the instances that it may no longer run. If those are all, the job ends."""
    job = facts.job
    assert job is not None
    silent_s = (now - job.confirmed_at).total_seconds() - job.downtime_s
    offline = find_pause_reason(silent_s, job.offline_limit_s, job.budget_s)
    if job.parted or (offline and job.offline_limit_s is None):
        yield Fail(job.parted or f"its orchestrator was silent for {silent_s:.0f} s")
        return

    def judge(instance: Instance) -> tuple[str, Interruption | None]:
        if reason := _not_kept(facts, job, instance, now):
            return reason, None
        if not instance.active or instance.phase is Phase.HELD:
            return "", None
        if instance.machine.reclaimed:
            return wording.reclaimed(instance.machine), Interruption.EVICTED
        return offline, Interruption.SITE_OFFLINE if offline else None

    unwanted = grouped(facts.instances, judge)
    staying = any(instance.active for instance in unwanted.pop(("", None), ()))
    only_interrupted = all(interruption for _, interruption in unwanted)
    for (reason, interruption), instances in unwanted.items():
        if earlier_releases.whole_job(facts) or not (staying or only_interrupted):
            yield Fail(reason, given_back=True)
            return
        for pauses, alike in grouped(instances, partial(_pauses_at_provider, interruption)).items():
            yield Evict(reason, alike, interruption) if pauses else Retire(reason, alike, interruption)
    if unwanted and not staying:
        yield Suspend("; ".join(reason for reason, _ in unwanted))


def _pauses_at_provider(interruption: Interruption | None, instance: Instance) -> bool:
    if interruption is Interruption.SITE_OFFLINE:
        return instance.phase is Phase.SERVING  # its site decides what runs again
    return interruption is Interruption.EVICTED and instance.can_pause and not instance.leased


def _not_kept(facts: Facts, job: Job, one: Instance, now: datetime) -> str:
    """Return why a provider gives an instance back for good, or ""."""
    if not one.active:
        return one.detail if one.cause == Cause.NODE_LOST and one.desired in WANTED else ""
    silent_s = (now - job.confirmed_at).total_seconds()
    if one.phase is Phase.HELD:
        expired = job.committed_until is not None and now > job.committed_until
        return "its orchestrator did not start it before the commit expired" if expired else ""
    # A waiting instance runs nothing. Until this site counts as lost, its orchestrator may stop another for it.
    slack_s = max(0.0, job.lease_s - NUMBERS.job_lease_s)
    awaited_s = LATE.total_seconds() + slack_s if one.phase is Phase.STANDING_BY and not one.spare else 0.0
    if one.leased and 0 < job.lease_s < silent_s - awaited_s:
        return f"its orchestrator was silent for {silent_s:.0f} s"
    if one.uncovered:
        return "its contract has ended"
    return wording.unwelcome(one.machine) if one.spare else ""


def fail(facts: Facts, now: datetime) -> Iterator[Action]:
    """Fail a deployment that cannot be launched. Once it has run, it fails only when nothing is left of it."""
    # The orchestrator decides about a launch, unless it expects its provider to do so.
    if not facts.launching or (facts.job is not None and not earlier_releases.whole_job(facts)):
        return
    if action := _forbidden(facts) or _late(facts, now) or _broken(facts) or _unplaced(facts, now):
        if reason := _find_machine_absence(facts, action.lines):
            yield Suspend(f"it sleeps on: {reason}")
            return
        spared = [str(one) for one in facts.predecessors if not one.stopping]
        yield Fail(f"{action.reason}; {', '.join(spared)} keeps running", action.lines) if spared else action


def _find_machine_absence(facts: Facts, lines: Iterable[Line]) -> str:
    """Return why the machine of a waking deployment is offline or taken back, or "". That is no failure."""
    machines = {instance.machine.name for instance in facts.waking}
    pauses = (line["message"] for line in lines if line["peer"] in machines and line["check"] == LENDING)
    return facts.offline_reason or next(pauses, "")


def _forbidden(facts: Facts) -> Fail | None:
    return Fail(facts.forbidden) if facts.forbidden else None


def _late(facts: Facts, now: datetime) -> Fail | None:
    if facts.queued or facts.recoveries or facts.due_checkpoints or now <= facts.deadline_at:
        return None
    unready = {one.name for one in facts.active if not one.ready}
    if facts.status is Status.PROVISIONING and unready <= facts.unwaited.kept:
        return None  # everything has started, and no check ends what is still not healthy
    waited = wording.waited_for(facts)
    text = too_late(facts.status, waited)
    return Fail(f"{text}; {facts.reason}" if facts.reason else text, waited + facts.reasons)


def _broken(facts: Facts) -> Fail | None:
    ended = [
        one for one in facts.instances if one.desired in (Desired.STANDBY, Desired.RUN) and not one.active
    ]
    failed = [one for one in ended if one.status is AllocationStatus.FAILED and not facts.outdated(one)]
    # An instance that a site has lost or ended is placed again, but only a few times if sites keep ending it.
    spent = facts.setbacks >= NUMBERS.rounds_ended_there_max
    if own := [one for one in failed if not may_move(one) or (spent and one.cause in ENDED_THERE)]:
        # Somebody else may take the room between a site's bid for a waking instance and its start.
        sleeps_on = facts.may_sleep and all(one.cause == Cause.REFUSED and not one.leased for one in own)
        return Fail(wording.failure(own[0]), wording.failure_lines(facts, failed), sleeps_on=sleeps_on)
    awaited_ones = (one for one in facts.instances if one.awaited_to_end and not (one.retired or one.active))
    if cut := [one for one in awaited_ones if one.status is AllocationStatus.TERMINATED]:
        text = f"{cut[0]} was stopped, but others wait for it to complete"
        return Fail(text, wording.failure_lines(facts, cut))
    return None


def _unplaced(facts: Facts, now: datetime) -> Fail | None:
    match facts.bidding:
        case Uncommitted(detail, lines, final=True):
            return Fail(f"commit refused: {detail}", lines)
        case Unplaced() if placing.asks_again(facts, facts.bidding, now):
            return None
        case Unplaced(nodes, lines) if placing.queueing(facts, facts.bidding, now) is None:
            late = "not placed within its time in the queue: " if placing.time_is_up(facts, now) else ""
            return Fail(late + not_placed(nodes, lines), lines)
    return None


def stop(facts: Facts, now: datetime) -> Iterator[Action]:
    """Stop every instance."""
    why = ASLEEP if facts.asleep else facts.failure or SHUT_DOWN
    wanted = [one for one in facts.instances if one.active or (one.desired in WANTED and not one.current)]
    if facts.job is None:  # a provider has yet to report why they have ended
        wanted += facts.paused.values()
    # A provider keeps each instance, because it reports on them.
    held = [one for one in facts.instances if one.desired is Desired.HOLD and facts.job is None]
    if held:
        yield Discard(why, tuple(held))
    keys = {one.key for one in held}
    for current, instances in grouped((one for one in wanted if one.key not in keys), _is_current).items():
        yield Stop(why, instances) if current else Retire(why, instances)


def _is_current(one: Instance) -> bool:
    return one.current


def unconfirmed(facts: Facts, now: datetime) -> Iterator[Action]:
    """Go on without the nodes and sites that cannot be told to stop. They are told when they are back."""
    for machine, there in grouped(facts.live, lambda one: one.machine).items():
        if machine.lost_at is not None or machine.offline:
            word = "offline" if machine.offline else "lost"
            why = f"{machine.name} is {word}: what may still run there is removed when it is back"
            yield WriteOff(why, there, Cause.UNCONFIRMED)
    for site, there in grouped((one for one in facts.live if one.site), lambda one: one.site).items():
        part = facts.parts[site]
        if part.stop_asked_at is None or awaited(part, now):
            continue
        why = f"{part.name} could not be reached ({part.trouble}): it will be told to stop as soon as it answers"
        if not part.tries:
            limit = format_time_span(NUMBERS.part_stop_max_s)
            why = f"{part.name} has not stopped its part within {limit}: it is asked again"
        yield WriteOff(why, there, Cause.UNCONFIRMED)
