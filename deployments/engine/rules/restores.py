"""Implements `failure_recovery: restore`: new instances wait until their volumes are restored from backups."""

from collections.abc import Iterator
from datetime import datetime

from capabilities.rules.statements import PlainText
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import AbandonRestores, Action, AdoptVolumes, RestoreVolumes
from deployments.engine.rules.batches import retire_or_discard
from deployments.engine.rules.phases import WAITING
from deployments.engine.subjects import Instance
from deployments.rules.recovery_stages import RecoveryStage, RecoveryTarget
from deployments.rules.states import Desired
from deployments.statements.steps import RestoresComplete, RestoresUnneeded, RestoringVolumes


def map_restore_targets(facts: DeploymentFacts) -> dict[str, RecoveryTarget]:
    """Map the ensemble nodes that must not start without their volumes to the machines where they wait."""
    waiting = [instance for instance in facts.list_in_phase(*WAITING) if _may_need_restore(facts, instance)]
    if not waiting or facts.desired is not Desired.RUN:
        return {}
    # Both lists are sorted so that the latest round of each ensemble node wins.
    started = (
        instance for instance in facts.current.values() if instance.begun or instance.desired is Desired.RUN
    )
    last_machine_ids = {instance.node: instance.machine.id for instance in sorted(started, key=_get_round)}
    targets = {}
    for instance in sorted(waiting, key=_get_round):
        machine = instance.machine
        ran_there_last = last_machine_ids.get(instance.node) == machine.id
        targets[instance.node] = RecoveryTarget(machine.id, machine.name, familiar=ran_there_last)
    return targets


def _may_need_restore(facts: DeploymentFacts, instance: Instance) -> bool:
    if instance.site or instance.spare:
        return False
    if facts.move and instance.node in facts.move.origins:
        return False  # the move copies the volumes
    desired = facts.version.get(instance.name)
    return desired is not None and desired.restores and desired.node == instance.node


def _get_round(instance: Instance) -> int:
    return instance.round


def _list_waiting_instances(facts: DeploymentFacts, node: str) -> list[Instance]:
    return [instance for instance in facts.list_in_phase(*WAITING) if instance.node == node]


def abandon_restores(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Abandon failed or unnecessary restores, and retire the instances that wait for them.

    A restore is unnecessary once the lost machine is back, because its data is newer than any backup.
    """
    for node, recovery in facts.recoveries.items():
        if recovery.stage in (RecoveryStage.FAILED, RecoveryStage.NEEDLESS):
            reason = PlainText(recovery.fault) if recovery.fault else RestoresUnneeded(recovery.origin)
            yield AbandonRestores(reason, recovery)
            yield from retire_or_discard(reason, _list_waiting_instances(facts, node))


def advance_restores(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Restore the volumes once the new instances are prepared, and adopt them once all are complete."""
    for node, recovery in facts.recoveries.items():
        waiting = _list_waiting_instances(facts, node)
        target = recovery.target
        if node in facts.unprepared_nodes or not waiting or any(map(facts.is_unreachable, waiting)):
            continue
        if recovery.stage is RecoveryStage.WANTED:
            yield RestoreVolumes(RestoringVolumes(node, target.name), recovery)
        elif recovery.stage is RecoveryStage.RESTORED:
            yield AdoptVolumes(RestoresComplete(target.name, recovery.origin), recovery)
