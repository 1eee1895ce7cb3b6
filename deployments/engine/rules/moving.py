"""Moves. A move is an update whose instances are outdated by their place, and whose volumes travel with them.

The volumes are copied while the old instances run. Those then stop, the rest is copied, and the new ones start.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from capabilities.rules.numbers import NUMBERS
from deployments.engine.facts import Facts
from deployments.engine.plan import Action, BeginMove, CopyRest, CopyVolumes
from deployments.engine.rules import earlier_releases
from deployments.engine.rules.retiring import may_move
from deployments.rules.states import TransferState
from deployments.spec.ensemble.model import AllocationType


def on_notice(facts: Facts, now: datetime) -> Iterator[Action]:
    """Move the ensemble nodes away from machines whose owners want them back, unless that would lose files."""
    told = [one for one in facts.current.values() if one.notice and (one.active or may_move(one))]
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
        yield BeginMove(leaving[0].notice, {one.node: one.machine for one in leaving})


def copy(facts: Facts, now: datetime) -> Iterator[Action]:
    """Begin to copy the volumes once the new instances have their room, and finish once the old ones have ended."""
    if (move := facts.move) is None or facts.unprepared:
        return
    written = any(facts.misplaced(one) for one in facts.told_to_run)
    if move.copying is None:
        yield CopyVolumes("their new instances are prepared")
    elif move.copying in (TransferState.COPYING, TransferState.CAUGHT_UP) and not written:
        yield CopyRest("nothing writes to them any more")
