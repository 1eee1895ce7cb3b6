"""Maintains standbys. A standby has a prepared spare instance of each allocation of an ensemble node.

Most other rules do not see spare instances. An activated spare is an ordinary new instance, so it starts only after
its predecessor has ended.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from datetime import datetime

from capabilities.rules.statements import PlainText, Statement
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
from deployments.rules.failures import WRITTEN_OFF
from deployments.rules.reasons import ReasonLine
from deployments.rules.states import Desired, Status
from deployments.statements.placement import ReservationRefused
from deployments.statements.steps import (
    KeptAsStandby,
    NeedsStandby,
    NoOtherStandbyMachine,
    PrimaryLost,
    PrimaryOnStandbyMachine,
    PrimaryRefused,
    RoundUndecided,
    StandbyGone,
    StandbyMachineChosen,
    StandbyOutdated,
    StandbyUnneeded,
    StandbyYields,
)

Standby = tuple[Instance, ...]


def _list_standbys(facts: DeploymentFacts) -> list[Standby]:
    """Return the standbys that are not retired, the oldest first. Each has a bidding round of its own."""
    rounds = group_instances(
        (instance for instance in facts.spares if not instance.retired), lambda instance: instance.round
    )
    return [rounds[number] for number in sorted(rounds)]


def _is_usable(facts: DeploymentFacts, standby: Standby) -> bool:
    """Return whether a standby has a live, up-to-date instance of every allocation of its ensemble node."""
    desired_hashes = {
        name: desired.hash for name, desired in facts.version.items() if desired.node == standby[0].node
    }
    return desired_hashes == {instance.name: instance.hash for instance in standby if instance.live}


def _is_settled(facts: DeploymentFacts) -> bool:
    """Return whether all primaries are placed and no update runs. Only then may standbys use bidding rounds."""
    launched = facts.running_at is not None and facts.status is not Status.UPDATING
    return launched and facts.desired is Desired.RUN and not (facts.job or facts.update or facts.missing)


def _count_needed_standbys(facts: DeploymentFacts) -> dict[str, int]:
    """Return how many standbys each ensemble node with an active or missing allocation needs."""
    nodes = {instance.node for instance in facts.primaries.active}
    nodes.update(facts.list_ensemble_nodes(facts.missing))
    return {
        desired.node: desired.standbys
        for desired in facts.version.values()
        if desired.standbys and desired.node in nodes
    }


def count_missing_standbys(facts: DeploymentFacts) -> Mapping[str, tuple[int, int]]:
    """Return `(existing, needed)` for each ensemble node that should get another standby now."""
    if not facts.redundant or not _is_settled(facts):
        return {}
    counts = Counter(standby[0].node for standby in _list_standbys(facts) if _is_usable(facts, standby))
    return {
        node: (counts[node], needed)
        for node, needed in _count_needed_standbys(facts).items()
        if counts[node] < needed
    }


def activate_standbys(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Activate a standby for each ensemble node whose machine is lost.

    An ensemble node that was only given back first requests a bid from its former machine, which has its volumes
    (`placement.map_former_machines`). Its standby takes over if that machine refuses.
    """
    active_nodes = {instance.node for instance in facts.primaries.active}
    refused_nodes = facts.bidding.nodes if isinstance(facts.bidding, RoundFailed) and not facts.sought else ()
    for node, spares in group_instances(_iter_available_spares(facts), lambda spare: spare.node).items():
        if node in active_nodes or (facts.move and node in facts.move.origins):
            continue
        unplaced = (facts.current[name] for name in facts.missing if name in facts.current)
        primaries = [instance for instance in unplaced if instance.node == node]
        lost = [instance for instance in primaries if instance.retired and instance.cause in WRITTEN_OFF]
        if lost:
            reason: Statement = PrimaryLost(wording.format_host_name(facts, lost[0]))
        elif primaries and node in refused_nodes and facts.update is None:
            reason = PrimaryRefused(primaries[0].machine.name)
        else:
            continue
        needed = tuple(spare for spare in _choose_standby(spares) if spare.name in facts.missing)
        yield ActivateStandby(reason, needed)


def _iter_available_spares(facts: DeploymentFacts) -> Iterator[Instance]:
    """Yield the instances of the standbys that could take over now, the oldest first."""
    for standby in _list_standbys(facts):
        first = standby[0]
        if (
            _is_usable(facts, standby)
            and not facts.is_unreachable(first)
            and first.desired is Desired.STANDBY
        ):
            yield from standby


def _choose_standby(spares: tuple[Instance, ...]) -> Standby:
    """Return the first fully prepared standby among these spares, or else the first standby."""
    standbys = list(group_instances(spares, lambda spare: spare.round).values())
    for standby in standbys:
        if all(spare.prepared for spare in standby):
            return standby
    return standbys[0]


def retire_unusable_standbys(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Retire the standbys that cannot take over or are not needed. Outdated ones stay until the update is over."""
    if not facts.spares:
        return
    still_needed = Counter(_count_needed_standbys(facts))
    for standby in _list_standbys(facts):
        first = standby[0]
        reason = _find_unfit_reason(facts, standby)
        failed_spares = [instance for instance in standby if not instance.live and not can_relocate(instance)]
        if not reason and facts.update is None:
            if not still_needed[first.node]:
                reason = StandbyUnneeded()
            elif not failed_spares and not _is_usable(facts, standby):
                reason = StandbyOutdated()
        if reason and first.desired is Desired.HOLD:
            yield Discard(reason, standby)
        elif reason:
            yield Retire(reason, standby)
        elif not failed_spares:
            still_needed[first.node] -= 1
        elif live_spares := tuple(instance for instance in standby if instance.live):
            # The failed instance is not retired, so that the next round excludes its machine.
            yield Retire(wording.explain_failure(failed_spares[0]), live_spares)


def _find_unfit_reason(facts: DeploymentFacts, standby: Standby) -> Statement | None:
    """Return why a standby cannot stay on its machine, or None."""
    first = standby[0]
    if first.desired is Desired.HOLD:
        if refused := [instance for instance in standby if not instance.live]:
            return ReservationRefused(refused[0].detail)
        if not _is_settled(facts):
            return StandbyYields()
    if ended := [instance for instance in standby if can_relocate(instance)]:
        return ended[0].end_reason or StandbyGone()
    if any(
        instance.node == first.node and instance.machine.id == first.machine.id
        for instance in facts.primaries.dispatched
    ):
        return PrimaryOnStandbyMachine(first.node, first.machine.name)
    return PlainText(first.notice) if first.notice else wording.explain_standby_refusal(first.machine)


def place_missing_standbys(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Yield the next placement action for a missing standby. Each round covers one ensemble node, in rotation."""
    if held := tuple(instance for instance in facts.spares if instance.phase is Phase.HELD):
        if all(map(facts.is_confirmed, held)):
            yield Prepare(KeptAsStandby(), held)
        return
    nodes = list(count_missing_standbys(facts))
    if not nodes:
        return
    bidding = facts.bidding if facts.sought in nodes or facts.bidding == RoundPending() else None
    if bidding:
        node = facts.sought
    elif facts.sought in nodes:
        node = nodes[(nodes.index(facts.sought) + 1) % len(nodes)]
    else:
        node = nodes[0]
    names = tuple(name for name, desired in facts.version.items() if desired.node == node)
    failed_spares = tuple(
        instance
        for instance in facts.spares
        if instance.node == node and not (instance.live or instance.retired)
    )
    match bidding:
        case None if _can_start_round(facts, now):
            yield RequestBids(NeedsStandby(), names, {}, standby=node)
        case RoundOpen():
            yield RequestBids(RoundUndecided(), names, {}, standby=node)
        case RoundWon(machines):
            yield Commit(StandbyMachineChosen(node, machines[node].name), names, machines, standby=node)
        case RoundFailed(lines=lines) | CommitRefused(lines=lines):
            lines = wording.build_failure_reasons(facts, failed_spares) + _filter_relevant_reasons(
                node, lines
            )
            yield Explain(wording.explain_missing_standbys(count_missing_standbys(facts), lines), lines)
            if failed_spares:
                yield Retire(NoOtherStandbyMachine(), failed_spares)


def _can_start_round(facts: DeploymentFacts, now: datetime) -> bool:
    last_round_failed = facts.sought and not any(instance.round == facts.round for instance in facts.active)
    return not last_round_failed or placement.has_backoff_elapsed(facts, facts.changed_at, now)


def _filter_relevant_reasons(node: str, lines: tuple[ReasonLine, ...]) -> tuple[ReasonLine, ...]:
    """Return the reasons of the machines that were not excluded, or else the reason that no machine is left."""
    relevant = tuple(line for line in lines if line["check"] != "exclusion")
    return relevant or (wording.build_no_machine_reason(node),)
