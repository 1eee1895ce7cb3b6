"""Takes new instances from reserved capacity to running, and resumes ended instances."""

import math
from collections.abc import Iterator, Mapping
from datetime import datetime

from capabilities.rules.statements import Statement
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import (
    Action,
    Prepare,
    Resume,
    Retire,
    RunBeside,
    Start,
    StopPredecessors,
    SwitchOver,
    WriteOff,
)
from deployments.engine.rules import replica_groups, rollout
from deployments.engine.rules.batches import group_by_reason, group_instances
from deployments.engine.rules.phases import BESIDE, WAITING, Phase
from deployments.engine.subjects import Instance
from deployments.rules.failures import Cause
from deployments.rules.states import RESTORED_BY_NODE, AllocationStatus, Desired, TransferState
from deployments.statements.replacement import SuccessorPrepared, SuccessorStarts, SuccessorUp
from deployments.statements.steps import (
    DependenciesReady,
    DependencyNeverReady,
    NoDependencies,
    NothingInTheWay,
    PredecessorsEnded,
    PredecessorsServe,
    PredecessorsStillRun,
    ResumeRequested,
    SuccessorsPassedTrial,
    WaitsForOthers,
)


def resume_ended_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Start ended instances again on their machines.

    A local instance reserves its capacity at once, and its node waits for its dependencies. A provider does not
    know the dependencies on other ensemble nodes, so a remote instance is resumed only once those are met.
    """
    waiting: set[str] = set()
    ended = facts.list_in_phase(Phase.RESUMING)
    # Instances are sorted by level, so each dependency is visited before its dependents.
    for instance in ended:
        unmet_dependencies = (
            name for name in list_unmet_far_dependencies(facts, instance) if facts.is_serving(name)
        )
        if instance.site and (
            any(unmet_dependencies) or not waiting.isdisjoint(_get_dependencies(facts, instance))
        ):
            waiting.add(instance.name)
    if resuming := tuple(instance for instance in ended if instance.name not in waiting):
        yield Resume(ResumeRequested(), resuming)


def promote_new_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Let new instances run once they are due and nothing blocks them. Until then, prepare them."""
    candidates = list(facts.list_in_phase(*WAITING))
    if not candidates:
        return
    # Held instances wait for the private network, and for all commits: one refusal would undo their round.
    all_committed = all(
        facts.is_confirmed(instance) for instance in candidates if instance.phase is Phase.HELD
    )
    if facts.unlinked or not all_committed:
        candidates = [instance for instance in candidates if instance.phase is Phase.STANDING_BY]
    runnable = [] if facts.predecessors else _list_runnable(facts, candidates, now)
    replaced = tuple(facts.paused[instance.name] for instance in runnable if instance.name in facts.paused)
    if replaced:
        yield Retire(SuccessorStarts(), replaced)
    by_runs_beside = group_instances(
        runnable, lambda instance: not instance.current and facts.is_serving(instance.name)
    )
    for runs_beside, instances in by_runs_beside.items():
        if runs_beside:
            yield RunBeside(PredecessorsServe(), instances)
        else:
            yield SwitchOver(NothingInTheWay(), instances)
    runnable_keys = {instance.key for instance in runnable}
    held = tuple(
        instance
        for instance in candidates
        if instance.key not in runnable_keys and instance.phase is Phase.HELD
    )
    if held:
        replacing = facts.predecessors or not all(instance.current for instance in held)
        yield Prepare(PredecessorsStillRun() if replacing else WaitsForOthers(), held)
    if not facts.unprepared_nodes and any(not predecessor.stopping for predecessor in facts.predecessors):
        yield StopPredecessors(SuccessorPrepared())


def _list_runnable(facts: DeploymentFacts, candidates: list[Instance], now: datetime) -> list[Instance]:
    """Return the new instances that may run now."""
    due_keys = {instance.key for instance in rollout.list_due_instances(facts, now)}
    waiting = {
        instance.name
        for instance in candidates
        if instance.key not in due_keys
        or _is_preparing(facts, instance)
        or list_unmet_far_dependencies(facts, instance)
        or rollout.list_blocking_instances(facts, instance)
    }
    # A waiting instance blocks its dependents and its replica group, which may block others in turn.
    while True:
        runnable = {instance.name: instance for instance in candidates if instance.name not in waiting}
        unavailable = {name for name in waiting if not facts.is_serving(name)}
        blocked = {
            name
            for name, instance in runnable.items()
            if not unavailable.isdisjoint(_get_dependencies(facts, instance))
        }
        blocked |= replica_groups.list_unstartable_replicas(facts, runnable) & runnable.keys()
        if not blocked:
            return list(runnable.values())
        waiting |= blocked


def _is_preparing(facts: DeploymentFacts, instance: Instance) -> bool:
    """Return whether a new instance still waits for its preparation, its volumes or a checkpoint."""
    if not facts.is_prepared(instance):
        if instance.phase is Phase.STANDING_BY:
            return True  # a worker is preparing it, and must finish even if nothing else blocks the start
        if instance.name in facts.paused:
            return True  # the paused container is removed only once its successor has its image
    move = facts.move
    if move and instance.node in move.origins and move.copying is not TransferState.DONE:
        return True
    return instance.node in facts.recoveries or _awaits_checkpoint(facts, instance)


def _awaits_checkpoint(facts: DeploymentFacts, instance: Instance) -> bool:
    """Return whether a job's results are not on this site yet, and its new node cannot restore them itself."""
    predecessor = facts.due_checkpoints.get(instance.name)
    if predecessor is None or instance.resume is None:
        return False
    if instance.site and facts.launching:
        return True  # the provider may have pruned the job since it ended
    return (
        predecessor.machine != instance.machine
        or not {predecessor.resume, instance.resume} <= RESTORED_BY_NODE
    )


def list_unmet_far_dependencies(facts: DeploymentFacts, instance: Instance) -> list[str]:
    """Return the dependencies on other ensemble nodes whose conditions are not met yet.

    A provider does not know them, so the orchestrator waits for them before it dispatches the instance.
    """

    def is_met(name: str) -> bool:
        dependency = facts.current.get(name)
        if dependency is None or dependency.retired or dependency.new or dependency.phase is Phase.RESUMING:
            return False
        # An ended dependency only blocks instances that were placed in the same round.
        same_round = dependency.round == instance.round
        if dependency.status is AllocationStatus.FAILED:
            return not same_round
        if not dependency.live and not same_round:
            return True
        return dependency.meets_condition(_get_wait_conditions(facts, instance).get(name))

    desired = facts.version.get(instance.name)
    if desired is None or facts.job is not None:
        return []
    return [name for name in desired.far if name not in facts.held_back and not is_met(name)]


def switch_to_successors(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Make a successor the current instance once it is up, or once the predecessor beside it has ended."""
    candidates = facts.list_in_phase(*BESIDE)
    successors = tuple(
        instance
        for instance in candidates
        if rollout.has_passed_trial(facts, instance, now) or not facts.is_serving(instance.name)
    )
    names = (instance.name for instance in successors)
    predecessors = tuple(
        facts.current[name] for name in names if facts.is_serving(name) or name in facts.paused
    )
    if predecessors:
        yield Retire(SuccessorUp(), predecessors)
    if successors:
        yield SwitchOver(SuccessorsPassedTrial() if predecessors else PredecessorsEnded(), successors)


def start_local_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Start the instances of this site level by level. Each site orders its own.

    An instance with `wait_for` waits only for its own dependencies.
    """
    local = [instance for instance in facts.list_in_phase(Phase.BESIDE, Phase.SERVING) if not instance.site]
    if all(instance.begun for instance in local) or facts.predecessors or has_unconfirmed_commit(facts):
        return
    unstarted = [instance for instance in local if not instance.begun]
    unstartable = group_by_reason(unstarted, lambda instance: _find_failed_dependency(facts, instance))
    if unstartable:
        for reason, instances in unstartable.items():
            yield WriteOff(reason, instances, Cause.DEPENDENCY_FAILED)
        return
    unready = [
        instance
        for instance in local
        if instance.current and not instance.ready and instance.name not in facts.unwaited.names
    ]
    undispatched = {
        instance.name for instance in facts.list_in_phase(*WAITING) if not facts.is_serving(instance.name)
    }
    unready_by_name = {instance.name: instance for instance in unready}
    stopping = {instance.name for instance in facts.list_in_phase(Phase.RETIRING)}
    # Levels only order the launch. After it, an instance waits for nothing but its own dependencies.
    max_level = min(instance.level for instance in (*unready, *unstarted)) if facts.launching else math.inf

    def must_wait(instance: Instance) -> bool:
        # A provider may receive an instance while the one that it replaces is still stopping.
        if not stopping.isdisjoint((instance.name, *instance.blocked_by)):
            return True
        conditions = _get_wait_conditions(facts, instance)
        if instance.level > max_level and not conditions:
            return True
        for name in _get_dependencies(facts, instance):
            if name in undispatched:
                return True
            if name in unready_by_name and not unready_by_name[name].meets_condition(conditions.get(name)):
                return True
        return False

    if startable := tuple(instance for instance in unstarted if not must_wait(instance)):
        is_first_level = max_level == 0 and all(instance.level == 0 for instance in startable)
        yield Start(NoDependencies() if is_first_level else DependenciesReady(), startable)


def has_unconfirmed_commit(facts: DeploymentFacts) -> bool:
    """Return whether a site of this launch may still refuse, which would undo the round."""
    return facts.launching and any(
        instance.round == facts.round and instance.desired is Desired.RUN and not facts.is_confirmed(instance)
        for instance in facts.live
        if instance.site and not instance.begun and instance.status is AllocationStatus.PENDING
    )


def _get_dependencies(facts: DeploymentFacts, instance: Instance) -> tuple[str, ...]:
    desired = facts.version.get(instance.name)
    return desired.spec.depends_on if desired else ()


def _get_wait_conditions(facts: DeploymentFacts, instance: Instance) -> Mapping[str, str]:
    desired = facts.version.get(instance.name)
    return desired.spec.wait_for if desired else {}


def _find_failed_dependency(facts: DeploymentFacts, instance: Instance) -> Statement | None:
    """Name a dependency from the instance's own round that will never be ready, or return None."""
    for name in _get_dependencies(facts, instance):
        dependency = facts.current.get(name)
        if dependency is None or dependency.round != instance.round or dependency.active:
            continue
        condition = _get_wait_conditions(facts, instance).get(name)
        if dependency.status is AllocationStatus.FAILED or not dependency.meets_condition(condition):
            return DependencyNeverReady(name, has_failed=dependency.ready)
    return None
