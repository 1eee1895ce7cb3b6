"""Moves. A move is an update whose instances are outdated by their place, and whose volumes travel with them.

The volumes are copied while the old instances run. Those then stop, the rest is copied, and the new ones start.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, CopyVolumes, FinishVolumeCopy, StartMove
from deployments.engine.rules import earlier_releases, wording
from deployments.engine.rules.retirement import can_relocate
from deployments.engine.subjects import Instance
from deployments.rules.states import Interruption, TransferState
from deployments.spec.ensemble.model import AllocationType


def start_move_on_notice(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Move the ensemble nodes away from machines whose owners want them back, unless that would lose files."""
    must_leave = [instance for instance in facts.current.values() if _has_to_leave(facts, instance)]
    if not must_leave or facts.update is not None or facts.running_at is None:
        return
    if facts.moved_at is not None and now < facts.moved_at + timedelta(seconds=NUMBERS.move_again_s):
        return
    movable = [
        instance
        for instance in must_leave
        if not (facts.is_outdated(instance) or facts.version[instance.name].pinned)
    ]
    movable = [
        instance for instance in movable if instance.machine.moves_services or not instance.bound_to_machine
    ]
    specs = {
        instance: facts.version[instance.name].spec
        for instance in movable
        if earlier_releases.can_send_volumes(facts, instance)
    }
    # A task without volumes gains nothing by leaving early.
    leaving = [
        instance for instance, spec in specs.items() if spec.type == AllocationType.SERVICE or spec.volumes
    ]
    if leaving:
        reason = leaving[0].notice or wording.describe_reclaim(leaving[0].machine)
        yield StartMove(reason, {instance.node: instance.machine for instance in leaving})


def _has_to_leave(facts: DeploymentFacts, instance: Instance) -> bool:
    if instance.notice and (instance.active or can_relocate(instance)):
        return True
    # Its volumes would tie it to the machine that has evicted it, however much capacity others have.
    stranded = instance.interruption is Interruption.EVICTED and instance.name in facts.missing
    return stranded and instance.retired and bool(facts.version[instance.name].spec.volumes)


def advance_volume_copy(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Begin to copy the volumes once the new instances have their room, and finish once the old ones have ended."""
    if (move := facts.move) is None or facts.unprepared_nodes:
        return
    written = any(facts.is_misplaced(instance) for instance in facts.dispatched)
    if move.copying is None:
        yield CopyVolumes("their new instances are prepared")
    elif move.copying in (TransferState.COPYING, TransferState.CAUGHT_UP) and not written:
        yield FinishVolumeCopy("nothing writes to them any more")
