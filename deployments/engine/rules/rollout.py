"""The order of an update: whose turn it is, what stands in its way, and how its trial has ended."""

from __future__ import annotations

from collections import Counter
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import DeploymentFacts
from deployments.engine.rules import earlier_releases
from deployments.engine.rules.phases import BESIDE, NEW, WAITING, Phase
from deployments.engine.subjects import Instance
from deployments.rules.failures import CRASHES
from deployments.rules.states import AllocationStatus, Desired, HealthState, TransferState
from deployments.spec.ensemble.model import CONTINUE, AllocationSpec, AllocationType


def list_due_instances(facts: DeploymentFacts, now: datetime) -> list[Instance]:
    """Return the new instances whose turn has come.

    Nothing that works is touched before the whole version is prepared. Then an allocation waits for those on which it
    depends, and copies go a few at a time. One whose instance is retired already waits only for what is on its way.
    """
    new = list(facts.list_in_phase(*WAITING))
    changing = (instance for instance in facts.active if not instance.new and facts.is_outdated(instance))
    if not new or (facts.update is None and not any(changing)):
        return new
    unavailable = _list_unavailable(facts)
    replacing = (instance for instance in new if facts.current.get(instance.name, instance).retired)
    due_instances = [
        instance
        for instance in replacing
        if unavailable.isdisjoint(_list_awaited_dependencies(facts, facts.version[instance.name].spec))
    ]
    if facts.unprepared_nodes or is_move_waiting(facts):
        return due_instances
    trying = (
        instance
        for instance in facts.on_trial
        if instance.desired is Desired.RUN and not _has_delay_elapsed(facts, instance, now)
    )
    busy = Counter(facts.version[instance.name].spec.service for instance in (*due_instances, *trying))
    unsettled = _list_unsettled(facts)
    # A copy that does not work goes first, or one more would be down.
    for instance in sorted(new, key=lambda instance: facts.current.get(instance.name, instance).up):
        spec, before = facts.version[instance.name].spec, facts.current.get(instance.name, instance)
        if before.retired or not unsettled.isdisjoint(_list_awaited_dependencies(facts, spec)):
            continue
        if before is not instance:
            in_progress = busy[spec.service] + _count_abandoned_successors(facts, instance)
            if before.active and 0 < facts.resolve_update_policy(instance.name).parallelism <= in_progress:
                continue
            busy[spec.service] += 1
        due_instances.append(instance)
    return due_instances


def is_move_waiting(facts: DeploymentFacts) -> bool:
    """Say whether a move leaves the old instances alone: its volumes have not caught up, or a task has notice left."""
    if (move := facts.move) is None:
        return False
    tasks = (
        instance
        for instance in facts.active
        if facts.is_misplaced(instance) and instance.name in facts.version
    )
    if move.by_notice and any(
        facts.version[instance.name].spec.type == AllocationType.TASK for instance in tasks
    ):
        return True
    return move.copying in (None, TransferState.COPYING, TransferState.FAILED)


def _has_delay_elapsed(facts: DeploymentFacts, instance: Instance, now: datetime) -> bool:
    """Say whether the next copy of its service may follow an instance."""
    return instance.current and has_passed_trial(
        facts, instance, now, facts.resolve_update_policy(instance.name).delay_s
    )


def _count_abandoned_successors(facts: DeploymentFacts, new: Instance) -> int:
    """Count the successors of a service that the update has given up, and that still run on the machine of `new`.

    Those on other machines do not count, because a lost machine may never confirm their end.
    """
    if (update := facts.update) is None:
        return 0
    later = (instance for instance in facts.list_in_phase(Phase.RETIRING) if instance.round > update.round)
    beside = (
        instance
        for instance in later
        if instance.machine.id == new.machine.id and not facts.is_outdated(instance)
    )
    service = facts.version[new.name].spec.service
    return sum(facts.version[instance.name].spec.service == service for instance in beside)


def _list_unverified(facts: DeploymentFacts) -> set[str]:
    return {
        instance.name
        for instance in facts.on_trial
        if not (instance.up or is_failure_tolerated(facts, instance))
    }


def _list_unavailable(facts: DeploymentFacts) -> set[str]:
    """Return the allocations of which nothing works until a new version is up. A move has no new version to prove."""
    serving = {
        name
        for name, instance in facts.current.items()
        if facts.is_serving(name) and facts.is_outdated(instance)
    }
    return set() if facts.move else _list_unverified(facts) - serving


def _list_unsettled(facts: DeploymentFacts) -> set[str]:
    """Return the allocations that are not yet as the update leaves them, with all that depend on those."""
    unverified = _list_unverified(facts)

    def is_settled(name: str) -> bool:
        instance = facts.current.get(name)
        if name in facts.held_back or (
            instance is not None and instance.desired is Desired.STOP and not instance.paused
        ):
            return True
        if instance is not None and instance.paused:
            return not facts.is_outdated(instance)
        return (
            instance is not None
            and instance.desired is Desired.RUN
            and not (facts.is_outdated(instance) or name in unverified)
        )

    unsettled = {name for name in facts.version if not is_settled(name)}
    awaited = {
        name: _list_awaited_dependencies(facts, desired.spec) for name, desired in facts.version.items()
    }
    while more := {name for name, others in awaited.items() if name not in unsettled and unsettled & others}:
        unsettled |= more
    return unsettled


def _list_awaited_dependencies(facts: DeploymentFacts, spec: AllocationSpec) -> set[str]:
    """Return the dependencies that have to be settled before the turn of an allocation.

    One whose successor meets the condition without being ready is left out: it may need this allocation to get ready.
    """
    if not spec.wait_for:
        return set(spec.depends_on)
    early = (
        instance
        for instance in facts.on_trial
        if instance.status is AllocationStatus.RUNNING and not instance.ready
    )
    return set(spec.depends_on) - {
        instance.name for instance in early if instance.meets_condition(spec.wait_for.get(instance.name))
    }


def find_stop_first_reason(facts: DeploymentFacts, new: Instance) -> str:
    """Return why a new instance cannot run beside the one that it replaces, or ""."""
    if facts.update is None:
        return "no update watches it"
    if facts.move and facts.move.volumes:
        return "the volumes are copied in between"
    version_reason = facts.version[new.name].gap(back=facts.update.back)
    return (
        earlier_releases.find_stop_first_reason(facts, new)
        or version_reason
        or (new.gap if new.name in new.in_way else "")
    )


def list_blocking_instances(facts: DeploymentFacts, new: Instance) -> list[Instance]:
    """Return the instances that have to end before a new one runs."""
    others = facts.dispatched
    # Names reach no other machine, so an ensemble node changes its machine as a whole.
    elsewhere = [
        instance for instance in others if instance.node == new.node and instance.machine.id != new.machine.id
    ]
    together = any(instance.name != new.name for instance in elsewhere)

    def is_blocking(instance: Instance) -> bool:
        if (
            facts.move
            and facts.move.volumes
            and new.node in facts.move.origins
            and facts.is_misplaced(instance)
        ):
            return True
        if instance.name == new.name and (
            instance.phase not in (Phase.SERVING, Phase.RESUMING) or find_stop_first_reason(facts, new)
        ):
            return True
        return facts.is_outdated(instance) and (
            instance.name in new.in_way or (together and instance in elsewhere)
        )

    return [instance for instance in others if is_blocking(instance)]


def has_failed(facts: DeploymentFacts, instance: Instance) -> bool:
    """Say whether an instance on trial will not get ready.

    Unless it is monitored, a service may crash once, as one does that finds another not ready yet.
    """
    if not instance.active:
        return not instance.up
    if facts.resolve_update_policy(instance.name).monitor_s:
        crashed = instance.status is AllocationStatus.PENDING and instance.cause in CRASHES
        if crashed or instance.early_ends:
            return True
    return instance.early_ends >= NUMBERS.update_early_ends_max or instance.health == HealthState.UNHEALTHY


def is_failure_tolerated(facts: DeploymentFacts, instance: Instance) -> bool:
    """Say whether an instance has failed after its start, and the update goes on all the same.

    One that has ended for good does not take the place of an instance that works.
    """
    if (
        instance.new
        or not has_failed(facts, instance)
        or (instance.phase is Phase.ENDED_BESIDE and facts.is_serving(instance.name))
    ):
        return False
    policy, service = facts.resolve_update_policy(instance.name), facts.version[instance.name].spec.service
    replicas = {name for name, wanted in facts.version.items() if wanted.spec.service == service}
    failures = sum(has_failed(facts, other) for other in facts.on_trial if other.name in replicas)
    return policy.failure_action == CONTINUE or failures / len(replicas) <= policy.max_failure_ratio


def has_passed_trial(facts: DeploymentFacts, instance: Instance, now: datetime, for_s: float = 0.0) -> bool:
    """Say whether an instance on trial has been up for some time, or need not be."""
    long_enough = (
        not for_s
        or instance.up_at is None
        or not instance.live
        or now >= instance.up_at + timedelta(seconds=for_s)
    )
    return (instance.up and long_enough) or is_failure_tolerated(facts, instance)


def compute_monitoring_s(facts: DeploymentFacts, instance: Instance) -> float:
    """Return how long an instance has to stay up before its update ends."""
    return max(
        facts.resolve_update_policy(instance.name).monitor_s,
        earlier_releases.compute_min_monitoring_s(facts, instance),
    )


def is_rollout_complete(facts: DeploymentFacts, now: datetime) -> bool:
    """Say whether all that is not held back has been replaced, and works."""
    if facts.missing or facts.list_in_phase(*NEW, *BESIDE):
        return False
    return all(
        has_passed_trial(facts, instance, now, compute_monitoring_s(facts, instance))
        for instance in facts.on_trial
    )
