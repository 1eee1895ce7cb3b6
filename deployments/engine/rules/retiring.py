"""The causes for which an orchestrator retires instances. `placing` then finds what is missing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime

from deployments.engine.facts import Facts, Unplaced
from deployments.engine.plan import Action, AllowQueueing, Drop, Explain, Retire
from deployments.engine.rules import earlier_releases, turns, wording
from deployments.engine.rules.groups import given_up, grouped
from deployments.engine.rules.phases import BESIDE, NEW, Phase
from deployments.engine.subjects import Instance
from deployments.rules.events import News
from deployments.rules.failures import Cause
from deployments.rules.states import AllocationStatus, Desired, Interruption
from deployments.storage.recovery.rules import lease_over


def may_move(one: Instance) -> bool:
    """Say whether an instance has ended because of its place, and may get another one."""
    ended_unasked = one.phase in (Phase.ABORTED, Phase.ENDED_BESIDE, Phase.ENDED)
    if not ended_unasked or one.status is not AllocationStatus.FAILED:
        return False
    if one.cause == Cause.GPU_FAILED:
        return True
    if not one.site:
        return one.cause == Cause.NODE_LOST  # nothing else is written off on a node of this site
    return one.cause in (Cause.LEASE_OVER, Cause.EVICTED) or (
        one.leased and one.cause in (Cause.NODE_LOST, Cause.STOPPED_THERE, Cause.REFUSED)
    )


def displacement(retired: Iterable[Instance]) -> News | None:
    """Return the news for their owner if instances that should run are retired because of their place."""
    for one in retired:
        if one.current and one.desired is Desired.RUN:
            if one.machine.reclaimed or one.cause == Cause.EVICTED or (one.notice and may_move(one)):
                return News.EVICTED
            if may_move(one):
                return News.GPU_FAILED if one.cause == Cause.GPU_FAILED else News.DISPLACED
    return None


def refused_round(facts: Facts, now: datetime) -> Iterator[Action]:
    """Undo a round whose commit has failed anywhere: it is all or none."""
    held = tuple(one for one in facts.instances if one.desired is Desired.HOLD)
    refused = earlier_releases.refused(facts)
    failed = [one for one in held if not one.live] + list(refused)
    if not failed:
        return
    parts = [facts.parts[site] for site in dict.fromkeys(one.site for one in failed) if site]
    who = ", ".join(part.name for part in parts) or failed[0].machine.name
    why = "; ".join(filter(None, (part.refusal for part in parts))) or failed[0].detail
    again = f", asking for bids again without {who}" if facts.launching else ""
    text = f"commit refused{again}: {who}: {why}"[:1000]
    yield Explain(text, tuple(line for part in parts for line in part.refusal_lines))
    others = (one for one in facts.instances if facts.launching and one.round == failed[0].round)
    yield from given_up(text, {one.key: one for one in (*held, *refused, *others)}.values())


def broken_launch(facts: Facts, now: datetime) -> Iterator[Action]:
    """Place a whole launch again if it has lost an instance: the others were given its address."""
    if not facts.launching:
        return
    launched = [one for one in facts.instances if one.round == facts.round and not one.retired]
    lost = (_name_lost_place(facts, instance) for instance in launched if may_move(instance))
    who = ", ".join(dict.fromkeys(lost))
    if launched and (why := f"{who} was lost before all of it ran" if who else facts.stalled):
        if evictions := [instance.detail for instance in launched if instance.cause == Cause.EVICTED]:
            why = evictions[0]
            yield AllowQueueing(why)
        yield Explain(f"asking for bids again: {why}")
        yield from given_up(why, launched)


def _name_lost_place(facts: Facts, instance: Instance) -> str:
    place = wording.place_of(facts, instance)
    return f"a GPU of {place}" if instance.cause == Cause.GPU_FAILED else place


def evicted(facts: Facts, now: datetime) -> Iterator[Action]:
    """Give a machine back to its owners. They do not wait until its guests have another place."""
    if not facts.launching:
        guests = (one for one in facts.active if one.machine.reclaimed and one.phase is not Phase.HELD)
        for machine, there in grouped(guests, lambda one: one.machine).items():
            yield Retire(wording.reclaimed(machine), there, Interruption.EVICTED)


def displaced(facts: Facts, now: datetime) -> Iterator[Action]:
    """Retire what has ended because of its place, once nothing else of its ensemble node runs there."""
    movable = [one for one in facts.instances if may_move(one)]
    busy = {(one.node, one.machine.id) for one in facts.active}
    gone = (
        instance
        for instance in movable
        # The neighbours of a faulty card keep running, and its holder gets another card beside them.
        if not instance.current
        or instance.cause == Cause.GPU_FAILED
        or (instance.node, instance.machine.id) not in busy
    )
    for why, instances in grouped(gone, lambda one: one.detail).items():
        yield Retire(why, instances)


def not_resumable(facts: Facts, now: datetime) -> Iterator[Action]:
    """Retire an ended instance that somebody starts again, if it cannot do so where it was."""
    resuming = facts.in_phase(Phase.RESUMING)
    if not resuming:
        return
    # An ensemble node is where it was placed last, also if that has ended or is lost: its volumes may have moved there.
    placed = (one for one in facts.current.values() if one.attempt or not one.retired)
    homes = {one.node: one.machine for one in sorted(placed, key=lambda one: one.round)}

    def why(one: Instance) -> str:
        if facts.outdated(one):
            return "the deployment has another version by now"
        if facts.predecessors:
            return "it has to be prepared while the former version runs"
        if homes.get(one.node, one.machine) != one.machine:
            return f"the rest of {one.node} has moved"
        wanted = facts.version[one.name]
        # A machine that is only offboarded and stopped looks given up, too. It may return with a kept container.
        may_leave = one.machine.removed or wanted.restores or not wanted.spec.workload.keep_container
        if one.machine.given_up and may_leave:
            return f"its node {one.machine.name} was given up"
        if wanted.restores and not one.site:
            if lease_over(one.machine.lost_at, now):
                return f"its node {one.machine.name} is lost"
            if not one.begun:  # it may have stood by for a restore that was given up
                return f"it has never run on {one.machine.name}"
        return earlier_releases.not_resumable(facts, one)

    yield from (Retire(text, instances) for text, instances in grouped(resuming, why).items() if text)


def crowded_out(facts: Facts, now: datetime) -> Iterator[Action]:
    """Retire the waking instances whose machine does not bid, if they may have another one that has room.

    That costs the files of their containers. What has volumes, or restores, stays with its machine.
    """
    if not isinstance(facts.bidding, Unplaced):
        return
    tied = {wanted.node for wanted in facts.version.values() if wanted.spec.volumes or wanted.restores}
    nodes = set(facts.bidding.elsewhere) - tied
    if leaving := tuple(instance for instance in facts.waking if instance.node in nodes and instance.fenced):
        yield Retire("its machine has no room for it", leaving)
        yield Explain("asking other machines")


def superseded(facts: Facts, now: datetime) -> Iterator[Action]:
    """Retire new instances that are no longer needed."""
    staying = [
        one for one in facts.in_phase(Phase.BESIDE, Phase.SERVING, Phase.STOPPING) if not facts.outdated(one)
    ]
    kept = facts.kept_on

    def why(one: Instance) -> str:
        before = facts.current.get(one.name, one)
        if facts.outdated(one):
            return "the deployment has another version by now"
        if facts.update is None and (one.phase in BESIDE or one.name in facts.held_back):
            return "its update has ended"
        if one.new and one.name in facts.held_back:
            return "the update is paused"
        if one.new and any(other.name in one.in_way for other in staying if other.round < one.round):
            return "what it waits for stays by now"
        if one.new and kept.get(one.node, one.machine).id != one.machine.id:
            return f"the rest of {one.node} stays on {kept[one.node].name}"
        if one.current:
            return ""
        if before is one or before.retired:
            return "it could not be prepared" if one.phase is Phase.ABORTED else ""
        if before.desired is Desired.STOP and not before.paused:
            return "somebody has stopped what it replaces"
        return "" if facts.outdated(before) else "the deployment has another version by now"

    for text, instances in grouped(facts.in_phase(*NEW, *BESIDE), why).items():
        if not text:
            continue
        # An allocation that never ran was not lost, so it is placed only when its turn comes.
        if unborn := tuple(one for one in instances if one.current and one.desired is Desired.STANDBY):
            yield Drop(text, unborn)
        yield from given_up(text, (one for one in instances if one not in unborn))


def make_way(facts: Facts, now: datetime) -> Iterator[Action]:
    """Retire what cannot run beside a new instance, once that is prepared and its turn has come."""
    if facts.move and facts.move.volumes and facts.unprepared:
        return  # all of it pauses together
    reasons: dict[Instance, str] = {}
    prepared = filter(facts.prepared, turns.due(facts, now))
    for node, successors in grouped(prepared, lambda one: one.node).items():
        for one, why in _in_way_of_node(facts, node, successors):
            reasons.setdefault(
                one, "the new one is prepared" + (f", and {why}" if facts.update and why else "")
            )
    for text, instances in grouped((one for one in reasons if not one.retired), reasons.__getitem__).items():
        yield Retire(text, instances)


def _in_way_of_node(
    facts: Facts, node: str, successors: Iterable[Instance]
) -> Iterator[tuple[Instance, str]]:
    """Yield what has to end for the prepared successors of one ensemble node, each with the reason.

    An ensemble node leaves its machine as a whole. So only the predecessors themselves go before all of it is prepared.
    """
    leaves = node not in facts.unprepared
    for new in successors:
        for one in turns.in_way(facts, new):
            elsewhere, neighbour = one.machine.id != new.machine.id, one.name != new.name
            if elsewhere and neighbour and not leaves:
                continue
            if neighbour and one.name in new.in_way:
                yield one, new.gap
            else:
                moves = "its ensemble node changes its machine" if elsewhere else ""
                yield one, turns.gap(facts, new) or moves


def dropped(facts: Facts, now: datetime) -> Iterator[Action]:
    """Remove the allocations that the wanted version does not have. What works stays until that version does."""
    gone = [one for one in facts.current.values() if one.name not in facts.version]
    if not gone:
        return
    # The instances that an update could not take back may still need them.
    over = not facts.pausing and facts.held_back.isdisjoint(facts.version) and turns.through(facts, now)
    if going := tuple(one for one in gone if over or one.retired):
        yield Drop("the version does not have it", going)


def left_behind(facts: Facts, now: datetime) -> Iterator[Action]:
    """Let the ended instances of an ensemble node move with the others, unless somebody has stopped them."""
    if facts.update is not None:
        return  # a task that has completed runs again only if it has changed
    retired = (one for name in facts.missing if (one := facts.current.get(name)) and one.retired)
    moving = {one.node for one in retired if not facts.outdated(one)}
    moving -= {instance.node for instance in (*facts.active, *facts.paused.values())}
    if ended := tuple(one for one in facts.instances if one.node in moving and one.desired is Desired.RUN):
        yield Retire("its ensemble node moves", ended)
