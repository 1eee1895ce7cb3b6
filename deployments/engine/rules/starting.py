"""The way of an instance from holding room to running, and its start after an end."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from datetime import datetime

from deployments.engine.facts import Facts
from deployments.engine.plan import (
    Action,
    Prepare,
    Resume,
    Retire,
    RunBeside,
    Start,
    StopPredecessors,
    SwitchOver,
    WriteOff,
)
from deployments.engine.rules import earlier_releases, together, turns
from deployments.engine.rules.groups import grouped
from deployments.engine.rules.phases import BESIDE, WAITING, Phase
from deployments.engine.subjects import Instance
from deployments.rules.failures import Cause
from deployments.rules.states import AllocationStatus, Desired, TransferState


def resume(facts: Facts, now: datetime) -> Iterator[Action]:
    """Start ended instances again where they were.

    One of this site takes its room at once, and its node waits for its conditions. Another site does not know those
    on other ensemble nodes, so it hears of the wish only when they hold.
    """
    waiting: set[str] = set()
    ended = facts.in_phase(Phase.RESUMING)
    for one in ended:
        coming = (name for name in awaited_afar(facts, one) if facts.serving(name))
        if one.site and (any(coming) or not waiting.isdisjoint(_dependencies(facts, one))):
            waiting.add(one.name)
    if resuming := tuple(one for one in ended if one.name not in waiting):
        yield Resume("somebody has asked for it", resuming)


def promote(facts: Facts, now: datetime) -> Iterator[Action]:
    """Let new instances run when it is their turn, and nothing is in their way. Until then they stand by."""
    new = list(facts.in_phase(*WAITING))
    if not new:
        return
    if facts.unlinked or not all(facts.confirmed(one) for one in new if one.phase is Phase.HELD):
        new = [one for one in new if one.phase is Phase.STANDING_BY]
    free = [] if facts.predecessors else _free(facts, new, now)
    if replaced := tuple(facts.paused[instance.name] for instance in free if instance.name in facts.paused):
        yield Retire("the new one starts", replaced)
    for beside, instances in grouped(free, lambda one: not one.current and facts.serving(one.name)).items():
        if beside:
            yield RunBeside("what they replace serves until they are up", instances)
        else:
            yield SwitchOver("their room is committed, and nothing is in their way", instances)
    keys = {one.key for one in free}
    if held := tuple(one for one in new if one.key not in keys and one.phase is Phase.HELD):
        replacing = facts.predecessors or not all(one.current for one in held)
        yield Prepare("what they replace still runs" if replacing else "they wait for others", held)
    if not facts.unprepared and any(not one.stopping for one in facts.predecessors):
        yield StopPredecessors(earlier_releases.unprepared(facts) or "the new one is prepared")


def _free(facts: Facts, new: list[Instance], now: datetime) -> list[Instance]:
    """Return the new instances that may run now."""
    due = {one.key for one in turns.due(facts, now)}
    waiting: set[str] = set()
    move = facts.move
    for one in new:
        # A worker is at one that is being prepared, so it starts only afterwards, even if its way is free by now.
        preparing = one.phase is Phase.STANDING_BY and not facts.prepared(one)
        preparing |= bool(move and one.node in move.origins and move.copying is not TransferState.DONE)
        preparing |= one.node in facts.recoveries or one.name in facts.due_checkpoints
        # A paused container goes only for a successor that has got its image.
        preparing |= one.name in facts.paused and not facts.prepared(one)
        if one.key not in due or preparing or awaited_afar(facts, one) or turns.in_way(facts, one):
            waiting.add(one.name)
    while True:
        free = {one.name: one for one in new if one.name not in waiting}
        absent = {name for name in waiting if not facts.serving(name)}
        more = {name for name, one in free.items() if not absent.isdisjoint(_dependencies(facts, one))}
        if not (more := more | (together.incomplete(facts, free) & free.keys())):
            return list(free.values())
        waiting |= more


def awaited_afar(facts: Facts, instance: Instance) -> list[str]:
    """Return the dependencies on other ensemble nodes whose conditions do not hold yet.

    A provider does not know them, so the orchestrator waits for them before it tells the instance to run.
    """

    def holds(name: str) -> bool:
        one = facts.current.get(name)
        if one is None or one.retired or one.new or one.phase is Phase.RESUMING:
            return False
        if one.status is AllocationStatus.FAILED:
            return one.round != instance.round
        return one.meets(_conditions(facts, instance).get(name)) or not (
            one.live or one.round == instance.round
        )

    wanted = facts.version.get(instance.name)
    far = wanted.far if wanted and facts.job is None else ()
    return [name for name in far if name not in facts.held_back and not holds(name)]


def take_over(facts: Facts, now: datetime) -> Iterator[Action]:
    """Let an instance that runs beside another take its place, once it is up or the other has ended."""
    beside = facts.in_phase(*BESIDE)
    taking = tuple(one for one in beside if turns.passed(facts, one, now) or not facts.serving(one.name))
    names = (instance.name for instance in taking)
    if before := tuple(facts.current[name] for name in names if facts.serving(name) or name in facts.paused):
        yield Retire("the new one is up", before)
    if taking:
        yield SwitchOver("they are up" if before else "what they replace has ended", taking)


def start(facts: Facts, now: datetime) -> Iterator[Action]:
    """Start the instances of this site level by level. Each site orders its own.

    An instance with `wait_for` waits only for its own dependencies.
    """
    own = [one for one in facts.in_phase(Phase.BESIDE, Phase.SERVING) if not one.site]
    if all(one.begun for one in own) or facts.predecessors or committing(facts):
        return
    unbegun = [one for one in own if not one.begun]
    doomed = grouped(unbegun, lambda one: _failed_before(facts, one))
    doomed.pop("", None)
    if doomed:
        yield from (WriteOff(why, instances, Cause.DEPENDENCY_FAILED) for why, instances in doomed.items())
        return
    unready = [one for one in own if one.current and not one.ready and one.name not in facts.unwaited.names]
    coming = {one.name for one in facts.in_phase(*WAITING) if not facts.serving(one.name)}
    awaited = {one.name: one for one in unready}

    def waits(one: Instance) -> bool:
        conditions = _conditions(facts, one)
        return (one.level > level and not conditions) or any(
            name in coming or (name in awaited and not awaited[name].meets(conditions.get(name)))
            for name in _dependencies(facts, one)
        )

    # A provider may be told to run an instance that replaces one which is still stopping.
    leaving = {one.name for one in facts.in_phase(Phase.RETIRING)}
    # After the launch, what runs beside an instance has nothing to do with its level.
    level = min(one.level for one in (*unready, *unbegun)) if facts.launching else math.inf
    if able := tuple(
        one for one in unbegun if leaving.isdisjoint((one.name, *one.in_way)) and not waits(one)
    ):
        depend = level or any(one.level for one in able)
        yield Start("what they depend on is ready" if depend else "they depend on nothing", able)


def committing(facts: Facts) -> bool:
    """Say whether a site of this launch may still refuse, which would undo the round."""
    return facts.launching and any(
        one.round == facts.round and one.desired is Desired.RUN and not facts.confirmed(one)
        for one in facts.live
        if one.site and not one.begun and one.status is AllocationStatus.PENDING
    )


def _dependencies(facts: Facts, instance: Instance) -> tuple[str, ...]:
    wanted = facts.version.get(instance.name)
    return wanted.spec.depends_on if wanted else ()


def _conditions(facts: Facts, instance: Instance) -> Mapping[str, str]:
    wanted = facts.version.get(instance.name)
    return wanted.spec.wait_for if wanted else {}


def _failed_before(facts: Facts, instance: Instance) -> str:
    """Return which dependency, placed together with an instance, will never be ready; "" if none."""
    for name in _dependencies(facts, instance):
        one = facts.current.get(name)
        if one is None or one.round != instance.round or one.active:
            continue
        if one.status is AllocationStatus.FAILED or not one.meets(_conditions(facts, instance).get(name)):
            return f"it depends on {one}, which has {'failed' if one.ready else 'not completed'}"
    return ""
