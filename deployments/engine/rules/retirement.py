"""The rules by which an orchestrator retires instances. `placement` then places the missing allocations."""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from capabilities.rules.statements import PlainText, Statement
from deployments.engine.facts import DeploymentFacts, RoundFailed
from deployments.engine.plan import Action, AllowQueueing, Drop, Explain, Retire
from deployments.engine.rules import rollout, wording
from deployments.engine.rules.batches import group_by_reason, group_instances, retire_or_discard
from deployments.engine.rules.phases import BESIDE, NEW, Phase
from deployments.engine.subjects import Instance
from deployments.ensemble.model import AllocationType
from deployments.rules.events import News
from deployments.rules.failures import WRITTEN_OFF, Cause
from deployments.rules.recovery_stages import is_node_lease_expired
from deployments.rules.states import AllocationStatus, Desired, Interruption
from deployments.statements.absences import OwnMachineGivenUp, OwnMachineLost
from deployments.statements.failures import ServiceFailed, build_end_cause
from deployments.statements.placement import AskingOtherMachines, LookingAgain, ReservationRefused
from deployments.statements.replacement import (
    BlockerStays,
    GroupChangesMachine,
    GroupHasMoved,
    GroupMoves,
    GroupStays,
    MachineFull,
    NeverRanThere,
    PredecessorRestarted,
    PredecessorStopped,
    PreparationFailed,
    PreparedAnew,
    RemovedFromVersion,
    SuccessorPrepared,
    UpdateEnded,
    UpdateHeldBack,
    VersionChanged,
)
from deployments.statements.steps import LostDuringLaunch


def can_relocate(instance: Instance) -> bool:
    """Return whether an instance has failed because of its machine or site, and may be placed again."""
    ended_unexpectedly = instance.phase in (Phase.ABORTED, Phase.ENDED_BESIDE, Phase.ENDED)
    if not ended_unexpectedly or instance.status is not AllocationStatus.FAILED:
        return False
    if instance.cause == Cause.GPU_FAILED or instance.tries_elsewhere:
        return True
    if not instance.site:
        return instance.cause == Cause.NODE_LOST  # nothing else is written off on a node of this site
    if instance.cause in (Cause.LEASE_OVER, Cause.EVICTED):
        return True
    return instance.leased and instance.cause in (*WRITTEN_OFF, Cause.STOPPED_THERE, Cause.REFUSED)


def choose_displacement_news(retired: Iterable[Instance]) -> News | None:
    """Return the notification for the owner if instances that should run are retired because of their machine."""
    for instance in retired:
        if not instance.current or instance.desired is not Desired.RUN or instance.tries_elsewhere:
            continue
        if instance.machine.reclaimed or instance.cause == Cause.EVICTED:
            return News.EVICTED
        if can_relocate(instance):
            if instance.notice:
                return News.EVICTED
            return News.GPU_FAILED if instance.cause == Cause.GPU_FAILED else News.DISPLACED
    return None


def undo_refused_round(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Undo a whole bidding round if its commit has failed on any machine."""
    held = tuple(instance for instance in facts.instances if instance.desired is Desired.HOLD)
    failed = [instance for instance in held if not instance.live]
    if not failed:
        return
    failed_sites = dict.fromkeys(instance.site for instance in failed if instance.site)
    parts = [facts.parts[site] for site in failed_sites]
    host_names = tuple(part.name for part in parts) or (failed[0].machine.name,)
    refusal = "; ".join(filter(None, (part.refusal for part in parts))) or failed[0].detail
    explanation = ReservationRefused(refusal[:1000], host_names, will_retry=facts.launching)
    yield Explain(explanation, tuple(line for part in parts for line in part.refusal_lines))
    to_undo = list(held)
    if facts.launching:
        to_undo += (instance for instance in facts.instances if instance.round == failed[0].round)
    unique_by_key = {instance.key: instance for instance in to_undo}
    yield from retire_or_discard(explanation, unique_by_key.values())


def retry_broken_launch(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Place a whole launch again if it has lost an instance, because the others were given its address."""
    if not facts.launching:
        return
    launched = [
        instance for instance in facts.instances if instance.round == facts.round and not instance.retired
    ]
    reclaims = [
        wording.explain_reclaim(instance.machine)
        for instance in launched
        if instance.active and instance.machine.reclaimed
    ]
    reason = next(iter(reclaims), None) or _explain_launch_losses(facts, launched) or facts.stalled
    if not launched or not reason:
        return
    if evicted := [instance for instance in launched if instance.cause == Cause.EVICTED]:
        reason = evicted[0].end_reason or reason
        yield AllowQueueing(reason)
    elif reclaims:
        yield AllowQueueing(reason)
    elif any(
        instance.cause == Cause.GPU_FAILED and (instance.has_run or instance.has_checkpoint)
        for instance in launched
    ):
        # Its program has run, so it waits for a repair as it would have if the card had failed a moment later.
        yield AllowQueueing(reason)
    yield Explain(LookingAgain(reason))
    yield from retire_or_discard(reason, launched)


def _explain_launch_losses(facts: DeploymentFacts, launched: Sequence[Instance]) -> Statement | None:
    if unstarted := [
        instance for instance in launched if instance.tries_elsewhere and can_relocate(instance)
    ]:
        # The detail may be pages of output, and follows if the launch fails.
        return ServiceFailed(
            unstarted[0].name, build_end_cause(unstarted[0].cause), unstarted[0].machine.name
        )
    by_gpu_failed = group_instances(
        filter(can_relocate, launched), lambda instance: instance.cause == Cause.GPU_FAILED
    )
    hosts = {
        gpu_failed: tuple(dict.fromkeys(wording.format_host_name(facts, instance) for instance in lost))
        for gpu_failed, lost in by_gpu_failed.items()
    }
    return LostDuringLaunch(hosts.get(False, ()), gpu_hosts=hosts.get(True, ())) if hosts else None


def retire_evicted(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the instances on reclaimed machines at once, without waiting for replacements."""
    guests = (
        instance
        for instance in facts.active
        if instance.machine.reclaimed and instance.phase is not Phase.HELD
    )
    for machine, instances in group_instances(guests, lambda instance: instance.machine).items():
        reason = wording.explain_reclaim(machine)
        if facts.launching:
            yield AllowQueueing(reason)
        yield Retire(reason, instances, Interruption.EVICTED)


def retire_displaced(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire relocatable instances once nothing else of their ensemble node is active on their machine."""
    relocatable = [instance for instance in facts.instances if can_relocate(instance)]
    active_placements = {(instance.node, instance.machine.id) for instance in facts.active}
    displaced = (
        instance
        for instance in relocatable
        # After a GPU failure the other instances keep running, and this one gets another GPU of the machine.
        if not instance.current
        or instance.cause == Cause.GPU_FAILED
        or (instance.node, instance.machine.id) not in active_placements
    )
    by_reason = group_instances(displaced, lambda instance: instance.end_reason or instance.end_cause)
    for reason, instances in by_reason.items():
        is_job_launch = facts.launching and all(
            desired.spec.type == AllocationType.TASK for desired in facts.version.values()
        )
        if is_job_launch and any(instance.cause == Cause.REFUSED for instance in instances):
            # Its site has declined to start it again, such as during a pause. It waits as an evicted one does.
            yield AllowQueueing(reason)
        yield Retire(reason, instances)


def retire_unresumable(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire ended instances that should start again but cannot do so on their machine."""
    resuming = facts.list_in_phase(Phase.RESUMING)
    if not resuming:
        return
    # The latest placement of an ensemble node counts even if it has ended or is lost: the volumes may be there.
    placed = (instance for instance in facts.current.values() if instance.attempt or not instance.retired)
    latest_machines = {
        instance.node: instance.machine for instance in sorted(placed, key=lambda instance: instance.round)
    }

    def find_reason(instance: Instance) -> Statement | None:
        if facts.is_outdated(instance):
            return VersionChanged()
        if facts.predecessors:
            return PreparedAnew()
        if latest_machines.get(instance.node, instance.machine) != instance.machine:
            return GroupHasMoved(instance.node)
        desired = facts.version[instance.name]
        # An offboarded, stopped machine also counts as given up, but it may return with a kept container.
        may_leave = instance.machine.removed or desired.restores or not desired.spec.workload.keep_container
        if instance.machine.given_up and may_leave:
            return OwnMachineGivenUp(instance.machine.name)
        if desired.restores and not instance.site:
            if is_node_lease_expired(instance.machine.lost_at, now):
                return OwnMachineLost(instance.machine.name)
            if not instance.begun:  # it may have waited for a restore that was abandoned
                return NeverRanThere(instance.machine.name)
        return instance.start_refusal

    for reason, instances in group_by_reason(resuming, find_reason).items():
        if facts.launching and instances[0].start_refusal:
            yield AllowQueueing(reason)
        yield Retire(reason, instances)


def retire_crowded_out(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire waking instances whose machine does not bid, if another machine has capacity for them.

    They lose the files of their containers. Ensemble nodes that have volumes or restore from backups never move.
    """
    if not isinstance(facts.bidding, RoundFailed):
        return
    stateful_nodes = {
        desired.node for desired in facts.version.values() if desired.spec.volumes or desired.restores
    }
    movable_nodes = set(facts.bidding.elsewhere) - stateful_nodes
    if leaving := tuple(
        instance for instance in facts.waking if instance.node in movable_nodes and instance.fenced
    ):
        yield Retire(MachineFull(), leaving)
        yield Explain(AskingOtherMachines())


def retire_superseded(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire new instances that are no longer needed."""
    staying = [
        instance
        for instance in facts.list_in_phase(Phase.BESIDE, Phase.SERVING, Phase.STOPPING)
        if not facts.is_outdated(instance)
    ]
    kept_machines = facts.held_back_machines

    def find_reason(instance: Instance) -> Statement | None:
        predecessor = facts.current.get(instance.name, instance)
        if facts.is_outdated(instance):
            return VersionChanged()
        if facts.update is None and (instance.phase in BESIDE or instance.name in facts.held_back):
            return UpdateEnded()
        if instance.new and instance.name in facts.held_back:
            return UpdateHeldBack()
        if instance.new and any(
            other.name in instance.blocked_by for other in staying if other.round < instance.round
        ):
            return BlockerStays()
        if instance.new and kept_machines.get(instance.node, instance.machine).id != instance.machine.id:
            return GroupStays(instance.node, kept_machines[instance.node].name)
        if instance.current:
            return None
        is_elsewhere = instance.site and instance.machine != predecessor.machine
        if is_elsewhere and predecessor.resume and predecessor.attempt > instance.attempt:
            # This site stores results by attempt, so the two instances must not share a number.
            return PredecessorRestarted()
        if predecessor is instance or predecessor.retired or predecessor.awaits_resume:
            return PreparationFailed() if instance.phase is Phase.ABORTED else None
        if predecessor.desired is Desired.STOP and not predecessor.paused:
            return PredecessorStopped()
        return None if facts.is_outdated(predecessor) else VersionChanged()

    for reason, instances in group_by_reason(facts.list_in_phase(*NEW, *BESIDE), find_reason).items():
        # A retired allocation is placed again at once. One that never ran is dropped, and keeps the rollout order.
        never_started = tuple(
            instance for instance in instances if instance.current and instance.desired is Desired.STANDBY
        )
        if never_started:
            yield Drop(reason, never_started)
        others = (instance for instance in instances if instance not in never_started)
        yield from retire_or_discard(reason, others)


def retire_blocking_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the instances that cannot run beside a new instance, once that is prepared and due."""
    if facts.move and facts.move.volumes and facts.unprepared_nodes:
        return  # a move with volumes stops all of its old instances together
    reasons: dict[Instance, Statement] = {}
    prepared = filter(facts.is_prepared, rollout.list_due_instances(facts, now))
    for node, successors in group_instances(prepared, lambda instance: instance.node).items():
        for blocker, obstacle in _iter_node_blockers(facts, node, successors):
            reasons.setdefault(blocker, SuccessorPrepared(obstacle if facts.update else None))
    unretired = (blocker for blocker in reasons if not blocker.retired)
    for reason, instances in group_instances(unretired, lambda blocker: reasons[blocker]).items():
        yield Retire(reason, instances)


def _iter_node_blockers(
    facts: DeploymentFacts, node: str, successors: Iterable[Instance]
) -> Iterator[tuple[Instance, Statement | None]]:
    """Yield each instance that must stop for the prepared successors of an ensemble node, with the reason.

    An ensemble node changes its machine as a whole. Until all of it is prepared, only direct predecessors stop on
    the old machine.
    """
    node_prepared = node not in facts.unprepared_nodes
    for successor in successors:
        for blocker in rollout.list_blocking_instances(facts, successor):
            on_other_machine = blocker.machine.id != successor.machine.id
            is_other_allocation = blocker.name != successor.name
            if on_other_machine and is_other_allocation and not node_prepared:
                continue
            if is_other_allocation and blocker.name in successor.blocked_by:
                yield blocker, PlainText(successor.blocked_reason) if successor.blocked_reason else None
            else:
                move_reason = GroupChangesMachine() if on_other_machine else None
                yield blocker, rollout.find_stop_first_reason(facts, successor) or move_reason


def drop_removed_allocations(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Drop the allocations that the desired version does not have. Running ones stay until that version is up."""
    removed = [instance for instance in facts.current.values() if instance.name not in facts.version]
    if not removed:
        return
    # Instances that remain after a failed rollback may still depend on them.
    rollout_done = (
        not facts.pausing
        and facts.held_back.isdisjoint(facts.version)
        and rollout.is_rollout_complete(facts, now)
    )
    if to_drop := tuple(instance for instance in removed if rollout_done or instance.retired):
        yield Drop(RemovedFromVersion(), to_drop)


def retire_left_behind(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the ended instances of a relocating ensemble node so that they move too, unless a user stopped them."""
    if facts.update is not None:
        return  # a task that has completed runs again only if it has changed
    unplaced = (facts.current[name] for name in facts.missing if name in facts.current)
    retired = (instance for instance in unplaced if instance.retired)
    moving_nodes = {instance.node for instance in retired if not facts.is_outdated(instance)}
    moving_nodes -= {instance.node for instance in (*facts.active, *facts.paused.values())}
    ended = (
        instance
        for instance in facts.instances
        if instance.node in moving_nodes and instance.desired is Desired.RUN
    )
    by_completion = group_instances(ended, lambda instance: instance.status is AllocationStatus.COMPLETED)
    for has_completed, instances in by_completion.items():
        yield Retire(GroupMoves(), instances, discards_results=has_completed)
