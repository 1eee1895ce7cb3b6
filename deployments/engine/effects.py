"""Predicts how an action changes the facts. This must match what `apply` writes to the database."""

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine import plan
from deployments.engine.facts import DeploymentFacts, RoundFailed, RoundPending
from deployments.engine.subjects import Instance, MoveFacts, PartFacts, UpdateFacts
from deployments.remote.rules import derive_requested_part_state, starts_new_work
from deployments.rules.failures import Cause
from deployments.rules.recovery_stages import RecoveryStage
from deployments.rules.states import (
    AllocationStatus,
    Desired,
    PartState,
    Resume,
    TransferState,
    derive_write_off_status,
)


def predict_facts_after(facts: DeploymentFacts, action: plan.Action, now: datetime) -> DeploymentFacts:
    """Return the facts after the action is applied. The results of bids and commits cannot be predicted."""
    match action:
        case plan.InstanceAction():
            return _predict_instance_action(facts, action, now)
        case plan.RequestBids() if action.standby != facts.sought:
            return replace(facts, sought=action.standby, bidding=None)  # an open round is for something else
        case plan.MarkLost():
            return _merge_parts(facts, [replace(facts.parts[action.site], lost_at=now)])
        case plan.ReleasePart():
            part = facts.parts[action.site]
            ending = replace(
                part, state=PartState.REVERTING, generation=part.generation + 1, stop_asked_at=now
            )
            return _merge_parts(facts, [replace(ending, tries=max(1, part.tries) if part.lost_at else 0)])
        case plan.Fail():
            return replace(
                facts,
                desired=Desired.STOP,
                failure=action.reason,
                reason=action.reason,
                reasons=action.lines,
                asleep=facts.asleep or action.sleeps_on,
            )
        case plan.Suspend():
            return replace(facts, desired=Desired.STOP, reason=None, reasons=())
        case plan.AllowQueueing():
            until = now + timedelta(seconds=NUMBERS.queue_wait_s)
            return replace(
                facts, queue_wanted=True, queue_until=until, deadline_at=_renew_deadline(facts, now)
            )
        case plan.Explain():
            return replace(facts, reason=action.reason, reasons=action.lines, bidding=RoundPending())
        case plan.Enqueue():
            return replace(
                facts, queued=True, reason=action.reason, reasons=action.lines, bidding=RoundPending()
            )
        case plan.UpdateAction() | plan.WidenPlacement():
            return _predict_update_action(facts, action, now)
        case plan.StartMove():
            update = UpdateFacts(
                number=0,
                previous=0,
                other=facts.version,
                round=facts.round,
                patience_s=NUMBERS.deployment_deadline_s,
                changed_at=now,
                move=MoveFacts(origins=action.origins, by_notice=True),
            )
            return replace(facts, update=update, bidding=RoundPending())
        case plan.CopyVolumes() | plan.FinishVolumeCopy():
            assert facts.update is not None and facts.move is not None
            copying = (
                TransferState.FINISHING
                if isinstance(action, plan.FinishVolumeCopy)
                else TransferState.COPYING
            )
            return replace(facts, update=replace(facts.update, move=replace(facts.move, copying=copying)))
        case plan.RecoveryAction():
            return _predict_recovery_action(facts, action, now)
        case plan.StopPredecessors():
            return replace(
                facts,
                predecessors=tuple(replace(predecessor, stopping=True) for predecessor in facts.predecessors),
            )
    return facts


def _renew_deadline(facts: DeploymentFacts, now: datetime) -> datetime:
    return max(facts.deadline_at, now + timedelta(seconds=NUMBERS.deployment_deadline_s))


def _predict_recovery_action(
    facts: DeploymentFacts, action: plan.RecoveryAction, now: datetime
) -> DeploymentFacts:
    others = {node: recovery for node, recovery in facts.recoveries.items() if node != action.recovery.node}
    if isinstance(action, plan.RestoreVolumes):
        restoring = {action.recovery.node: replace(action.recovery, stage=RecoveryStage.RESTORING)}
        return replace(facts, recoveries=others | restoring, reason=action.reason, reasons=())
    # A restore may take hours, so the timeout of the launch or update starts over.
    return replace(
        facts,
        recoveries=others,
        reason=None,
        deadline_at=_renew_deadline(facts, now) if facts.launching else facts.deadline_at,
        update=facts.update and replace(facts.update, changed_at=now),
    )


def _predict_update_action(
    facts: DeploymentFacts, action: plan.UpdateAction | plan.WidenPlacement, now: datetime
) -> DeploymentFacts:
    assert facts.update is not None
    update = replace(facts.update, changed_at=now)
    if isinstance(action, plan.FinishUpdate):
        return replace(facts, update=None)
    if isinstance(action, plan.WidenPlacement):
        return replace(facts, update=replace(update, anywhere=True), bidding=None)
    update = replace(update, state=action.state, reason=action.reason)
    if isinstance(action, plan.PauseUpdate):
        return replace(facts, update=update)
    # A rollback. Placement waits for the next step, which loads the start order of the previous version.
    move = update.move and replace(update.move, volumes=False, copying=TransferState.DONE, trouble="")
    rollback = replace(update, other=facts.version, anywhere=False, move=move)
    return replace(facts, version=update.other, update=rollback, bidding=RoundPending())


def _predict_instance_action(
    facts: DeploymentFacts, action: plan.InstanceAction, now: datetime
) -> DeploymentFacts:
    keys = action.keys
    if isinstance(action, plan.Discard):
        remaining = tuple(instance for instance in facts.instances if instance.key not in keys)
        return _bump_part_generations(replace(facts, instances=remaining), action, now)
    if isinstance(action, plan.ActivateStandby) and isinstance(facts.bidding, RoundFailed):
        facts = replace(facts, bidding=None)
    replaced_keys: set[str] = set()
    if isinstance(action, plan.SwitchOver):
        replaced_keys = {facts.current[new.name].key for new in action.instances if new.name in facts.current}

    instances = []
    for instance in facts.instances:
        if instance.key in keys:
            instances.append(_predict_instance(facts, instance, action))
        elif instance.key in replaced_keys:
            instances.append(_mark_replaced(instance))
        else:
            instances.append(instance)
    facts = replace(facts, instances=tuple(instances))
    if isinstance(action, plan.Start | plan.WriteOff | plan.Abandon):
        return facts  # these change no desired state, so no site has to be notified
    return _bump_part_generations(facts, action, now)


def _predict_instance(facts: DeploymentFacts, instance: Instance, action: plan.InstanceAction) -> Instance:
    # Lifting a lease asks nothing new of the instance, so it need not be confirmed again.
    if instance.site and not isinstance(action, plan.LiftLease | plan.WriteOff | plan.Abandon):
        instance = replace(instance, generation=facts.parts[instance.site].generation + 1)
    match action:
        case plan.Prepare():
            return replace(instance, desired=Desired.STANDBY)
        case plan.SwitchOver() | plan.RunBeside():
            attempt = instance.attempt
            if not instance.site and not instance.begun:
                # A new local instance continues its predecessor's attempt count.
                predecessor = facts.current.get(instance.name, instance)
                attempt = max(attempt, predecessor.attempt)
            if not instance.current and instance.name in facts.current:
                instance = _inherit_results(facts, instance, facts.current[instance.name])
            current = instance.current or isinstance(action, plan.SwitchOver)
            return replace(instance, desired=Desired.RUN, current=current, attempt=attempt)
        case plan.ActivateStandby():
            return replace(instance, spare=False)
        case plan.Start():
            return replace(instance, begun=True, attempt=instance.attempt + 1)
        case plan.Resume():
            resumed = replace(
                instance,
                status=AllocationStatus.PENDING,
                health="",
                early_ends=0,
                up_at=None,
                interruption=None,
                checkpoint_due=False,
            )
            if instance.site:
                leased = facts.version[instance.name].leased_on_resume
                return replace(resumed, begun=False, leased=leased, cause="", detail="")
            return replace(resumed, begun=True, attempt=instance.attempt + 1)
        case plan.Abandon():
            return replace(
                instance,
                status=AllocationStatus.TERMINATED if instance.live else instance.status,
                cause=Cause.ABANDONED,
                detail=str(action.reason),
                desired_attempt=0,
                checkpoint_due=True,
                checkpoint_problem="",
            )
        case plan.Stop() | plan.Retire():
            needs_checkpoint = makes_checkpoint_due(facts, instance, action)
            instance = replace(
                instance, desired=Desired.STOP if isinstance(action, plan.Stop) else Desired.RETIRE
            )
            evicted = isinstance(action, plan.Evict)
            instance = replace(instance, evicted=evicted, pause_reason=action.reason if evicted else None)
            instance = replace(instance, current=instance.current and not isinstance(action, plan.Drop))
            instance = replace(instance, interruption=action.interruption or instance.interruption)
            if isinstance(action, plan.Retire) and action.discards_results:
                instance = replace(
                    instance, results_since=instance.attempt + 1, has_checkpoint=False, checkpoint_due=False
                )
            elif needs_checkpoint:
                instance = replace(instance, checkpoint_due=True, checkpoint_problem="")
            if instance.live and not instance.site and not instance.begun:
                # It was never started, so it ends without a report from its node.
                return replace(instance, status=AllocationStatus.TERMINATED, cause=Cause.STOPPED)
            return instance
        case plan.WriteOff():
            status = derive_write_off_status(instance.desired)
            return replace(
                instance, status=status, cause=action.cause, detail=str(action.reason), desired_attempt=0
            )
    return replace(instance, leased=False)  # LiftLease


def makes_checkpoint_due(facts: DeploymentFacts, instance: Instance, action: plan.InstanceAction) -> bool:
    """Return whether a job needs a new checkpoint after this action, because another machine may continue it."""
    if facts.job is not None or not (instance.current and instance.may_have_results):
        return False
    if isinstance(action, plan.Evict):
        return instance.resume is Resume.UNATTENDED
    if not isinstance(action, plan.Retire) or isinstance(action, plan.Drop) or action.discards_results:
        return False
    return not instance.awaits_resume  # its checkpoint became due when it paused


def _inherit_results(facts: DeploymentFacts, successor: Instance, predecessor: Instance) -> Instance:
    if not (predecessor if facts.job else successor).resume:
        return successor
    on_same_node = successor.machine == predecessor.machine and predecessor.resume is not None
    since = predecessor.results_since if on_same_node else max(successor.attempt, predecessor.attempt) + 1
    return replace(successor, results_since=since, has_checkpoint=predecessor.has_checkpoint)


def _mark_replaced(instance: Instance) -> Instance:
    return replace(instance, desired=Desired.RETIRE, current=False, checkpoint_due=False)


def _bump_part_generations(
    facts: DeploymentFacts, action: plan.InstanceAction, now: datetime
) -> DeploymentFacts:
    """Return the facts with the next generation of each part that the action concerns."""
    sites = {instance.site for instance in action.instances if instance.site}
    desired = derive_desired_state(action)
    parts = [apply_desired_to_part(facts.parts[site], desired, now) for site in sorted(sites)]
    return _merge_parts(facts, parts)


def apply_desired_to_part(part: PartFacts, desired: Desired, now: datetime) -> PartFacts:
    """Return a part after the desired state of some of its instances has changed to `desired`."""
    if starts_new_work(part.state, desired):
        part = replace(part, heard_at=now, lost_at=None, left_at=None, stop_asked_at=None, tries=0)
        part = replace(part, refusal="", refusal_lines=(), abandoned=None)
    return replace(
        part, generation=part.generation + 1, state=derive_requested_part_state(part.state, desired)
    )


def derive_desired_state(action: plan.InstanceAction) -> Desired:
    """Return the desired state that the action requests from other sites; STOP if it starts nothing."""
    if isinstance(action, plan.Prepare):
        return Desired.STANDBY
    return Desired.RUN if isinstance(action, plan.SwitchOver | plan.RunBeside | plan.Resume) else Desired.STOP


def _merge_parts(facts: DeploymentFacts, parts: Iterable[PartFacts]) -> DeploymentFacts:
    return replace(facts, parts={**facts.parts, **{part.site: part for part in parts}})
