"""The facts that an action leaves. `apply` writes the same to the rows, and wakes the workers."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine import plan
from deployments.engine.facts import Facts, Unplaced, Waiting
from deployments.engine.subjects import Instance, Move, Part, Update
from deployments.remote.rules.parts import begins, state_after_wish
from deployments.rules.failures import Cause
from deployments.rules.states import (
    AllocationStatus,
    Desired,
    Interruption,
    PartState,
    TransferState,
    written_off,
)
from deployments.storage.recovery.rules import Stage


def after(facts: Facts, action: plan.Action, now: datetime) -> Facts:
    """Return the facts once the action is applied. The results of bids and commits are not known before."""
    match action:
        case plan.OnInstances():
            return _on_instances(facts, action, now)
        case plan.AskForBids() if action.standby != facts.sought:
            return replace(facts, sought=action.standby, bidding=None)  # an open round is for something else
        case plan.MarkLost():
            return _with_parts(facts, [replace(facts.parts[action.site], lost_at=now)])
        case plan.Release():
            part = facts.parts[action.site]
            ending = replace(
                part, state=PartState.REVERTING, generation=part.generation + 1, stop_asked_at=now
            )
            return _with_parts(facts, [replace(ending, tries=max(1, part.tries) if part.lost_at else 0)])
        case plan.Fail():
            failure, facts = action.reason, replace(facts, asleep=facts.asleep or action.sleeps_on)
            return replace(facts, desired=Desired.STOP, failure=failure, reason=failure, reasons=action.lines)
        case plan.Suspend():
            return replace(facts, desired=Desired.STOP, reason="", reasons=())
        case plan.AllowQueueing():
            until = now + timedelta(seconds=NUMBERS.queue_wait_s)
            return replace(
                facts, queue_wanted=True, queue_until=until, deadline_at=_renew_deadline(facts, now)
            )
        case plan.Explain():
            return replace(facts, reason=action.reason, reasons=action.lines, bidding=Waiting())
        case plan.Enqueue():
            return replace(facts, queued=True, reason=action.reason, reasons=action.lines, bidding=Waiting())
        case plan.OnUpdate() | plan.Widen():
            return _on_update(facts, action, now)
        case plan.BeginMove():
            update = Update(
                number=0,
                previous=0,
                other=facts.version,
                round=facts.round,
                patience_s=NUMBERS.deployment_deadline_s,
                changed_at=now,
                move=Move(origins=action.origins, by_notice=True),
            )
            return replace(facts, update=update, bidding=Waiting())
        case plan.CopyVolumes() | plan.CopyRest():
            assert facts.update is not None and facts.move is not None
            copying = TransferState.FINISHING if isinstance(action, plan.CopyRest) else TransferState.COPYING
            return replace(facts, update=replace(facts.update, move=replace(facts.move, copying=copying)))
        case plan.OnRecovery():
            return _on_recovery(facts, action, now)
        case plan.StopPredecessors():
            return replace(
                facts, predecessors=tuple(replace(one, stopping=True) for one in facts.predecessors)
            )
    return facts


def _renew_deadline(facts: Facts, now: datetime) -> datetime:
    return max(facts.deadline_at, now + timedelta(seconds=NUMBERS.deployment_deadline_s))


def _on_recovery(facts: Facts, action: plan.OnRecovery, now: datetime) -> Facts:
    others = {node: recovery for node, recovery in facts.recoveries.items() if node != action.recovery.node}
    if isinstance(action, plan.RestoreVolumes):
        begun = {action.recovery.node: replace(action.recovery, stage=Stage.RESTORING)}
        return replace(facts, recoveries=others | begun, reason=action.reason, reasons=())
    # A restore may take hours, so a launch or an update gets its time again.
    return replace(
        facts,
        recoveries=others,
        reason="",
        deadline_at=_renew_deadline(facts, now) if facts.launching else facts.deadline_at,
        update=facts.update and replace(facts.update, changed_at=now),
    )


def _on_update(facts: Facts, action: plan.OnUpdate | plan.Widen, now: datetime) -> Facts:
    assert facts.update is not None
    update = replace(facts.update, changed_at=now)
    if isinstance(action, plan.Conclude):
        return replace(facts, update=None)
    if isinstance(action, plan.Widen):
        return replace(facts, update=replace(update, anywhere=True), bidding=None)
    update = replace(update, state=action.state, reason=action.reason)
    if isinstance(action, plan.Pause):
        return replace(facts, update=update)
    # The next step finds out what is missing, when it has read the order of that version.
    move = update.move and replace(update.move, volumes=False, copying=TransferState.DONE, trouble="")
    back = replace(update, other=facts.version, anywhere=False, move=move)
    return replace(facts, version=update.other, update=back, bidding=Waiting())


def _on_instances(facts: Facts, action: plan.OnInstances, now: datetime) -> Facts:
    keys, before = action.keys, set()
    if isinstance(action, plan.Discard):
        left = tuple(one for one in facts.instances if one.key not in keys)
        return _wished(replace(facts, instances=left), action, now)
    if isinstance(action, plan.CallUp):
        facts = replace(facts, bidding=None if isinstance(facts.bidding, Unplaced) else facts.bidding)
    if isinstance(action, plan.SwitchOver):
        before = {one.key for new in action.instances if (one := facts.current.get(new.name))} - keys
    instances = tuple(
        _change(facts, one, action) if one.key in keys else _replaced(one) if one.key in before else one
        for one in facts.instances
    )
    facts = replace(facts, instances=instances)
    return facts if isinstance(action, plan.Start | plan.WriteOff) else _wished(facts, action, now)


def _change(facts: Facts, one: Instance, action: plan.OnInstances) -> Instance:
    # Lifting a lease asks nothing new of the instance, so it need not be confirmed again.
    if one.site and not isinstance(action, plan.LiftLease | plan.WriteOff):
        one = replace(one, generation=facts.parts[one.site].generation + 1)
    match action:
        case plan.Prepare():
            return replace(one, desired=Desired.STANDBY)
        case plan.SwitchOver() | plan.RunBeside():
            counted = one.site or one.begun
            attempt = one.attempt if counted else max(one.attempt, facts.current.get(one.name, one).attempt)
            current = one.current or isinstance(action, plan.SwitchOver)
            return replace(one, desired=Desired.RUN, current=current, attempt=attempt)
        case plan.CallUp():
            return replace(one, spare=False)
        case plan.Start():
            return replace(one, begun=True, attempt=one.attempt + 1)
        case plan.Resume():
            again = replace(
                one, status=AllocationStatus.PENDING, health="", early_ends=0, up_at=None, interruption=None
            )
            if one.site:
                leased = facts.version[one.name].leased_on_resume
                return replace(again, begun=False, leased=leased, cause="", detail="")
            return replace(again, begun=True, attempt=one.attempt + 1)
        case plan.Stop() | plan.Retire():
            one = replace(one, desired=Desired.STOP if isinstance(action, plan.Stop) else Desired.RETIRE)
            one = replace(one, evicted=isinstance(action, plan.Evict))
            one = replace(one, current=one.current and not isinstance(action, plan.Drop))
            if action.interruption:
                one = _interrupt(facts, one, action.interruption)
            nothing_runs = one.live and not one.site and not one.begun
            return (
                replace(one, status=AllocationStatus.TERMINATED, cause=Cause.STOPPED) if nothing_runs else one
            )
        case plan.WriteOff():
            status = written_off(one.desired)
            return replace(one, status=status, cause=action.cause, detail=action.reason, desired_attempt=0)
    return replace(one, leased=False)


def _interrupt(facts: Facts, instance: Instance, interruption: Interruption) -> Instance:
    wanted = facts.version.get(instance.name)
    resumes = facts.job is None and wanted is not None and wanted.resumes_from_results
    return replace(instance, interruption=interruption, checkpoint_due=resumes and instance.begun)


def _replaced(one: Instance) -> Instance:
    return replace(one, desired=Desired.RETIRE, current=False)


def _wished(facts: Facts, action: plan.OnInstances, now: datetime) -> Facts:
    """Return the facts with the next generation of each part that the action concerns."""
    sites = {one.site for one in action.instances} - {""}
    return _with_parts(facts, [with_wish(facts.parts[site], wish_of(action), now) for site in sorted(sites)])


def with_wish(part: Part, desired: Desired, now: datetime) -> Part:
    """Return a part once the wish for some of its instances has become `desired`."""
    if begins(part.state, desired):
        part = replace(part, heard_at=now, lost_at=None, left_at=None, stop_asked_at=None, tries=0)
        part = replace(part, refusal="", refusal_lines=(), abandoned="")
    part = replace(part, generation=part.generation + 1, state=state_after_wish(part.state, desired))
    let_go = part.whole and part.state is PartState.ENDED
    return replace(part, observed_generation=part.generation) if let_go else part


def wish_of(action: plan.OnInstances) -> Desired:
    """Return what the action asks of the sites of its instances; STOP if it asks them to begin nothing."""
    if isinstance(action, plan.Prepare):
        return Desired.STANDBY
    return Desired.RUN if isinstance(action, plan.SwitchOver | plan.RunBeside | plan.Resume) else Desired.STOP


def _with_parts(facts: Facts, parts: Iterable[Part]) -> Facts:
    return replace(facts, parts={**facts.parts, **{part.site: part for part in parts}})
