"""The way of an instance from holding room to running, and its start after an end."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from deployments.engine.facts import Facts, Instance
from deployments.engine.plan import Action, Prepare, Resume, Start, StopPredecessors, SwitchOver, WriteOff
from deployments.engine.rules.groups import grouped
from deployments.rules.failures import Cause
from deployments.rules.states import AllocationStatus, Desired


def resume(facts: Facts, now: datetime) -> Iterator[Action]:
    """Start ended instances again where they were."""
    if resuming := tuple(one for one in facts.active if one.resuming):
        yield Resume("somebody has asked for it", resuming)


def promote(facts: Facts, now: datetime) -> Iterator[Action]:
    """Let new instances run once nothing that they replace can run. Until then they stand by."""
    new = [one for one in facts.active if one.new]
    if not new:
        return
    if not all(facts.confirmed(one) for one in new if one.desired is Desired.HOLD):
        new = [one for one in new if one.desired is not Desired.HOLD]
    waiting = _waiting(facts, new)
    if free := tuple(one for one in new if one.node not in waiting):
        yield SwitchOver("their room is committed, and nothing is in their way", free)
    if held := tuple(one for one in new if one.node in waiting and one.desired is Desired.HOLD):
        yield Prepare("what they replace still runs", held)
    if not facts.unprepared and any(not one.stopping for one in facts.predecessors):
        whole = ", ".join(sorted({facts.parts[one.site].name for one in facts.active if facts.whole(one)}))
        first = f"the replacement is stop-first: {whole} runs an earlier release, which prepares nothing"
        yield StopPredecessors(first if whole else "its successor is prepared")


def _waiting(facts: Facts, new: list[Instance]) -> set[str]:
    """Return the ensemble nodes whose new instances cannot run yet. Those of one node may depend on each other."""
    if facts.predecessors:
        return {one.node for one in new}
    taken = {one.name for one in facts.instances if not one.new and (one.live or one.active)}
    # An allocation that the version adds may be another name for one that it drops.
    renaming = not taken <= facts.version.keys()
    return {
        one.node
        for one in new
        if one.name in taken
        or (renaming and one.current)
        # A worker is at one that is being prepared, so it starts only afterwards, even if its way is free by now.
        or (one.desired is Desired.STANDBY and not facts.prepared(one))
    }


def start(facts: Facts, now: datetime) -> Iterator[Action]:
    """Start the instances of this site level by level. Dependencies are on one node, so each site orders its own."""
    own = [one for one in facts.live if not one.site and one.desired is Desired.RUN]
    if all(one.begun for one in own) or facts.predecessors or committing(facts):
        return
    # A provider may be told to run an instance that replaces one which is still stopping.
    if {one.name for one in facts.live if one.retired} & {one.name for one in own}:
        return
    doomed = grouped((one for one in own if not one.begun), lambda one: _failed_before(facts, one))
    doomed.pop("", None)
    if doomed:
        yield from (WriteOff(why, instances, Cause.DEPENDENCY_FAILED) for why, instances in doomed.items())
        return
    for level, members in grouped(own, lambda one: one.level).items():
        if unbegun := tuple(one for one in members if not one.begun):
            yield Start("what they depend on is ready" if level else "they depend on nothing", unbegun)
            return
        if any(not one.ready and one.name not in facts.unwaited.names for one in members):
            return


def committing(facts: Facts) -> bool:
    """Say whether a site of this launch may still refuse, which would undo the round."""
    return facts.launching and any(
        one.round == facts.round and one.desired is Desired.RUN and not facts.confirmed(one)
        for one in facts.live
        if one.site and not one.begun and one.status is AllocationStatus.PENDING
    )


def _failed_before(facts: Facts, instance: Instance) -> str:
    """Return which dependency, placed together with an instance, will never be ready; "" if none."""
    wanted = facts.version.get(instance.name)
    for name in wanted.spec.depends_on if wanted else ():
        one = facts.current.get(name)
        if one is None or one.round != instance.round or one.active:
            continue
        if one.status is AllocationStatus.FAILED or not one.ready:
            return f"it depends on {one}, which has {'failed' if one.ready else 'not completed'}"
    return ""
