"""Standbys. One is a spare instance of each allocation of an ensemble node, prepared on another machine.

The other rules do not see spare instances. One that is called up is a new instance like any other, and so it starts
only after the end of the one before it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from datetime import datetime

from deployments.engine.facts import Facts, Open, Uncommitted, Unplaced, Waiting, Won
from deployments.engine.plan import Action, AskForBids, CallUp, Commit, Discard, Explain, Prepare, Retire
from deployments.engine.rules import placing, wording
from deployments.engine.rules.groups import grouped
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.retiring import may_move
from deployments.engine.subjects import Instance
from deployments.rules.failures import Cause
from deployments.rules.reasons import Line
from deployments.rules.states import Desired, Status

Standby = tuple[Instance, ...]


def _standbys(facts: Facts) -> list[Standby]:
    """Return the standbys that are not retired, the oldest first. Each has a bidding round of its own."""
    rounds = grouped((one for one in facts.spares if not one.retired), lambda one: one.round)
    return [rounds[number] for number in sorted(rounds)]


def _usable(facts: Facts, standby: Standby) -> bool:
    """Say whether a standby has all that the wanted version has on its ensemble node."""
    wanted = {name: one.hash for name, one in facts.version.items() if one.node == standby[0].node}
    return wanted == {one.name: one.hash for one in standby if one.live}


def _at_rest(facts: Facts) -> bool:
    """Say whether all that should run has its place and its version, so that bidding rounds are free for standbys."""
    launched = facts.running_at is not None and facts.status is not Status.UPDATING
    return launched and facts.desired is Desired.RUN and not (facts.job or facts.update or facts.missing)


def _needed(facts: Facts) -> dict[str, int]:
    """Return how many standbys each ensemble node needs. One of which nothing is to run needs none."""
    nodes = {one.node for one in facts.primaries.active} | set(facts.nodes_of(facts.missing))
    return {one.node: one.standbys for one in facts.version.values() if one.standbys and one.node in nodes}


def lacking(facts: Facts) -> Mapping[str, tuple[int, int]]:
    """Return the ensemble nodes for which standbys are sought now, with how many each has and needs."""
    if not facts.redundant or not _at_rest(facts):
        return {}
    has = Counter(one[0].node for one in _standbys(facts) if _usable(facts, one))
    return {node: (has[node], needs) for node, needs in _needed(facts).items() if has[node] < needs}


def call_up(facts: Facts, now: datetime) -> Iterator[Action]:
    """Let a standby take over an ensemble node that has been written off with its machine.

    One that was only given back asks its machine first, which has its volumes (`placing.former_homes`).
    """
    busy = {one.node for one in facts.primaries.active}
    refused = facts.bidding.nodes if isinstance(facts.bidding, Unplaced) and not facts.sought else ()
    reachable = (one for one in _standbys(facts) if _usable(facts, one) and not facts.away(one[0]))
    ready = (one for one in reachable if one[0].desired is Desired.STANDBY)
    for node, standbys in grouped((one for each in ready for one in each), lambda one: one.node).items():
        gone = [one for name in facts.missing if (one := facts.current.get(name)) and one.node == node]
        if node in busy or not gone or (facts.move and node in facts.move.origins):
            continue
        lost = next((one for one in gone if one.retired and one.cause == Cause.NODE_LOST), None)
        if lost or (node in refused and facts.update is None):
            unprepared = {one.round for one in standbys if not one.prepared}
            best = min((one.round for one in standbys), key=lambda number: number in unprepared)
            why = (
                f"{wording.place_of(facts, lost)} is lost"
                if lost
                else f"{gone[0].machine.name} does not take it"
            )
            yield CallUp(
                why, tuple(one for one in standbys if one.round == best and one.name in facts.missing)
            )


def dismiss(facts: Facts, now: datetime) -> Iterator[Action]:
    """Retire the standbys that cannot take over, or are not needed. They follow a new version once that is up."""
    left = Counter(_needed(facts)) if facts.spares else Counter[str]()
    for standby in _standbys(facts):
        first = standby[0]
        why = _unfit(facts, standby)
        broken = [one for one in standby if not one.live and not may_move(one)]
        if not why and facts.update is None:
            if not left[first.node]:
                why = "the standby is no longer needed"
            elif not broken and not _usable(facts, standby):
                why = "the standby does not have what runs now"
        if why and first.desired is Desired.HOLD:
            yield Discard(why, standby)
        elif why:
            yield Retire(why, standby)
        elif not broken:
            left[first.node] -= 1
        elif rest := tuple(one for one in standby if one.live):
            # A failed instance stays as a fact, so that the next round leaves its machine out.
            yield Retire(wording.failure(broken[0]), rest)


def _unfit(facts: Facts, standby: Standby) -> str:
    """Return why a standby cannot stay on its machine, or ""."""
    first = standby[0]
    if first.desired is Desired.HOLD:
        if refused := [one for one in standby if not one.live]:
            return f"commit refused: {refused[0].detail}"
        if not _at_rest(facts):
            return "what is to run comes first"
    if ended := [one for one in standby if may_move(one)]:
        return ended[0].detail or "its site no longer has it"
    if any(
        one.node == first.node and one.machine.id == first.machine.id for one in facts.primaries.told_to_run
    ):
        return f"{first.node} runs on {first.machine.name} now"
    return first.notice or wording.unwelcome(first.machine)


def place(facts: Facts, now: datetime) -> Iterator[Action]:
    """Take the next step towards a standby that is lacking. Ensemble nodes take turns, one in each round."""
    if held := tuple(one for one in facts.spares if one.phase is Phase.HELD):
        if all(map(facts.confirmed, held)):
            yield Prepare("they are a standby", held)
        return
    nodes = list(lacking(facts))
    bidding = facts.bidding if facts.sought in nodes or facts.bidding == Waiting() else None
    if not nodes:
        return
    following = nodes[(nodes.index(facts.sought) + 1) % len(nodes)] if facts.sought in nodes else nodes[0]
    node = facts.sought if bidding else following
    names = tuple(name for name, one in facts.version.items() if one.node == node)
    broken = tuple(one for one in facts.spares if one.node == node and not (one.live or one.retired))
    match bidding:
        case None if _pause_over(facts, now):
            yield AskForBids("they lack a standby", names, {}, standby=node)
        case Open():
            yield AskForBids("the round is not decided", names, {}, standby=node)
        case Won(machines):
            yield Commit(f"{machines[node].name} bids for a standby of {node}", names, machines, standby=node)
        case Unplaced(lines=lines) | Uncommitted(lines=lines):
            lines = wording.failure_lines(facts, broken) + _telling(node, lines)
            yield Explain(wording.shortfall(lacking(facts), lines), lines)
            if broken:
                yield Retire("no other machine bids for the standby", broken)


def _pause_over(facts: Facts, now: datetime) -> bool:
    in_vain = facts.sought and not any(one.round == facts.round for one in facts.active)
    return not in_vain or placing.waited(facts, facts.changed_at, now)


def _telling(node: str, lines: tuple[Line, ...]) -> tuple[Line, ...]:
    """Return the reasons of the machines that were not left out, or that there is none."""
    return tuple(one for one in lines if one["check"] != "exclusion") or (wording.no_other_machine(node),)
