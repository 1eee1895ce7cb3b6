"""Recoveries. With `failure_recovery: restore`, new instances stand by until backups have brought their volumes."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import AbandonRestores, Action, AdoptVolumes, RestoreVolumes
from deployments.engine.rules.batches import retire_or_discard
from deployments.engine.rules.phases import WAITING
from deployments.engine.subjects import Instance
from deployments.rules.states import Desired
from deployments.storage.recovery.rules import RecoveryStage, RecoveryTarget


def map_restore_targets(facts: DeploymentFacts) -> dict[str, RecoveryTarget]:
    """Return where the ensemble nodes wait that must not start without their volumes. A move brings them itself."""
    moving = facts.move.origins if facts.move else {}
    waiting = [
        new
        for new in facts.list_in_phase(*WAITING)
        if (wanted := facts.version.get(new.name)) and wanted.restores and wanted.node == new.node
        if not (new.site or new.spare or new.node in moving)
    ]
    if not waiting or facts.desired is not Desired.RUN:
        return {}
    started = (old for old in facts.current.values() if old.begun or old.desired is Desired.RUN)
    last = {old.node: old.machine.id for old in sorted(started, key=_get_round)}
    return {
        new.node: RecoveryTarget(
            new.machine.id, new.machine.name, familiar=last.get(new.node) == new.machine.id
        )
        for new in sorted(waiting, key=_get_round)
    }


def _get_round(instance: Instance) -> int:
    return instance.round


def _list_waiting_instances(facts: DeploymentFacts, node: str) -> list[Instance]:
    return [new for new in facts.list_in_phase(*WAITING) if new.node == node]


def abandon_restores(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Free the room of instances whose volumes will not come. A machine that is back has newer data than any backup."""
    for node, recovery in facts.recoveries.items():
        if recovery.stage in (RecoveryStage.FAILED, RecoveryStage.NEEDLESS):
            reason = recovery.fault or f"{recovery.origin} is back, and has the newest data"
            yield AbandonRestores(reason, recovery)
            yield from retire_or_discard(reason, _list_waiting_instances(facts, node))


def advance_restores(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Restore the volumes once the new instances are prepared, and take them once all are whole."""
    for node, recovery in facts.recoveries.items():
        waiting, target = _list_waiting_instances(facts, node), recovery.target
        if node in facts.unprepared_nodes or not waiting or any(map(facts.is_unreachable, waiting)):
            continue
        if recovery.stage is RecoveryStage.WANTED:
            yield RestoreVolumes(
                f"restoring the volumes of {node} on {target.name} from their backups", recovery
            )
        elif recovery.stage is RecoveryStage.RESTORED:
            yield AdoptVolumes(
                f"they are whole on {target.name}, and {recovery.origin} is still lost", recovery
            )
