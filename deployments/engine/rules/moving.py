"""Moves. A move is an update whose instances are outdated by their place, and whose volumes travel with them.

The volumes are copied while the old instances run. Those then stop, the rest is copied, and the new ones start.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import Facts
from deployments.engine.plan import Action, BeginMove, CopyRest, CopyVolumes
from deployments.engine.rules import earlier_releases, wording
from deployments.engine.rules.retiring import may_move
from deployments.engine.subjects import Instance
from deployments.rules.states import Interruption, TransferState
from deployments.spec.ensemble.model import AllocationType


def on_notice(facts: Facts, now: datetime) -> Iterator[Action]:
    """Move the ensemble nodes away from machines whose owners want them back, unless that would lose files."""
    told = [instance for instance in facts.current.values() if _has_to_leave(facts, instance)]
    if not told or facts.update is not None or facts.running_at is None:
        return
    if facts.moved_at is not None and now < facts.moved_at + timedelta(seconds=NUMBERS.move_again_s):
        return
    free = [one for one in told if not (facts.outdated(one) or facts.version[one.name].pinned)]
    free = [instance for instance in free if instance.machine.moves_services or not instance.bound_to_machine]
    specs = {one: facts.version[one.name].spec for one in free if earlier_releases.sends_volumes(facts, one)}
    # A task without volumes gains nothing by leaving early.
    leaving = [one for one, spec in specs.items() if spec.type == AllocationType.SERVICE or spec.volumes]
    if leaving:
        reason = leaving[0].notice or wording.reclaimed(leaving[0].machine)
        yield BeginMove(reason, {one.node: one.machine for one in leaving})


def _has_to_leave(facts: Facts, instance: Instance) -> bool:
    if instance.notice and (instance.active or may_move(instance)):
        return True
    # Its volumes would tie it to the machine that has evicted it, however much capacity others have.
    stranded = instance.interruption is Interruption.EVICTED and instance.name in facts.missing
    return stranded and instance.retired and bool(facts.version[instance.name].spec.volumes)


def copy(facts: Facts, now: datetime) -> Iterator[Action]:
    """Begin to copy the volumes once the new instances have their room, and finish once the old ones have ended."""
    if (move := facts.move) is None or facts.unprepared:
        return
    written = any(facts.misplaced(one) for one in facts.told_to_run)
    if move.copying is None:
        yield CopyVolumes("their new instances are prepared")
    elif move.copying in (TransferState.COPYING, TransferState.CAUGHT_UP) and not written:
        yield CopyRest("nothing writes to them any more")
