"""Recoveries. With `failure_recovery: restore`, new instances stand by until backups have brought their volumes."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from deployments.engine.facts import Facts
from deployments.engine.plan import AbandonRestores, Action, AdoptVolumes, RestoreVolumes
from deployments.engine.rules.groups import given_up
from deployments.engine.rules.phases import WAITING
from deployments.engine.subjects import Instance
from deployments.rules.states import Desired
from deployments.storage.recovery.rules import Stage, Target


def targets(facts: Facts) -> dict[str, Target]:
    """Return where the ensemble nodes wait that must not start without their volumes. A move brings them itself."""
    moving = facts.move.origins if facts.move else {}
    waiting = [
        new
        for new in facts.in_phase(*WAITING)
        if (wanted := facts.version.get(new.name)) and wanted.restores and wanted.node == new.node
        if not (new.site or new.spare or new.node in moving)
    ]
    if not waiting or facts.desired is not Desired.RUN:
        return {}
    started = (old for old in facts.current.values() if old.begun or old.desired is Desired.RUN)
    last = {old.node: old.machine.id for old in sorted(started, key=_round)}
    return {
        new.node: Target(new.machine.id, new.machine.name, familiar=last.get(new.node) == new.machine.id)
        for new in sorted(waiting, key=_round)
    }


def _round(instance: Instance) -> int:
    return instance.round


def _waiting(facts: Facts, node: str) -> list[Instance]:
    return [new for new in facts.in_phase(*WAITING) if new.node == node]


def give_up(facts: Facts, now: datetime) -> Iterator[Action]:
    """Free the room of instances whose volumes will not come. A machine that is back has newer data than any backup."""
    for node, recovery in facts.recoveries.items():
        if recovery.stage in (Stage.FAILED, Stage.NEEDLESS):
            why = recovery.fault or f"{recovery.origin} is back, and has the newest data"
            yield AbandonRestores(why, recovery)
            yield from given_up(why, _waiting(facts, node))


def restore(facts: Facts, now: datetime) -> Iterator[Action]:
    """Restore the volumes once the new instances are prepared, and take them once all are whole."""
    for node, recovery in facts.recoveries.items():
        waiting, target = _waiting(facts, node), recovery.target
        if node in facts.unprepared or not waiting or any(map(facts.away, waiting)):
            continue
        if recovery.stage is Stage.WANTED:
            yield RestoreVolumes(
                f"restoring the volumes of {node} on {target.name} from their backups", recovery
            )
        elif recovery.stage is Stage.RESTORED:
            yield AdoptVolumes(
                f"they are whole on {target.name}, and {recovery.origin} is still lost", recovery
            )
