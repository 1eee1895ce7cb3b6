"""The way of an instance from holding room to running, and its start after an end."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from datetime import datetime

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
from deployments.engine.rules import earlier_releases, replica_groups, rollout
from deployments.engine.rules.batches import group_instances
from deployments.engine.rules.phases import BESIDE, WAITING, Phase
from deployments.engine.subjects import Instance
from deployments.rules.failures import Cause
from deployments.rules.states import AllocationStatus, Desired, TransferState


def resume_ended_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Start ended instances again where they were.

    One of this site takes its room at once, and its node waits for its conditions. Another site does not know those
    on other ensemble nodes, so it hears of the wish only when they hold.
    """
    waiting: set[str] = set()
    ended = facts.list_in_phase(Phase.RESUMING)
    for instance in ended:
        coming = (name for name in list_unmet_far_dependencies(facts, instance) if facts.is_serving(name))
        if instance.site and (any(coming) or not waiting.isdisjoint(_get_dependencies(facts, instance))):
            waiting.add(instance.name)
    if resuming := tuple(instance for instance in ended if instance.name not in waiting):
        yield Resume("somebody has asked for it", resuming)


def promote_new_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Let new instances run when it is their turn, and nothing is in their way. Until then they stand by."""
    new = list(facts.list_in_phase(*WAITING))
    if not new:
        return
    if facts.unlinked or not all(
        facts.is_confirmed(instance) for instance in new if instance.phase is Phase.HELD
    ):
        new = [instance for instance in new if instance.phase is Phase.STANDING_BY]
    runnable = [] if facts.predecessors else _list_runnable(facts, new, now)
    if replaced := tuple(
        facts.paused[instance.name] for instance in runnable if instance.name in facts.paused
    ):
        yield Retire("the new one starts", replaced)
    for beside, instances in group_instances(
        runnable, lambda instance: not instance.current and facts.is_serving(instance.name)
    ).items():
        if beside:
            yield RunBeside("what they replace serves until they are up", instances)
        else:
            yield SwitchOver("their room is committed, and nothing is in their way", instances)
    keys = {instance.key for instance in runnable}
    if held := tuple(
        instance for instance in new if instance.key not in keys and instance.phase is Phase.HELD
    ):
        replacing = facts.predecessors or not all(instance.current for instance in held)
        yield Prepare("what they replace still runs" if replacing else "they wait for others", held)
    if not facts.unprepared_nodes and any(not predecessor.stopping for predecessor in facts.predecessors):
        yield StopPredecessors(earlier_releases.describe_unprepared_sites(facts) or "the new one is prepared")


def _list_runnable(facts: DeploymentFacts, new: list[Instance], now: datetime) -> list[Instance]:
    """Return the new instances that may run now."""
    due = {instance.key for instance in rollout.list_due_instances(facts, now)}
    waiting: set[str] = set()
    move = facts.move
    for instance in new:
        # A worker is at one that is being prepared, so it starts only afterwards, even if its way is free by now.
        preparing = instance.phase is Phase.STANDING_BY and not facts.is_prepared(instance)
        preparing |= bool(move and instance.node in move.origins and move.copying is not TransferState.DONE)
        preparing |= instance.node in facts.recoveries or instance.name in facts.due_checkpoints
        # A paused container goes only for a successor that has got its image.
        preparing |= instance.name in facts.paused and not facts.is_prepared(instance)
        if (
            instance.key not in due
            or preparing
            or list_unmet_far_dependencies(facts, instance)
            or rollout.list_blocking_instances(facts, instance)
        ):
            waiting.add(instance.name)
    while True:
        runnable = {instance.name: instance for instance in new if instance.name not in waiting}
        absent = {name for name in waiting if not facts.is_serving(name)}
        more = {
            name
            for name, instance in runnable.items()
            if not absent.isdisjoint(_get_dependencies(facts, instance))
        }
        if not (more := more | (replica_groups.list_unstartable_replicas(facts, runnable) & runnable.keys())):
            return list(runnable.values())
        waiting |= more


def list_unmet_far_dependencies(facts: DeploymentFacts, instance: Instance) -> list[str]:
    """Return the dependencies on other ensemble nodes whose conditions do not hold yet.

    A provider does not know them, so the orchestrator waits for them before it tells the instance to run.
    """

    def is_met(name: str) -> bool:
        dependency = facts.current.get(name)
        if dependency is None or dependency.retired or dependency.new or dependency.phase is Phase.RESUMING:
            return False
        if dependency.status is AllocationStatus.FAILED:
            return dependency.round != instance.round
        return dependency.meets_condition(_get_wait_conditions(facts, instance).get(name)) or not (
            dependency.live or dependency.round == instance.round
        )

    wanted = facts.version.get(instance.name)
    far = wanted.far if wanted and facts.job is None else ()
    return [name for name in far if name not in facts.held_back and not is_met(name)]


def switch_to_successors(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Let an instance that runs beside another take its place, once it is up or the other has ended."""
    beside = facts.list_in_phase(*BESIDE)
    taking = tuple(
        instance
        for instance in beside
        if rollout.has_passed_trial(facts, instance, now) or not facts.is_serving(instance.name)
    )
    names = (instance.name for instance in taking)
    if before := tuple(
        facts.current[name] for name in names if facts.is_serving(name) or name in facts.paused
    ):
        yield Retire("the new one is up", before)
    if taking:
        yield SwitchOver("they are up" if before else "what they replace has ended", taking)


def start_local_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Start the instances of this site level by level. Each site orders its own.

    An instance with `wait_for` waits only for its own dependencies.
    """
    local = [instance for instance in facts.list_in_phase(Phase.BESIDE, Phase.SERVING) if not instance.site]
    if all(instance.begun for instance in local) or facts.predecessors or has_unconfirmed_commit(facts):
        return
    unstarted = [instance for instance in local if not instance.begun]
    doomed = group_instances(unstarted, lambda instance: _describe_failed_dependency(facts, instance))
    doomed.pop("", None)
    if doomed:
        yield from (
            WriteOff(reason, instances, Cause.DEPENDENCY_FAILED) for reason, instances in doomed.items()
        )
        return
    unready = [
        instance
        for instance in local
        if instance.current and not instance.ready and instance.name not in facts.unwaited.names
    ]
    coming = {
        instance.name for instance in facts.list_in_phase(*WAITING) if not facts.is_serving(instance.name)
    }
    awaited = {instance.name: instance for instance in unready}

    def must_wait(instance: Instance) -> bool:
        conditions = _get_wait_conditions(facts, instance)
        return (instance.level > level and not conditions) or any(
            name in coming or (name in awaited and not awaited[name].meets_condition(conditions.get(name)))
            for name in _get_dependencies(facts, instance)
        )

    # A provider may be told to run an instance that replaces one which is still stopping.
    leaving = {instance.name for instance in facts.list_in_phase(Phase.RETIRING)}
    # After the launch, what runs beside an instance has nothing to do with its level.
    level = min(instance.level for instance in (*unready, *unstarted)) if facts.launching else math.inf
    if startable := tuple(
        instance
        for instance in unstarted
        if leaving.isdisjoint((instance.name, *instance.in_way)) and not must_wait(instance)
    ):
        depend = level or any(instance.level for instance in startable)
        yield Start("what they depend on is ready" if depend else "they depend on nothing", startable)


def has_unconfirmed_commit(facts: DeploymentFacts) -> bool:
    """Say whether a site of this launch may still refuse, which would undo the round."""
    return facts.launching and any(
        instance.round == facts.round and instance.desired is Desired.RUN and not facts.is_confirmed(instance)
        for instance in facts.live
        if instance.site and not instance.begun and instance.status is AllocationStatus.PENDING
    )


def _get_dependencies(facts: DeploymentFacts, instance: Instance) -> tuple[str, ...]:
    wanted = facts.version.get(instance.name)
    return wanted.spec.depends_on if wanted else ()


def _get_wait_conditions(facts: DeploymentFacts, instance: Instance) -> Mapping[str, str]:
    wanted = facts.version.get(instance.name)
    return wanted.spec.wait_for if wanted else {}


def _describe_failed_dependency(facts: DeploymentFacts, instance: Instance) -> str:
    """Return which dependency, placed together with an instance, will never be ready; "" if none."""
    for name in _get_dependencies(facts, instance):
        dependency = facts.current.get(name)
        if dependency is None or dependency.round != instance.round or dependency.active:
            continue
        if dependency.status is AllocationStatus.FAILED or not dependency.meets_condition(
            _get_wait_conditions(facts, instance).get(name)
        ):
            return (
                f"it depends on {dependency}, which has {'failed' if dependency.ready else 'not completed'}"
            )
    return ""
