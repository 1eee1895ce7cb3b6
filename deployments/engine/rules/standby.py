"""Standbys. One is a spare instance of each allocation of an ensemble node, prepared on another machine.

The other rules do not see spare instances. One that is called up is a new instance like any other, and so it starts
only after the end of the one before it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from datetime import datetime

from deployments.engine.facts import (
    CommitRefused,
    DeploymentFacts,
    RoundFailed,
    RoundOpen,
    RoundPending,
    RoundWon,
)
from deployments.engine.plan import (
    Action,
    ActivateStandby,
    Commit,
    Discard,
    Explain,
    Prepare,
    RequestBids,
    Retire,
)
from deployments.engine.rules import placement, wording
from deployments.engine.rules.batches import group_instances
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.retirement import can_relocate
from deployments.engine.subjects import Instance
from deployments.rules.failures import Cause
from deployments.rules.reasons import ReasonLine
from deployments.rules.states import Desired, Status

Standby = tuple[Instance, ...]


def _list_standbys(facts: DeploymentFacts) -> list[Standby]:
    """Return the standbys that are not retired, the oldest first. Each has a bidding round of its own."""
    rounds = group_instances(
        (instance for instance in facts.spares if not instance.retired), lambda instance: instance.round
    )
    return [rounds[number] for number in sorted(rounds)]


def _is_usable(facts: DeploymentFacts, standby: Standby) -> bool:
    """Say whether a standby has all that the wanted version has on its ensemble node."""
    wanted = {
        name: desired.hash for name, desired in facts.version.items() if desired.node == standby[0].node
    }
    return wanted == {instance.name: instance.hash for instance in standby if instance.live}


def _is_settled(facts: DeploymentFacts) -> bool:
    """Say whether all that should run has its place and its version, so that bidding rounds are free for standbys."""
    launched = facts.running_at is not None and facts.status is not Status.UPDATING
    return launched and facts.desired is Desired.RUN and not (facts.job or facts.update or facts.missing)


def _count_needed_standbys(facts: DeploymentFacts) -> dict[str, int]:
    """Return how many standbys each ensemble node needs. One of which nothing is to run needs none."""
    nodes = {instance.node for instance in facts.primaries.active} | set(
        facts.list_ensemble_nodes(facts.missing)
    )
    return {
        desired.node: desired.standbys
        for desired in facts.version.values()
        if desired.standbys and desired.node in nodes
    }


def count_missing_standbys(facts: DeploymentFacts) -> Mapping[str, tuple[int, int]]:
    """Return the ensemble nodes for which standbys are sought now, with how many each has and needs."""
    if not facts.redundant or not _is_settled(facts):
        return {}
    counts = Counter(standby[0].node for standby in _list_standbys(facts) if _is_usable(facts, standby))
    return {
        node: (counts[node], needs)
        for node, needs in _count_needed_standbys(facts).items()
        if counts[node] < needs
    }


def activate_standbys(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Let a standby take over an ensemble node that has been written off with its machine.

    One that was only given back asks its machine first, which has its volumes (`placement.map_former_machines`).
    """
    busy = {instance.node for instance in facts.primaries.active}
    refused = facts.bidding.nodes if isinstance(facts.bidding, RoundFailed) and not facts.sought else ()
    reachable = (
        standby
        for standby in _list_standbys(facts)
        if _is_usable(facts, standby) and not facts.is_unreachable(standby[0])
    )
    ready = (standby for standby in reachable if standby[0].desired is Desired.STANDBY)
    for node, standbys in group_instances(
        (instance for standby in ready for instance in standby), lambda instance: instance.node
    ).items():
        gone = [
            instance
            for name in facts.missing
            if (instance := facts.current.get(name)) and instance.node == node
        ]
        if node in busy or not gone or (facts.move and node in facts.move.origins):
            continue
        lost = next(
            (instance for instance in gone if instance.retired and instance.cause == Cause.NODE_LOST), None
        )
        if lost or (node in refused and facts.update is None):
            unprepared = {instance.round for instance in standbys if not instance.prepared}
            best = min((instance.round for instance in standbys), key=lambda number: number in unprepared)
            reason = (
                f"{wording.format_host_name(facts, lost)} is lost"
                if lost
                else f"{gone[0].machine.name} does not take it"
            )
            yield ActivateStandby(
                reason,
                tuple(
                    instance
                    for instance in standbys
                    if instance.round == best and instance.name in facts.missing
                ),
            )


def retire_unusable_standbys(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the standbys that cannot take over, or are not needed. They follow a new version once that is up."""
    left = Counter(_count_needed_standbys(facts)) if facts.spares else Counter[str]()
    for standby in _list_standbys(facts):
        first = standby[0]
        reason = _find_unfit_reason(facts, standby)
        broken = [instance for instance in standby if not instance.live and not can_relocate(instance)]
        if not reason and facts.update is None:
            if not left[first.node]:
                reason = "the standby is no longer needed"
            elif not broken and not _is_usable(facts, standby):
                reason = "the standby does not have what runs now"
        if reason and first.desired is Desired.HOLD:
            yield Discard(reason, standby)
        elif reason:
            yield Retire(reason, standby)
        elif not broken:
            left[first.node] -= 1
        elif rest := tuple(instance for instance in standby if instance.live):
            # A failed instance stays as a fact, so that the next round leaves its machine out.
            yield Retire(wording.describe_failure(broken[0]), rest)


def _find_unfit_reason(facts: DeploymentFacts, standby: Standby) -> str:
    """Return why a standby cannot stay on its machine, or ""."""
    first = standby[0]
    if first.desired is Desired.HOLD:
        if refused := [instance for instance in standby if not instance.live]:
            return f"commit refused: {refused[0].detail}"
        if not _is_settled(facts):
            return "what is to run comes first"
    if ended := [instance for instance in standby if can_relocate(instance)]:
        return ended[0].detail or "its site no longer has it"
    if any(
        instance.node == first.node and instance.machine.id == first.machine.id
        for instance in facts.primaries.dispatched
    ):
        return f"{first.node} runs on {first.machine.name} now"
    return first.notice or wording.describe_standby_refusal(first.machine)


def place_missing_standbys(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Take the next step towards a standby that is lacking. Ensemble nodes take turns, one in each round."""
    if held := tuple(instance for instance in facts.spares if instance.phase is Phase.HELD):
        if all(map(facts.is_confirmed, held)):
            yield Prepare("they are a standby", held)
        return
    nodes = list(count_missing_standbys(facts))
    bidding = facts.bidding if facts.sought in nodes or facts.bidding == RoundPending() else None
    if not nodes:
        return
    next_node = nodes[(nodes.index(facts.sought) + 1) % len(nodes)] if facts.sought in nodes else nodes[0]
    node = facts.sought if bidding else next_node
    names = tuple(name for name, desired in facts.version.items() if desired.node == node)
    broken = tuple(
        instance
        for instance in facts.spares
        if instance.node == node and not (instance.live or instance.retired)
    )
    match bidding:
        case None if _can_start_round(facts, now):
            yield RequestBids("they lack a standby", names, {}, standby=node)
        case RoundOpen():
            yield RequestBids("the round is not decided", names, {}, standby=node)
        case RoundWon(machines):
            yield Commit(f"{machines[node].name} bids for a standby of {node}", names, machines, standby=node)
        case RoundFailed(lines=lines) | CommitRefused(lines=lines):
            lines = wording.build_failure_reasons(facts, broken) + _filter_relevant_reasons(node, lines)
            yield Explain(wording.describe_missing_standbys(count_missing_standbys(facts), lines), lines)
            if broken:
                yield Retire("no other machine bids for the standby", broken)


def _can_start_round(facts: DeploymentFacts, now: datetime) -> bool:
    in_vain = facts.sought and not any(instance.round == facts.round for instance in facts.active)
    return not in_vain or placement.has_backoff_elapsed(facts, facts.changed_at, now)


def _filter_relevant_reasons(node: str, lines: tuple[ReasonLine, ...]) -> tuple[ReasonLine, ...]:
    """Return the reasons of the machines that were not left out, or that there is none."""
    return tuple(line for line in lines if line["check"] != "exclusion") or (
        wording.build_no_machine_reason(node),
    )
