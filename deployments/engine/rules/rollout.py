"""The order of a rolling update: which new instances are due, what blocks them, and whether they succeed.

An instance is *on trial* if the update has placed it. The update succeeds once all such instances are up.
"""

from collections import Counter
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import PlainText, Statement
from deployments.engine.facts import DeploymentFacts
from deployments.engine.rules.phases import BESIDE, NEW, WAITING, Phase
from deployments.engine.subjects import Instance
from deployments.ensemble.model import CONTINUE, AllocationSpec, AllocationType
from deployments.rules.failures import CRASHES
from deployments.rules.states import AllocationStatus, Desired, HealthState, TransferState
from deployments.statements.replacement import NoUpdateWatches, VolumesCopiedBetween


def list_due_instances(facts: DeploymentFacts, now: datetime) -> list[Instance]:
    """Return the new instances that the rollout order allows to start.

    No running instance is replaced before the whole version is prepared. After that, an allocation waits for its
    dependencies, and replicas are replaced `parallelism` at a time. An allocation whose old instance is already
    retired waits only for dependencies that are unavailable.
    """
    waiting = list(facts.list_in_phase(*WAITING))
    outdated = (instance for instance in facts.active if not instance.new and facts.is_outdated(instance))
    if not waiting or (facts.update is None and not any(outdated)):
        return waiting
    unavailable = _list_unavailable(facts)
    replacing_retired = (
        instance for instance in waiting if facts.current.get(instance.name, instance).retired
    )
    due_instances = [
        instance
        for instance in replacing_retired
        if unavailable.isdisjoint(_list_awaited_dependencies(facts, facts.version[instance.name].spec))
    ]
    if facts.unprepared_nodes or is_move_waiting(facts):
        return due_instances
    starting = (
        instance
        for instance in facts.on_trial
        if instance.desired is Desired.RUN and not _has_delay_elapsed(facts, instance, now)
    )
    starting_by_service = Counter(
        facts.version[instance.name].spec.service for instance in (*due_instances, *starting)
    )
    unsettled = _list_unsettled(facts)
    # Replicas that are down come first, so that the update does not take down an additional one.
    for instance in sorted(waiting, key=lambda instance: facts.current.get(instance.name, instance).up):
        spec = facts.version[instance.name].spec
        predecessor = facts.current.get(instance.name, instance)
        if predecessor.retired or not unsettled.isdisjoint(_list_awaited_dependencies(facts, spec)):
            continue
        if predecessor is not instance:
            in_progress = starting_by_service[spec.service] + _count_abandoned_successors(facts, instance)
            parallelism = facts.resolve_update_policy(instance.name).parallelism  # 0 means unlimited
            if predecessor.active and 0 < parallelism <= in_progress:
                continue
            starting_by_service[spec.service] += 1
        due_instances.append(instance)
    return due_instances


def is_move_waiting(facts: DeploymentFacts) -> bool:
    """Return whether a move must leave the old instances running.

    That is the case until the volume copies have caught up, and while a task can use the rest of its notice period.
    """
    if (move := facts.move) is None:
        return False
    misplaced = (
        instance
        for instance in facts.active
        if facts.is_misplaced(instance) and instance.name in facts.version
    )
    if (
        move.by_notice
        and not move.from_copy
        and any(facts.version[instance.name].spec.type == AllocationType.TASK for instance in misplaced)
    ):
        return True
    return move.copying in (None, TransferState.COPYING, TransferState.FAILED)


def _has_delay_elapsed(facts: DeploymentFacts, instance: Instance, now: datetime) -> bool:
    """Return whether an instance has been up for the update's `delay`, so that the next replica may start."""
    return instance.current and has_passed_trial(
        facts, instance, now, facts.resolve_update_policy(instance.name).delay_s
    )


def _count_abandoned_successors(facts: DeploymentFacts, new: Instance) -> int:
    """Count the retired successors of a service that are still stopping on the machine of `new`.

    Those on other machines do not count, because a lost machine may never confirm that they have stopped.
    """
    if (update := facts.update) is None:
        return 0
    abandoned = (
        instance for instance in facts.list_in_phase(Phase.RETIRING) if instance.round > update.round
    )
    on_same_machine = (
        instance
        for instance in abandoned
        if instance.machine.id == new.machine.id and not facts.is_outdated(instance)
    )
    service = facts.version[new.name].spec.service
    return sum(facts.version[instance.name].spec.service == service for instance in on_same_machine)


def _list_unverified(facts: DeploymentFacts) -> set[str]:
    return {
        instance.name
        for instance in facts.on_trial
        if not (instance.up or is_failure_tolerated(facts, instance))
    }


def _list_unavailable(facts: DeploymentFacts) -> set[str]:
    """Return the allocations that have no working instance until their new version is up."""
    if facts.move:
        return set()  # a move has no new version to verify
    serving = {
        name
        for name, instance in facts.current.items()
        if facts.is_serving(name) and facts.is_outdated(instance)
    }
    return _list_unverified(facts) - serving


def _list_unsettled(facts: DeploymentFacts) -> set[str]:
    """Return the allocations that the update has not finished, and all that depend on them, even indirectly."""
    unverified = _list_unverified(facts)

    def is_settled(name: str) -> bool:
        if name in facts.held_back:
            return True
        instance = facts.current.get(name)
        if instance is None:
            return False
        if instance.paused:
            return not facts.is_outdated(instance)
        if instance.desired is Desired.STOP:
            return True
        return instance.desired is Desired.RUN and not facts.is_outdated(instance) and name not in unverified

    unsettled = {name for name in facts.version if not is_settled(name)}
    awaited = {
        name: _list_awaited_dependencies(facts, desired.spec) for name, desired in facts.version.items()
    }
    while True:
        dependents = {name for name, dependencies in awaited.items() if unsettled & dependencies}
        if dependents <= unsettled:
            return unsettled
        unsettled |= dependents


def _list_awaited_dependencies(facts: DeploymentFacts, spec: AllocationSpec) -> set[str]:
    """Return the dependencies that the update must finish before an allocation is due.

    A dependency is left out if its new instance meets the `wait_for` condition without being ready. It may need
    this allocation to become ready, and waiting would deadlock.
    """
    if not spec.wait_for:
        return set(spec.depends_on)
    unready = (
        instance
        for instance in facts.on_trial
        if instance.status is AllocationStatus.RUNNING and not instance.ready
    )
    satisfied = {
        instance.name for instance in unready if instance.meets_condition(spec.wait_for.get(instance.name))
    }
    return set(spec.depends_on) - satisfied


def find_stop_first_reason(facts: DeploymentFacts, new: Instance) -> Statement | None:
    """Return why a new instance cannot run beside the one that it replaces, or None."""
    if facts.update is None:
        return NoUpdateWatches()
    if facts.move and facts.move.volumes:
        return VolumesCopiedBetween()
    version_reason = facts.version[new.name].gap(back=facts.update.back)
    machine_reason = new.blocked_reason if new.name in new.blocked_by else ""
    text = version_reason or machine_reason
    return PlainText(text) if text else None


def list_blocking_instances(facts: DeploymentFacts, new: Instance) -> list[Instance]:
    """Return the instances that must stop before a new instance can run."""
    # An ensemble node changes its machine as a whole, so that its allocations can resolve each other's names.
    on_old_machine = [
        instance
        for instance in facts.dispatched
        if instance.node == new.node and instance.machine.id != new.machine.id
    ]
    moves_with_others = any(instance.name != new.name for instance in on_old_machine)
    moves_volumes = facts.move is not None and facts.move.volumes and new.node in facts.move.origins

    def is_blocking(instance: Instance) -> bool:
        if moves_volumes and facts.is_misplaced(instance):
            return True  # the last copy pass needs all writers stopped
        if instance.name == new.name:
            is_serving = instance.phase in (Phase.SERVING, Phase.RESUMING)
            if not is_serving or find_stop_first_reason(facts, new):
                return True
        if not facts.is_outdated(instance):
            return False
        return instance.name in new.blocked_by or (moves_with_others and instance in on_old_machine)

    return [instance for instance in facts.dispatched if is_blocking(instance)]


def has_failed(facts: DeploymentFacts, instance: Instance) -> bool:
    """Return whether an instance on trial counts as failed.

    Without `monitor`, a service may crash once, for example because another service is not ready yet.
    """
    if not instance.active:
        return not instance.up
    if facts.resolve_update_policy(instance.name).monitor_s:
        crashed = instance.status is AllocationStatus.PENDING and instance.cause in CRASHES
        if crashed or instance.early_ends:
            return True
    return instance.early_ends >= NUMBERS.update_early_ends_max or instance.health == HealthState.UNHEALTHY


def is_failure_tolerated(facts: DeploymentFacts, instance: Instance) -> bool:
    """Return whether an instance has failed after its start, but the update policy allows continuing."""
    if instance.new or not has_failed(facts, instance):
        return False
    if instance.phase is Phase.ENDED_BESIDE and facts.is_serving(instance.name):
        return False  # an ended successor must not replace a working instance
    policy = facts.resolve_update_policy(instance.name)
    service = facts.version[instance.name].spec.service
    replicas = {name for name, desired in facts.version.items() if desired.spec.service == service}
    failed_count = sum(has_failed(facts, other) for other in facts.on_trial if other.name in replicas)
    return policy.failure_action == CONTINUE or failed_count / len(replicas) <= policy.max_failure_ratio


def has_passed_trial(facts: DeploymentFacts, instance: Instance, now: datetime, for_s: float = 0.0) -> bool:
    """Return whether an instance has been up for `for_s` seconds, has completed, or has a tolerated failure."""
    long_enough = (
        not for_s
        or instance.up_at is None
        or not instance.live
        or now >= instance.up_at + timedelta(seconds=for_s)
    )
    return (instance.up and long_enough) or is_failure_tolerated(facts, instance)


def is_rollout_complete(facts: DeploymentFacts, now: datetime) -> bool:
    """Return whether every allocation that is not held back has been replaced and has passed its trial."""
    if facts.missing or facts.list_in_phase(*NEW, *BESIDE):
        return False
    return all(
        has_passed_trial(facts, instance, now, facts.resolve_update_policy(instance.name).monitor_s)
        for instance in facts.on_trial
    )
