"""A group runs as a whole. When one copy has to begin anew, all get new instances, which start together."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime

from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, Retire, Stop
from deployments.engine.rules import wording
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.retirement import can_relocate
from deployments.engine.subjects import Instance
from deployments.lifecycle.allocation.rules.recovery import can_group_restart, is_group_backing_off
from deployments.rules.failures import MACHINE_CAUSES, Cause
from deployments.rules.states import AllocationStatus, Interruption


def restart_or_stop_failed_groups(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire a group with a failed copy if it may run again. Otherwise stop its other copies."""
    trial_keys = {instance.key for instance in facts.on_trial} if facts.groups else set()
    for service, names in facts.groups.items():
        replicas = _list_unreplaced_replicas(facts, names)
        if not (ended := [instance for instance in replicas if _has_failed(instance)]):
            continue
        if any(replica.cause == Cause.GPU_FAILED and can_relocate(replica) for replica in replicas):
            continue  # that copy is placed again, and the group follows it
        if any(_is_evicted(replica) for replica in replicas):
            continue  # so is this one, whose peers fail while it still saves its state
        # Copies that have lost a peer fail, too. A cause of the machine is the real one.
        failed = max(ended, key=lambda instance: instance.cause in MACHINE_CAUSES)
        spec, failures = facts.version[failed.name].spec, facts.group_failures.get(service, ())
        # An update judges its own instances, and may go back.
        if failed.key not in trial_keys and can_group_restart(spec, failed.cause, failures, now):
            yield Retire(f"{wording.describe_failure(failed)}; its group starts again", tuple(replicas))
        elif running := tuple(
            instance for instance in replicas if instance.active and instance.key not in trial_keys
        ):
            yield Stop(f"{failed}, a copy of its group, has failed", running)


def retire_incomplete_groups(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the rest of a group once one of its copies is gone, or has yet to run."""
    for service, names in facts.groups.items():
        absent = [name for name in names if _is_absent(facts, name)]
        if not absent:
            continue
        rest = _list_unreplaced_replicas(facts, names)
        if any(instance.retired for name in absent if (instance := facts.current.get(name))):
            rest += _iter_dropped_replicas(facts, service)
        if rest:
            evicted = any(_is_evicted(facts.current[name]) for name in absent if name in facts.current)
            interruption = Interruption.GROUP_EVICTED if evicted else None
            yield Retire(f"its group starts again with {absent[0]}", tuple(rest), interruption)


def list_unstartable_replicas(facts: DeploymentFacts, runnable: Mapping[str, Instance]) -> set[str]:
    """Return the copies of each group that cannot start yet. `runnable` has the new instances that otherwise could."""
    return {
        name
        for names in facts.groups.values()
        if not all(name in runnable and facts.is_prepared(runnable[name]) for name in names)
        for name in names
    }


def list_unplaceable_replicas(facts: DeploymentFacts, leaving: set[str], now: datetime) -> set[str]:
    """Return the copies of each group that pauses after a failure, or has instances that are still `leaving` a node.

    A group gets room in one round or not at all, so that two groups never hold half of a pool each.
    """
    return {
        name
        for service, names in facts.groups.items()
        if not leaving.isdisjoint(facts.list_ensemble_nodes(names))
        or is_group_backing_off(facts.version[names[0]].spec, facts.group_failures.get(service, ()), now)
        for name in names
    }


def _iter_dropped_replicas(facts: DeploymentFacts, service: str) -> Iterator[Instance]:
    """Yield the copies that an update takes from a group. They must not meet the new ones."""
    for name, before in facts.update.other.items() if facts.update else ():
        instance = facts.current.get(name)
        if instance and not instance.retired and before.spec.service == service and name not in facts.version:
            yield instance


def _is_absent(facts: DeploymentFacts, name: str) -> bool:
    instance = facts.current.get(name)
    return name not in facts.held_back if instance is None else instance.retired or instance.new


def _list_unreplaced_replicas(facts: DeploymentFacts, names: tuple[str, ...]) -> list[Instance]:
    """Return the copies that were told to run, and that no update is about to replace anyway."""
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
