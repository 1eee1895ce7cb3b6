"""Runs a replica group as a unit. If one replica must restart, all get new instances, which start together."""

from collections.abc import Iterator, Mapping
from datetime import datetime

from deployments.allocations.rules.recovery import can_group_restart, is_group_backing_off
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, Retire, Stop
from deployments.engine.rules import wording
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.retirement import can_relocate
from deployments.engine.subjects import Instance
from deployments.rules.failures import MACHINE_CAUSES, Cause
from deployments.rules.states import AllocationStatus, Interruption
from deployments.statements.replacement import ReplicaFailed, ReplicasRestartAfterFailure, ReplicasRestartWith


def restart_or_stop_failed_groups(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire a group with a failed replica if it may restart. Otherwise stop its other replicas."""
    trial_keys = {instance.key for instance in facts.on_trial} if facts.groups else set()
    for service, names in facts.groups.items():
        replicas = _list_unreplaced_replicas(facts, names)
        failed_replicas = [replica for replica in replicas if _has_failed(replica)]
        if not failed_replicas:
            continue
        if any(replica.cause == Cause.GPU_FAILED and can_relocate(replica) for replica in replicas):
            continue  # that replica is placed again, and `retire_incomplete_groups` restarts the others
        if any(_is_evicted(replica) for replica in replicas):
            continue  # the same; its peers fail while it is still saving its state
        # Replicas also fail when they lose a peer, so a machine failure is taken as the root cause.
        first_failure = max(failed_replicas, key=lambda instance: instance.cause in MACHINE_CAUSES)
        spec = facts.version[first_failure.name].spec
        failure_times = facts.group_failures.get(service, ())
        # A failure of an update's new instance is left to the update, which may roll back.
        if first_failure.key not in trial_keys and can_group_restart(
            spec, first_failure.cause, failure_times, now
        ):
            yield Retire(ReplicasRestartAfterFailure(wording.explain_failure(first_failure)), tuple(replicas))
        elif running := tuple(
            instance for instance in replicas if instance.active and instance.key not in trial_keys
        ):
            yield Stop(ReplicaFailed(first_failure.name), running)


def retire_incomplete_groups(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the rest of a group if one of its replicas is retired or has not been dispatched yet."""
    for service, names in facts.groups.items():
        absent = [name for name in names if _is_absent(facts, name)]
        if not absent:
            continue
        absent_instances = [facts.current[name] for name in absent if name in facts.current]
        to_retire = _list_unreplaced_replicas(facts, names)
        if any(instance.retired for instance in absent_instances):
            to_retire += _iter_dropped_replicas(facts, service)
        if to_retire:
            evicted = any(_is_evicted(instance) for instance in absent_instances)
            interruption = Interruption.GROUP_EVICTED if evicted else None
            yield Retire(ReplicasRestartWith(absent[0]), tuple(to_retire), interruption)


def list_unstartable_replicas(facts: DeploymentFacts, runnable: Mapping[str, Instance]) -> set[str]:
    """Return the replicas of each group in which some replica is not both `runnable` and prepared."""
    unstartable: set[str] = set()
    for names in facts.groups.values():
        if not all(name in runnable and facts.is_prepared(runnable[name]) for name in names):
            unstartable.update(names)
    return unstartable


def list_unplaceable_replicas(facts: DeploymentFacts, stopping_nodes: set[str], now: datetime) -> set[str]:
    """Return the replicas of each group that is backing off after a failure, or whose old instances are stopping.

    A group gets its capacity in one round or not at all. Otherwise two groups could each hold half of a pool.
    """
    unplaceable: set[str] = set()
    for service, names in facts.groups.items():
        is_stopping = not stopping_nodes.isdisjoint(facts.list_ensemble_nodes(names))
        failure_times = facts.group_failures.get(service, ())
        if is_stopping or is_group_backing_off(facts.version[names[0]].spec, failure_times, now):
            unplaceable.update(names)
    return unplaceable


def _iter_dropped_replicas(facts: DeploymentFacts, service: str) -> Iterator[Instance]:
    """Yield the replicas that an update removes from a group. They must stop before the new ones start."""
    if facts.update is None:
        return
    for name, former in facts.update.other.items():
        is_dropped = former.spec.service == service and name not in facts.version
        instance = facts.current.get(name)
        if is_dropped and instance and not instance.retired:
            yield instance


def _is_absent(facts: DeploymentFacts, name: str) -> bool:
    instance = facts.current.get(name)
    if instance is None:
        return name not in facts.held_back
    return instance.retired or instance.new


def _list_unreplaced_replicas(facts: DeploymentFacts, names: tuple[str, ...]) -> list[Instance]:
    """Return the dispatched replicas, except those that an update is about to replace."""
    dispatched = (
        instance
        for name in names
        if (instance := facts.current.get(name)) and not (instance.new or instance.retired)
    )
    return [
        instance
        for instance in dispatched
        if not facts.is_outdated(instance) or instance.name in facts.held_back
    ]


def _is_evicted(instance: Instance) -> bool:
    leaves = instance.live or instance.retired or can_relocate(instance)
    return leaves and instance.interruption is Interruption.EVICTED


def _has_failed(instance: Instance) -> bool:
    return (
        instance.phase is Phase.ENDED
        and instance.status is AllocationStatus.FAILED
        and not can_relocate(instance)
    )
