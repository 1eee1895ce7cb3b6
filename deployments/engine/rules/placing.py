"""Finds a place for the allocations that have no instance: bids, then the commit, or else the queue."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import Facts, Open, Uncommitted, Unplaced, Won
from deployments.engine.plan import Action, AskForBids, Commit, Enqueue, Explain
from deployments.engine.rules import earlier_releases, together
from deployments.engine.rules.parts import awaited
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Machine
from deployments.rules.reasons import Line, queued_for, sentence
from deployments.rules.states import Desired, Status
from node.pages.rules.formats import format_count


def place(facts: Facts, now: datetime) -> Iterator[Action]:
    """Take the next step towards a place for what is missing."""
    names = _placeable(facts, now)
    if not names:
        return
    homes = homes_of(facts, facts.nodes_of(names))
    match facts.bidding:
        case None if _pause_over(facts, now):
            yield AskForBids("they have no place", names, homes)
        case Open():
            yield AskForBids("the round is not decided", names, homes)
        case Won(machines):
            won = {node: one for node, one in machines.items() if homes.get(node, one).id == one.id}
            if names := tuple(name for name in names if facts.version[name].node in won):
                # A commit either resumes instances or creates them. The others follow in the next round.
                names = tuple(name for name in names if name in facts.returning) or names
                yield Commit(_bid(won, facts.nodes_of(names)), names, won)
        case Uncommitted(detail, lines):
            again = ", asking for bids again" if facts.launching else ""
            yield Explain(f"commit refused{again}: {detail}"[:1000], lines)
        case Unplaced() if facts.launching:
            yield from _wait(facts, facts.bidding, now)
        case Unplaced(nodes, lines):
            yield Explain(_describe_unplaced(facts, nodes, lines), lines)


def _describe_unplaced(facts: Facts, nodes: Sequence[str], lines: Sequence[Line]) -> str:
    if paused := [name for name, instance in facts.returning.items() if instance.node in nodes]:
        why = lines[0]["message"] if lines else "it does not bid"
        return f"{', '.join(paused)} is paused, and waits for its machine: {why}"
    # Evicted work most likely gets its old machine again, so that machine's reason comes first.
    evicting = {instance.machine.name for instance in facts.current.values() if instance.interruption}
    lines = sorted(lines, key=lambda line: line["peer"] not in evicting)
    why = sentence(lines[0]) if lines else "no node bid"
    return f"{', '.join(nodes)} cannot be placed now: {why}"


def _placeable(facts: Facts, now: datetime) -> tuple[str, ...]:
    """Return the missing allocations for which a round may begin.

    One round follows the other. It waits until retired instances have ended, because it may need their room.
    """
    if not facts.missing or any(one.desired is Desired.HOLD for one in facts.instances):
        return ()
    answering = (part for part in facts.parts.values() if not (part.lost_at or part.tries or part.refusal))
    if any(awaited(part, now) for part in answering):
        return ()
    leaving = {one.node for one in facts.in_phase(Phase.RETIRING) if one.current}
    leaving |= {instance.node for instance in facts.paused.values() if instance.live}
    if facts.move is None:  # a move needs its target first
        leaving |= {instance.node for instance in facts.due_checkpoints.values() if instance.retired}
    if leaving and facts.launching:
        return ()
    waiting = together.unplaceable(facts, leaving, now)
    return tuple(
        name for name in facts.missing if facts.version[name].node not in leaving and name not in waiting
    )


def homes_of(facts: Facts, nodes: tuple[str, ...]) -> dict[str, Machine]:
    """Return the only machine that is asked for each of these ensemble nodes, where there is one."""
    return {node: one for node, one in (former_homes(facts) | _homes(facts)).items() if node in nodes}


def _homes(facts: Facts) -> dict[str, Machine]:
    """Return the machine of each ensemble node with allocations that stay, or have their new instance already."""
    placed = (*facts.paused.values(), *facts.active)
    homes = {instance.node: instance.machine for instance in placed if not facts.outdated(instance)}
    return {**homes, **facts.kept_on}


def former_homes(facts: Facts) -> dict[str, Machine]:
    """Return where the ensemble nodes ran that ask their machine first, to keep their addresses and volumes.

    Those are the ones that an update replaces as a whole, and otherwise those with a standby to fall back on.
    """
    update, origins = facts.update, facts.move.origins if facts.move else {}
    if update is None:
        same, homes = set(facts.covered), {}
    elif update.anywhere:
        return {}
    else:
        places = {wanted.node: wanted.place for wanted in update.other.values()}
        free = (one for one in facts.version.values() if not (one.pinned or one.node in origins))
        same = {one.node for one in free if places.get(one.node) == one.place}
        homes = dict(origins) if update.back else {}
    last = sorted(facts.current.values(), key=lambda one: one.round)
    latest = {one.node: one.machine for one in last if one.node in same}
    # A standby has taken over without an allocation that was stopped. The place of its volumes decides then.
    mounting = (one for one in last if (wanted := facts.version.get(one.name)) and wanted.spec.volumes)
    apart = {one.node for one in mounting if latest.get(one.node, one.machine).id != one.machine.id}
    homes |= {node: one for node, one in latest.items() if node not in apart}
    staying = _homes(facts)
    return {node: one for node, one in homes.items() if node not in staying}


def choose_nodes_to_ask(facts: Facts, nodes: Sequence[str]) -> list[str]:
    """Return the ensemble nodes of the next round. A round is all or nothing, so paused machines take turns."""
    awaited_machines = {instance.node: instance.machine.id for instance in facts.returning.values()}
    machines = list(dict.fromkeys(awaited_machines.get(node) for node in nodes))
    machine = machines[facts.round % len(machines)]
    return [node for node in nodes if awaited_machines.get(node) == machine]


def _pause_over(facts: Facts, now: datetime) -> bool:
    """Say whether the next round may begin. The queue has a pace of its own."""
    if facts.asked_at is None:
        return True
    if facts.launching:
        at_once = facts.queue_wanted or facts.round < NUMBERS.rounds_unpaused
        return at_once or now >= facts.asked_at + timedelta(seconds=NUMBERS.round_pause_s)
    since = facts.update.changed_at if facts.update else facts.changed_at
    return facts.status is not Status.UPDATING or waited(facts, since, now)


def waited(facts: Facts, since: datetime, now: datetime) -> bool:
    """Say whether the pause after a round is over. It grows from `since` on, as a machine may be away for hours."""
    if facts.asked_at is None or facts.asked_at <= since:
        return True
    tenth = min((now - since).total_seconds() / 10, NUMBERS.queue_ask_again_max_s)
    return now >= facts.asked_at + timedelta(seconds=max(NUMBERS.replace_pause_s, tenth))


def _bid(machines: dict[str, Machine], nodes: tuple[str, ...]) -> str:
    names = sorted({machines[node].name for node in nodes})
    return f"{', '.join(names)} {'bids' if len(names) == 1 else 'bid'} for {format_count(len(nodes), 'node')}"


def _wait(facts: Facts, unplaced: Unplaced, now: datetime) -> Iterator[Action]:
    if (action := queueing(facts, unplaced, now)) is None:
        if asks_again(facts, unplaced, now):
            yield Explain(f"waiting for the bid of {', '.join(unplaced.late)}", unplaced.lines)
        return
    yield from earlier_releases.make_room(facts, unplaced)
    yield action


def asks_again(facts: Facts, unplaced: Unplaced, now: datetime) -> bool:
    """Say whether a launch waits for a site that is late. That is no refusal, so only the deadline ends the wait."""
    return bool(unplaced.late) and not time_is_up(facts, now)


def queueing(facts: Facts, unplaced: Unplaced, now: datetime) -> Enqueue | None:
    """Return how a launch without a place waits; None if it does not."""
    if time_is_up(facts, now):
        return None
    reason = queued_for(unplaced.lines)
    if unplaced.outage:
        return Enqueue(reason, unplaced.lines, NUMBERS.executor_outage_s)
    if unplaced.may_wait and (facts.queue_wanted or facts.queued):
        return Enqueue(reason, unplaced.lines)
    if unplaced.eviction_s:
        return Enqueue(reason, unplaced.lines, unplaced.eviction_s)
    if unplaced.may_wait and earlier_releases.lends_no_room(facts):
        return Enqueue(reason, unplaced.lines, NUMBERS.queue_wait_s)
    return None


def time_is_up(facts: Facts, now: datetime) -> bool:
    """Say whether the deployment's time in the queue is over."""
    return facts.queue_until is not None and now > facts.queue_until
